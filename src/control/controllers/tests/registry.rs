//! Invariants of the registry that hold for every controller. Each controller's own tests check more: once a cluster
//! has converged, no key may have work that it was not triggered for (`Cluster::assert_converged`).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use skein_object::{Kind, kinds};

use crate::controllers::registry::{Controller, ROWS, Row};

#[test]
fn no_two_controllers_share_a_name_or_an_account() {
    let names: BTreeSet<_> = ROWS.iter().map(|row| row.controller).collect();
    let accounts: BTreeSet<_> = ROWS.iter().map(|row| row.account).collect();
    assert_eq!((names.len(), accounts.len()), (ROWS.len(), ROWS.len()));
    assert!(!accounts.contains(""));
}

#[test]
fn every_controller_has_a_row() {
    let begins = ["pub fn reconcile(view: &Snapshot", "pub fn reconcile(_: &Snapshot"];
    let files = sources().into_iter().filter(|(_, code)| begins.iter().any(|begins| code.contains(begins)));
    assert_eq!(files.map(|(name, _)| name).collect::<BTreeSet<_>>(), ROWS.iter().map(name).collect());
}

#[test]
fn controllers_watch_every_kind_they_read() {
    let sources = sources();
    // The autoscaler rereads all its inputs whenever metrics are collected.
    let waits_for_load = |row: &&Row| row.controller == Controller::HorizontalPodAutoscaler;
    for row in ROWS.iter().filter(|row| !waits_for_load(row)) {
        let code = &sources[&name(row)];
        let words = code.split(|c: char| !c.is_alphanumeric() && c != '_');
        let words: BTreeSet<_> = words.map(|word| word.replace('_', "")).collect();
        for kind in kinds::SERVED.iter().filter(|kind| words.contains(&kind.kind.to_uppercase())) {
            assert!(is_triggered_by(row, kind), "{:?} reads {kind} but does not watch it", row.controller);
        }
    }
}

/// Returns whether a change of an object of `kind` can trigger a key of `row`.
fn is_triggered_by(row: &Row, kind: &Kind) -> bool {
    let watches = row.watches.iter().any(|watch| watch.kind.is_none_or(|watched| watched == kind));
    watches || row.keys.kinds().contains(&kind) || owns(row, kind)
}

/// Returns whether objects of `kind` trigger `row` as their owner or, for pods, as their owner's owner.
fn owns(row: &Row, kind: &Kind) -> bool {
    let owned = row.owns.as_ref().map_or(&[][..], |owns| owns.kinds);
    let owns_pods = |below: &Kind| ROWS.iter().any(|row| row.keys.kinds().contains(&below) && owns(row, kind));
    owned.iter().any(|owned| *owned == kind || *kind == kinds::POD && owns_pods(owned))
}

/// Returns the controller's module name without underscores.
fn name(row: &Row) -> String {
    format!("{:?}", row.controller).to_lowercase()
}

/// Returns the source of each module under `controllers`, without comments and tests.
fn sources() -> BTreeMap<String, String> {
    let dir = Path::new("controllers");
    let parts = fs::read_dir(dir).unwrap().map(|part| part.unwrap().path()).filter(|part| !part.ends_with("tests"));
    parts.map(|part| (part.file_stem().unwrap().to_str().unwrap().replace('_', ""), code(&part))).collect()
}

fn code(part: &Path) -> String {
    if part.is_dir() {
        return fs::read_dir(part).unwrap().map(|file| code(&file.unwrap().path())).collect();
    }
    let text = fs::read_to_string(part).unwrap();
    let shipped = text.split("#[cfg(test)]").next().unwrap_or_default();
    shipped.lines().filter(|line| !line.trim_start().starts_with("//")).map(|line| format!("{line}\n")).collect()
}
