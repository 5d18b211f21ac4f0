//! Finds a port of the nodes' addresses that a Service asks for and cannot get.
//!
//! Other load balancers may wait for an address of their own. One that must stay on the nodes is refused, as a taken
//! node port is, so that a dry run warns a user who cannot read other namespaces.

use serde_json::Value;

use skein_object::{Key, kinds};
use skein_state::reader::{items, mentions};
use skein_state::store::{Entry, Snapshot};

use crate::addresses::Allocation;

use super::services::request_of;

/// The label that names the tool which applies an object.
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

/// Returns the index of the first port that the Service `new` adds to `old`, and that another Service or a pod has.
/// Objects of the same namespace and tool do not count, since one apply may move a port between them.
pub fn taken_port(view: &Snapshot, key: &Key, new: &Value, old: &Value) -> Option<usize> {
    if new["spec"]["type"] != "LoadBalancer" || !request_of(String::new(), &key.namespace, new).stays_on_nodes {
        return None;
    }
    let (had, mut added) = (ports_on_nodes(old, true), Vec::from_iter(items(&new["spec"]["ports"]).enumerate()));
    added.retain(|(_, entry)| port(entry, "port").is_some_and(|port| !had.contains(&port)));
    if added.is_empty() {
        return None;
    }
    let tool = new["metadata"]["labels"][MANAGED_BY].as_str();
    let counts = |entry: &Entry| {
        let is_own = entry.key.namespace == key.namespace && entry.labels.get(MANAGED_BY).map(String::as_str) == tool;
        !is_own && !entry.terminating && !entry.is_finished()
    };
    let services =
        view.list(&kinds::SERVICE, None).filter(|it| mentions(it, "LoadBalancer") || mentions(it, "nodePort"));
    let pods = view.list(&kinds::POD, None).filter(|pod| mentions(pod, "hostPort"));
    let taken: Vec<_> =
        services.chain(pods).filter(|it| counts(it)).flat_map(|it| ports_on_nodes(&it.value(), false)).collect();
    added.iter().find(|(_, entry)| port(entry, "port").is_some_and(|port| taken.contains(&port))).map(|it| it.0)
}

/// Lists the ports that a Service or a pod has on nodes, each as whether it is UDP and its number.
fn ports_on_nodes(object: &Value, with_refused: bool) -> Vec<(bool, u64)> {
    let (spec, request) = (&object["spec"], request_of(String::new(), "", object));
    let mut all: Vec<_> = items(&spec["ports"]).filter_map(|entry| port(entry, "nodePort")).collect();
    // A Service that waits for another namespace's port must not keep its owner from coming back.
    let is_pinned = request.stays_on_nodes && (with_refused || request.refused.is_empty());
    if spec["type"] == "LoadBalancer" && (is_pinned || request.current == Some(Allocation::Nodes)) {
        all.extend(items(&spec["ports"]).filter_map(|entry| port(entry, "port")));
    }
    for container in items(&spec["containers"]).chain(items(&spec["initContainers"])) {
        all.extend(items(&container["ports"]).filter_map(|entry| port(entry, "hostPort")));
    }
    all
}

fn port(entry: &Value, field: &str) -> Option<(bool, u64)> {
    Some((entry["protocol"] == "UDP", entry[field].as_u64().filter(|_| entry["protocol"] != "SCTP")?))
}
