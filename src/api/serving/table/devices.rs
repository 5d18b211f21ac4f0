//! Printers for the kinds of dynamic resource allocation.

use serde_json::Value;

use super::format::{len, or, since};
use super::printer::{AGE, NAME, Printer, age, name, text};

pub(super) const NAMES: Printer = Printer { columns: &[NAME, AGE], cells: |o, now| vec![name(o), age(o, now)] };

pub(super) const CLAIMS: Printer = Printer {
    columns: &[NAME, text("State", "Whether the claim is pending, allocated, reserved or deleted."), AGE],
    cells: |o, now| vec![name(o), claim_state(o).into(), age(o, now)],
};

pub(super) const SLICES: Printer = Printer {
    columns: &[
        NAME,
        text("Node", "The node that has the devices."),
        text("Driver", "The driver that provides the devices."),
        text("Pool", "The pool that the slice belongs to."),
        AGE,
    ],
    cells: |o, now| {
        let [node, driver, pool] = [&o["spec"]["nodeName"], &o["spec"]["driver"], &o["spec"]["pool"]["name"]]
            .map(|value| or(value, "").into());
        vec![name(o), node, driver, pool, age(o, now)]
    },
};

pub(super) const TAINT_RULES: Printer = Printer {
    columns: &[
        NAME,
        text("Key", "The key of the taint."),
        text("Value", "The value of the taint."),
        text("Effect", "The effect of the taint on claims that do not tolerate it."),
        text("TimeAdded", "The time since the taint was added."),
        AGE,
    ],
    cells: |o, now| {
        let taint = &o["spec"]["taint"];
        let [key, value, effect] = ["key", "value", "effect"].map(|field| or(&taint[field], "").into());
        vec![name(o), key, value, effect, since(&taint["timeAdded"], now).into(), age(o, now)]
    },
};

fn claim_state(claim: &Value) -> String {
    let is_deleted = !claim["metadata"]["deletionTimestamp"].is_null();
    let is_allocated = !claim["status"]["allocation"].is_null();
    let states = [
        (is_deleted, "deleted"),
        (!is_deleted && !is_allocated, "pending"),
        (is_allocated, "allocated"),
        (is_allocated && len(&claim["status"]["reservedFor"]) > 0, "reserved"),
    ];
    states.iter().filter(|(applies, _)| *applies).map(|(_, state)| *state).collect::<Vec<_>>().join(",")
}
