//! Server-side tables for `kubectl get`, with the same columns and cells as upstream.

mod access;
mod autoscalers;
mod batch;
mod certificates;
mod cluster;
pub mod custom;
mod devices;
mod events;
mod flow_control;
mod format;
mod ingress;
mod metrics;
mod network;
mod nodes;
mod pods;
mod printer;
mod storage;
mod workloads;

use serde_json::{Value, json};

use skein_base::order::IntoMap as _;
use skein_base::time::Wall;
use skein_object::{Kind, view};

use crate::serving::params::Params;
use crate::serving::status::Status;

use printer::{AGE, Column, NAME, Printer, name};

/// The default printer for kinds without their own.
const PLAIN: Printer = Printer {
    columns: &[NAME, Column { name: "Created At", kind: "date", ..AGE }],
    cells: |o, _| vec![name(o), o["metadata"]["creationTimestamp"].clone()],
};

/// Returns the printer for a kind. Objects are printed from their stored form, whichever version is requested.
fn printer(kind: &'static Kind) -> &'static Printer {
    let kind = kind.stored();
    match (kind.group, kind.plural) {
        ("", "pods") => &pods::PODS,
        ("", "nodes") => &nodes::NODES,
        ("", "services") => &network::SERVICES,
        ("", "namespaces") => &cluster::NAMESPACES,
        ("", "configmaps") => &cluster::CONFIG_MAPS,
        ("", "secrets") => &cluster::SECRETS,
        ("", "serviceaccounts") => &cluster::SERVICE_ACCOUNTS,
        ("", "events") => &events::EVENTS,
        ("", "endpoints") => &ingress::ENDPOINTS,
        ("", "persistentvolumeclaims") => &storage::PERSISTENT_VOLUME_CLAIMS,
        ("", "persistentvolumes") => &storage::PERSISTENT_VOLUMES,
        ("", "podtemplates") => &batch::POD_TEMPLATES,
        ("", "replicationcontrollers") => &batch::REPLICATION_CONTROLLERS,
        ("", "resourcequotas") => &storage::RESOURCE_QUOTAS,
        ("apps", "controllerrevisions") => &batch::CONTROLLER_REVISIONS,
        ("apps", "daemonsets") => &batch::DAEMON_SETS,
        ("apps", "statefulsets") => &batch::STATEFUL_SETS,
        ("autoscaling", _) => &batch::HORIZONTAL_POD_AUTOSCALERS,
        ("batch", "cronjobs") => &batch::CRON_JOBS,
        ("batch", "jobs") => &batch::JOBS,
        ("certificates.k8s.io", "clustertrustbundles") => &certificates::TRUST_BUNDLES,
        ("certificates.k8s.io", "podcertificaterequests") => &certificates::POD_REQUESTS,
        ("flowcontrol.apiserver.k8s.io", "flowschemas") => &flow_control::FLOW_SCHEMAS,
        ("flowcontrol.apiserver.k8s.io", _) => &flow_control::PRIORITY_LEVELS,
        ("resource.k8s.io", "deviceclasses" | "resourceclaimtemplates") => &devices::NAMES,
        ("resource.k8s.io", "devicetaintrules") => &devices::TAINT_RULES,
        ("resource.k8s.io", "resourceclaims") => &devices::CLAIMS,
        ("resource.k8s.io", "resourceslices") => &devices::SLICES,
        ("storagemigration.k8s.io", _) => &cluster::STORAGE_VERSION_MIGRATIONS,
        ("certificates.k8s.io", _) => &access::CERTIFICATE_SIGNING_REQUESTS,
        ("networking.k8s.io", "ingresses") => &ingress::INGRESSES,
        ("networking.k8s.io", "ingressclasses") => &ingress::INGRESS_CLASSES,
        ("networking.k8s.io", "ipaddresses") => &ingress::IP_ADDRESSES,
        ("networking.k8s.io", "networkpolicies") => &ingress::NETWORK_POLICIES,
        ("networking.k8s.io", "servicecidrs") => &ingress::SERVICE_CIDRS,
        ("policy", _) => &batch::POD_DISRUPTION_BUDGETS,
        ("rbac.authorization.k8s.io", "rolebindings") => &access::ROLE_BINDINGS,
        ("rbac.authorization.k8s.io", "clusterrolebindings") => &access::CLUSTER_ROLE_BINDINGS,
        ("storage.k8s.io", "csidrivers") => &storage::CSI_DRIVERS,
        ("storage.k8s.io", "csinodes") => &storage::CSI_NODES,
        ("storage.k8s.io", "volumeattributesclasses") => &storage::VOLUME_ATTRIBUTES_CLASSES,
        ("storage.k8s.io", "storageclasses") => &storage::STORAGE_CLASSES,
        ("storage.k8s.io", "volumeattachments") => &storage::VOLUME_ATTACHMENTS,
        ("admissionregistration.k8s.io", "mutatingwebhookconfigurations" | "validatingwebhookconfigurations") => {
            &access::WEBHOOKS
        }
        ("admissionregistration.k8s.io", "validatingadmissionpolicies") => &access::ADMISSION_POLICIES,
        ("admissionregistration.k8s.io", "mutatingadmissionpolicies") => &access::MUTATING_POLICIES,
        ("admissionregistration.k8s.io", _) => &access::ADMISSION_POLICY_BINDINGS,
        ("scheduling.k8s.io", _) => &access::PRIORITY_CLASSES,
        ("apiregistration.k8s.io", _) => &access::API_SERVICES,
        ("node.k8s.io", _) => &access::RUNTIME_CLASSES,
        ("apps", "deployments") => &workloads::DEPLOYMENTS,
        ("apps", "replicasets") => &workloads::REPLICA_SETS,
        ("apiextensions.k8s.io", "customresourcedefinitions") => &cluster::CUSTOM_RESOURCE_DEFINITIONS,
        ("coordination.k8s.io", "leases") => &cluster::LEASES,
        ("discovery.k8s.io", "endpointslices") => &network::ENDPOINT_SLICES,
        ("metrics.k8s.io", "nodes") => &metrics::NODES,
        ("metrics.k8s.io", "pods") => &metrics::PODS,
        _ => &PLAIN,
    }
}

/// The `includeObject` policy: the part of an object included in its row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Include {
    /// Nothing.
    None,
    /// The metadata, from which kubectl reads the namespace.
    #[default]
    Metadata,
    /// The full object, which kubectl needs for sorting.
    Object,
}

impl Include {
    /// Parses the `includeObject` parameter.
    ///
    /// # Errors
    /// 400 for an unknown value.
    pub fn parse(params: &Params) -> Result<Self, Status> {
        match params.text("includeObject") {
            None | Some("Metadata") => Ok(Self::Metadata),
            Some("None") => Ok(Self::None),
            Some("Object") => Ok(Self::Object),
            Some(other) => Err(Status::bad_request(format!(
                "Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: must be 'Metadata', 'Object', 'None', or empty"
            ))),
        }
    }
}

/// Builds a Table. A watch sets `columns` only for its first event.
pub fn document(kind: &'static Kind, metadata: &Value, rows: &[Value], columns: bool) -> Value {
    let columns = if columns { column_definitions(kind) } else { Value::Null };
    with_columns(&columns, metadata, rows)
}

/// Builds a Table with the given column definitions.
pub fn with_columns(columns: &Value, metadata: &Value, rows: &[Value]) -> Value {
    json!({
        "kind": "Table",
        "apiVersion": "meta.k8s.io/v1",
        "metadata": metadata,
        "columnDefinitions": columns,
        "rows": rows,
    })
}

/// Relabels a Table, or a PartialObjectMetadata, as `meta.k8s.io/v1beta1`, which has the same fields.
pub fn to_v1beta1(document: &mut Value) {
    fn relabel(object: &mut Value) {
        if let Some(version) = object.get_mut("apiVersion").filter(|version| *version == "meta.k8s.io/v1") {
            *version = "meta.k8s.io/v1beta1".into();
        }
    }
    relabel(document);
    let rows = document.get_mut("rows").and_then(Value::as_array_mut).into_iter().flatten();
    rows.filter_map(|row| row.get_mut("object")).for_each(relabel);
}

fn column_definitions(kind: &'static Kind) -> Value {
    let columns = printer(kind).columns.iter().map(|c| {
        json!({
            "name": c.name,
            "type": c.kind,
            "format": c.format,
            "description": c.description,
            "priority": c.priority,
        })
    });
    columns.collect()
}

/// Builds the row of `object`.
pub fn row(kind: &'static Kind, object: &Value, include: Include, now: Wall) -> Value {
    let printer = printer(kind);
    let cells = (printer.cells)(object, now);
    debug_assert_eq!(cells.len(), printer.columns.len(), "one cell per column");
    let mut row = of_cells(kind, cells, object, include);
    if kind == &skein_object::kinds::POD
        && let Some(conditions) = pods::row_conditions(object)
    {
        row["conditions"] = conditions;
    }
    row
}

/// Builds a row from `cells`.
pub fn of_cells(kind: &'static Kind, cells: Vec<Value>, object: &Value, include: Include) -> Value {
    let included = match include {
        Include::None => Value::Null,
        Include::Metadata => partial_metadata(object),
        Include::Object => view::from_stored(kind, object.clone()),
    };
    members([("cells", cells.into()), ("object", included)])
}

/// Builds the PartialObjectMetadata of `object`.
pub fn partial_metadata(object: &Value) -> Value {
    members([
        ("kind", "PartialObjectMetadata".into()),
        ("apiVersion", "meta.k8s.io/v1".into()),
        ("metadata", object["metadata"].clone()),
    ])
}

/// Builds a JSON object by moving the values. `json!` would clone them, which adds up over many rows.
fn members<const N: usize>(members: [(&str, Value); N]) -> Value {
    Value::Object(members.into_iter().map(|(name, value)| (name.to_owned(), value)).into_map())
}

#[cfg(test)]
mod tests {
    use skein_object::kinds::{CONFIG_MAP, KINDS, POD};

    use super::*;

    const NOW: Wall = Wall(1_763_882_730_000_000);

    #[test]
    fn every_kind_prints_an_empty_object_without_panic() {
        for kind in KINDS {
            for object in [json!({}), json!({"metadata": null, "spec": 3, "status": [], "data": "x"})] {
                let row = row(kind, &object, Include::None, NOW);
                let columns = column_definitions(kind);
                assert_eq!(row["cells"].as_array().unwrap().len(), columns.as_array().unwrap().len(), "{kind}");
                assert_eq!(columns[if kind.plural == "events" { 9 } else { 0 }]["format"], "name", "{kind}");
            }
        }
    }

    #[test]
    fn a_row_carries_as_much_of_the_object_as_asked_for() {
        let map = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a"}, "data": {"k": "v"}});
        assert_eq!(row(&CONFIG_MAP, &map, Include::None, NOW)["object"], Value::Null);
        assert_eq!(row(&CONFIG_MAP, &map, Include::Object, NOW)["object"], map);
        let partial =
            json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": {"name": "a"}});
        assert_eq!(row(&CONFIG_MAP, &map, Include::Metadata, NOW)["object"], partial);
        assert_eq!(Include::parse(&Params::parse("includeObject=All")).unwrap_err().code, 400);
    }

    #[test]
    fn newer_kinds_have_upstreams_cells() {
        use skein_object::kinds::*;
        let missing = json!({"conditions": [{"type": "Dangling", "status": "True"}]});
        let queuing = json!({"queuing": {"queues": 8, "handSize": 2, "queueLengthLimit": 50}});
        let versions =
            json!([{"name": "v2", "served": true, "storage": true}, {"name": "v1", "served": true}, {"name": "v0"}]);
        let table: [(&'static Kind, Value, Value); 9] = [
            (
                &FLOW_SCHEMA,
                json!({"spec": {"priorityLevelConfiguration": {"name": "p"}, "matchingPrecedence": 5}, "status": missing}),
                json!(["p", 5, "<none>", "<unknown>", "True"]),
            ),
            (
                &PRIORITY_LEVEL_CONFIGURATION,
                json!({"spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 3, "limitResponse": queuing}}}),
                json!(["Limited", 3, 8, 2, 50, "<unknown>"]),
            ),
            (&RESOURCE_CLAIM, json!({}), json!(["pending", "<unknown>"])),
            (
                &RESOURCE_CLAIM,
                json!({"status": {"allocation": {}, "reservedFor": [{}]}}),
                json!(["allocated,reserved", "<unknown>"]),
            ),
            (
                &RESOURCE_SLICE,
                json!({"spec": {"nodeName": "n", "driver": "d", "pool": {"name": "p"}}}),
                json!(["n", "d", "p", "<unknown>"]),
            ),
            (&CLUSTER_TRUST_BUNDLE, json!({}), json!(["<none>"])),
            (
                &STORAGE_VERSION_MIGRATION,
                json!({"spec": {"resource": {"group": "apps", "resource": "deployments"}}}),
                json!(["deployments.apps"]),
            ),
            (
                &IP_ADDRESS,
                json!({"spec": {"parentRef": {"group": "a.io", "resource": "things", "name": "x"}}}),
                json!(["things.a.io/x"]),
            ),
            (
                &CUSTOM_RESOURCE_DEFINITION,
                json!({"spec": {"scope": "Cluster", "versions": versions, "group": "a.io", "names": {"kind": "A"}}}),
                json!(["Cluster", "v1,v2(storage)", "<unknown>", "a.io", "A", "", false]),
            ),
        ];
        for (kind, object, cells) in table {
            assert_eq!(
                json!(row(kind, &object, Include::None, NOW)["cells"].as_array().unwrap()[1..]),
                cells,
                "{kind}"
            );
        }
    }

    #[test]
    fn a_table_and_its_rows_can_be_relabelled_as_v1beta1() {
        let mut table = document(&POD, &json!({}), &[row(&POD, &json!({}), Include::Metadata, NOW)], true);
        to_v1beta1(&mut table);
        assert_eq!([&table["apiVersion"], &table["rows"][0]["object"]["apiVersion"]], ["meta.k8s.io/v1beta1"; 2]);
    }

    #[test]
    fn wide_columns_have_priority_one() {
        let table = document(&POD, &json!({"resourceVersion": "5"}), &[], true);
        let of = |name: &str| {
            let columns = table["columnDefinitions"].as_array().unwrap();
            columns.iter().find(|c| c["name"] == name).unwrap()["priority"].clone()
        };
        assert_eq!((of("Ready"), of("Nominated Node")), (json!(0), json!(1)));
        assert_eq!(document(&POD, &json!({}), &[], false)["columnDefinitions"], Value::Null);
    }
}
