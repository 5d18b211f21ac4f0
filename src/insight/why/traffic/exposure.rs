//! The ways into a Service: its load balancer, its node ports and its traffic policies.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};

use skein_app::join_names;
use skein_app::quorum::lacks_leader;
use skein_object::cause::Cause;
use skein_object::text;
use skein_object::typed::{Condition, Metadata, Service, ServiceStatus};
use skein_object::{Key, keys, kinds};
use skein_routing::addresses::ON_NODES;
use skein_routing::published::is_published;
use skein_state::store::Entry;
use skein_topology::members::hides_clients;

use crate::finding::Finding;
use crate::why::support;

use super::context::Context;
use super::spec::ServiceSpec;

/// The hop from outside the cluster to a Service.
const HOP: &str = "load balancer -> Service";
const NODE_PORT_HOP: &str = "node port -> Service";
const NODE_HOP: &str = "node -> pods";
/// The hops of all ways into a Service.
pub const HOPS: [&str; 3] = [HOP, NODE_PORT_HOP, NODE_HOP];

/// Lists the addresses in the status of a Service or Ingress.
pub fn addresses(status: &Value) -> Vec<&str> {
    let points = ServiceStatus::of(status).load_balancer().ingress();
    points.filter_map(|point| point.ip().or(point.hostname())).collect()
}

/// Checks the load balancer of a Service of that type.
pub fn load_balancer(context: &Context<'_>, service: &Entry) -> Option<Finding> {
    let (key, name, object) = (&service.key, text::name(&service.key), service.value());
    let status = context.status(key, &object);
    let conditions = ServiceStatus::of(status).conditions();
    let is_ours = |it: &Condition<'_>| ["AllocationFailed", "LanAddress", ON_NODES].contains(&it.reason());
    let Some(condition) = conditions.clone().find(is_ours) else {
        return addresses(status).is_empty().then(|| foreign(key, &object));
    };
    let message = context.redact(&key.namespace, condition.message());
    let finding = if context.cause(key, condition.message()) == Some(&Cause::AddressTaken) {
        Finding::problem(
            "LoadBalancerPortConflict",
            key,
            format!("{name} gets no address because an older Service has its port."),
        )
        .evidence(message)
        .evidence("Use another port, or give each Service its own address: agent settings set lan-addresses FIRST-LAST")
        .command(support::edit(key))
    } else if conditions.named(keys::PORTS_REFUSED).is_some() {
        Finding::problem("LoadBalancerNoAddress", key, format!("{name} gets no address."))
            .evidence(message)
            .command(support::describe(key))
    } else if condition.reason() == "AllocationFailed" {
        Finding::problem("LoadBalancerNoAddress", key, format!("{name} gets no address because {message}."))
            .command("agent settings ls")
    } else if !message.is_empty() {
        host_port_taken(key, &message, addresses(status).is_empty())
    } else if addresses(Service::of(&object).status().json()).is_empty()
        && lacks_leader(context.scope)
        && context.is_full()
    {
        Finding::problem(
            "LoadBalancerWaitsForLeader",
            key,
            format!("{name} gets no address while the cluster has no leader."),
        )
        .command("agent why")
    } else {
        return None;
    };
    Some(finding.hop(HOP))
}

fn foreign(key: &Key, object: &Value) -> Finding {
    let owner = match Service::of(object).spec().load_balancer_class() {
        Some(class) => format!("the controller of its loadBalancerClass {class}"),
        None => "the cloud provider".to_owned(),
    };
    let summary = format!("{} has no address because {owner} has not assigned one.", text::name(key));
    Finding::problem("LoadBalancerNoController", key, summary)
        .evidence("Start that controller, or create the Service again with the class skein.dev/lan.")
        .command(support::describe(key))
        .hop(HOP)
}

/// Reports ports that another program holds, on all nodes or on some.
pub fn host_port_taken(key: &Key, message: &str, is_everywhere: bool) -> Finding {
    let summary = format!(
        "{} is not reachable on every node, because another program on the machine has or had its port.",
        text::name(key)
    );
    let make = if is_everywhere { Finding::problem } else { Finding::warning };
    make("HostPortTaken", key, summary)
        .evidence(message)
        .evidence("Run the command on that node to find the program.")
        .command("sudo ss -ltunp")
}

/// Checks that the nodes could open the Service's node ports.
pub fn node_ports(context: &Context<'_>, key: &Key, spec: &ServiceSpec) -> Option<Finding> {
    let ports: Vec<_> = spec
        .ports
        .iter()
        .filter(|it| it.node_port != 0)
        .map(|it| format!("port {}/{}", it.node_port, it.protocol))
        .collect();
    let closed = if ports.is_empty() { &[] } else { context.closed_ports() };
    let taken = closed.iter().filter(|(port, _)| ports.contains(port));
    let lines: Vec<_> = taken.map(|(port, node)| format!("{port} is taken on node {node}")).collect();
    (!lines.is_empty()).then(|| host_port_taken(key, &join_names(&lines), false).hop(NODE_PORT_HOP))
}

/// Reports the nodes on which the `pods` behind a published port do not see their clients' addresses.
pub fn client_addresses(context: &Context<'_>, service: &Entry, pods: &[&Arc<Entry>]) -> Option<Finding> {
    let name = service.labels.get(keys::COMPOSE_SERVICE)?;
    // The Service on the floating address repeats the ports of another.
    if service.labels.contains_key(keys::FLOATING) || !is_published(&service.value()) {
        return None;
    }
    let hides = |name: &&str| {
        let node = context.scope.get(&Key::cluster(&kinds::NODE, *name)).found();
        node.is_some_and(|node| hides_clients(Metadata::of_object(&node.value()).annotation(keys::DATA_PATH)))
    };
    let nodes: BTreeSet<&str> = pods.iter().filter_map(|pod| pod.node.as_deref()).collect();
    let nodes = Vec::from_iter(nodes.into_iter().filter(hides));
    let command = support::ask_why(&Key::cluster(&kinds::NODE, *nodes.first()?));
    let summary = format!(
        "Service {name} of project {} may not see its clients' addresses on {}, so its allow lists will not hold.",
        service.key.namespace,
        join_names(&nodes)
    );
    let finding = Finding::warning("ClientAddressHidden", &service.key, summary).evidence(
        "Clients appear under a private address on a node with an older agent or without a working firewall.",
    );
    Some(finding.command(command).hop(NODE_HOP))
}

/// Reports the nodes on which a traffic policy of `Local` leaves clients without a pod.
pub fn local_policy(context: &Context<'_>, key: &Key, spec: &ServiceSpec, ready: &[&Arc<Entry>]) -> Option<Finding> {
    let policies = [
        ("internalTrafficPolicy", &spec.internal_traffic_policy, "pods"),
        ("externalTrafficPolicy", &spec.external_traffic_policy, "outside clients"),
    ];
    let (field, _, clients) = policies.into_iter().find(|(_, policy, _)| *policy == "Local")?;
    let with_pods: BTreeSet<&str> = ready.iter().filter_map(|pod| pod.node.as_deref()).collect();
    let nodes = context
        .scope
        .list(&kinds::NODE, None)
        .into_iter()
        .filter(|node| !node.labels.contains_key("node-role.kubernetes.io/witness"));
    let without: Vec<_> = nodes.map(|node| node.key.name.as_str()).filter(|node| !with_pods.contains(node)).collect();
    let summary = format!(
        "{} refuses {clients} on {} because its {field} is Local and it has no ready pod there.",
        text::name(key),
        join_names(&without)
    );
    let finding = Finding::warning("LocalTrafficPolicy", key, summary)
        .evidence(format!("It answers on {}.", join_names(&Vec::from_iter(with_pods))))
        .command(support::patch(
            key,
            &json!([{"op": "replace", "path": format!("/spec/{field}"), "value": "Cluster"}]),
        ));
    (!without.is_empty()).then(|| finding.hop(NODE_HOP))
}
