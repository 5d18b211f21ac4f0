//! Printers for Namespaces, ConfigMaps, Secrets, ServiceAccounts, CRDs, migrations and Leases.

use serde_json::Value;

use super::format::{group_resource, items, len, or, texts};
use super::printer::{AGE, Column, NAME, Printer, age, boolean, name, text, wide};

pub(super) const NAMESPACES: Printer = Printer {
    columns: &[NAME, text("Status", "The status of the namespace"), AGE],
    cells: |o, now| vec![name(o), or(&o["status"]["phase"], "").into(), age(o, now)],
};

pub(super) const CONFIG_MAPS: Printer = Printer {
    columns: &[NAME, text("Data", "Data contains the configuration data."), AGE],
    cells: |o, now| vec![name(o), (len(&o["data"]) + len(&o["binaryData"])).into(), age(o, now)],
};

pub(super) const SECRETS: Printer = Printer {
    columns: &[
        NAME,
        text("Type", "Used to facilitate programmatic handling of secret data."),
        text("Data", "Data contains the secret data."),
        AGE,
    ],
    cells: |o, now| vec![name(o), or(&o["type"], "").into(), len(&o["data"]).into(), age(o, now)],
};

pub(super) const SERVICE_ACCOUNTS: Printer =
    Printer { columns: &[NAME, AGE], cells: |o, now| vec![name(o), age(o, now)] };

pub(super) const CUSTOM_RESOURCE_DEFINITIONS: Printer = Printer {
    columns: &[
        NAME,
        text("Scope", "Cluster or Namespaced."),
        text("Versions", "The served versions."),
        Column { name: "Created At", kind: "date", ..AGE },
        wide(text("Group", "The API group.")),
        wide(text("Kind", "The kind of the objects.")),
        wide(text("ShortNames", "The short names of the resource.")),
        wide(boolean("Established", "Whether the resource is served.")),
    ],
    cells: |o, _| definition(o),
};

pub(super) const STORAGE_VERSION_MIGRATIONS: Printer = Printer {
    columns: &[NAME, text("Resource", "The resource to migrate.")],
    cells: |o, _| vec![name(o), group_resource(&o["spec"]["resource"]).into()],
};

pub(super) const LEASES: Printer = Printer {
    columns: &[NAME, text("Holder", "holderIdentity contains the identity of the holder of a current lease."), AGE],
    cells: |o, now| vec![name(o), or(&o["spec"]["holderIdentity"], "").into(), age(o, now)],
};

fn definition(object: &Value) -> Vec<Value> {
    let spec = &object["spec"];
    let label = |version: &Value| {
        format!("{}{}", or(&version["name"], ""), if version["storage"] == true { "(storage)" } else { "" })
    };
    let mut versions: Vec<_> =
        items(&spec["versions"]).iter().filter(|version| version["served"] == true).map(label).collect();
    versions.sort_unstable();
    let is_established =
        items(&object["status"]["conditions"]).iter().any(|c| c["type"] == "Established" && c["status"] == "True");
    vec![
        name(object),
        or(&spec["scope"], "").into(),
        versions.join(",").into(),
        or(&object["metadata"]["creationTimestamp"], "<unknown>").into(),
        or(&spec["group"], "").into(),
        or(&spec["names"]["kind"], "").into(),
        texts(&spec["names"]["shortNames"], ",").into(),
        is_established.into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use skein_base::time::Wall;

    use super::*;

    #[test]
    fn small_kinds_are_printed_as_upstream_does() {
        let now = Wall::from_secs(60);
        let with = |rest: Value| {
            let mut object = json!({"metadata": {"name": "x", "creationTimestamp": "1970-01-01T00:00:00Z"}});
            object.as_object_mut().unwrap().extend(rest.as_object().unwrap().clone());
            object
        };
        for (printer, object, cells) in [
            (&NAMESPACES, json!({"status": {"phase": "Active"}}), json!(["x", "Active", "60s"])),
            (&CONFIG_MAPS, json!({"data": {"a": "1", "b": "2"}, "binaryData": {"c": ""}}), json!(["x", 3, "60s"])),
            (&SECRETS, json!({"type": "Opaque", "data": {"a": ""}}), json!(["x", "Opaque", 1, "60s"])),
            (&SERVICE_ACCOUNTS, json!({"secrets": [{}, {}]}), json!(["x", "60s"])),
            (&LEASES, json!({"spec": {"holderIdentity": "n1"}}), json!(["x", "n1", "60s"])),
        ] {
            assert_eq!(json!((printer.cells)(&with(object), now)), cells);
        }
    }
}
