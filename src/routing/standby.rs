//! Standby endpoints: a Service without ready pods falls back to pods that were ready when their node's agent became
//! unreachable.
//!
//! Such a pod is used only while the local data path is connected to the data path on the pod's node, which proves that
//! the machine is up. Ready endpoints always take precedence, so failover is not delayed.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

use skein_object::{Key, Selector, kinds};
use skein_state::reader::mentions;
use skein_state::store::{NODE_UNREACHABLE, Snapshot, UNREACHABLE};

use super::config::Config;
use super::project::service_routes;
use super::routes::{Backends, Name, Routes};
use super::slice_names::SERVICE_NAME;
use super::slices::zone_of;

/// Adds standby endpoints to routes.
#[derive(Debug)]
pub struct Standby {
    config: Config,
    is_active: bool,
}

impl Standby {
    /// Creates the state for the node named in `config`.
    pub fn new(config: Config) -> Self {
        Self { config, is_active: false }
    }

    /// Returns whether [`Standby::apply`] has to be called again when an EndpointSlice changes.
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Adds standby endpoints to the Services in `routes` that have none. `connected` lists the nodes whose data path
    /// is reachable.
    pub fn apply(&mut self, routes: &mut Routes, view: &Snapshot, connected: &BTreeSet<String>) {
        let is_any_unreachable = view.list(&kinds::NODE, None).any(|node| mentions(node, UNREACHABLE));
        // The snapshot may be ahead of the routes. Run one extra pass so that a Service is not empty in between.
        let is_needed = is_any_unreachable || self.is_active;
        self.is_active = is_any_unreachable;
        if is_needed {
            for service in self.without_endpoints(routes) {
                self.is_active |= self.fill(routes, view, &service, connected);
            }
        }
    }

    fn without_endpoints(&self, routes: &Routes) -> BTreeSet<Key> {
        let suffix = format!(".svc.{}", self.config.cluster_domain);
        let ports = routes.listeners.values().filter(|backends| is_empty(backends)).map(|backends| backends.owner());
        let headless = routes.names.iter().filter(|(_, name_data)| is_empty_name(name_data)).filter_map(|(name, _)| {
            name.strip_suffix(&suffix)?.split_once('.').map(|(name, namespace)| (namespace, name))
        });
        ports.chain(headless).map(|(namespace, name)| Key::new(&kinds::SERVICE, namespace, name)).collect()
    }

    /// Fills in one Service and returns whether it gained an endpoint.
    fn fill(&self, routes: &mut Routes, view: &Snapshot, key: &Key, connected: &BTreeSet<String>) -> bool {
        let own = Selector::of_labels([(SERVICE_NAME, &key.name)]);
        let slices = view.selected(&kinds::ENDPOINT_SLICE, Some(&key.namespace), &own);
        let with_pods = slices.into_iter().filter(|slice| mentions(slice, "\"nodeName\""));
        let mut slices: Vec<EndpointSlice> = with_pods.filter_map(|slice| slice.typed()).collect();
        let Some(service) = view.get(key).filter(|_| !slices.is_empty()).and_then(|entry| entry.typed::<Service>())
        else {
            return false;
        };
        let mut node_unreachable = false;
        for endpoint in slices.iter_mut().flat_map(|slice| slice.endpoints.iter_mut().flatten()) {
            if let Some(node) = standby_node(view, &key.namespace, endpoint) {
                node_unreachable = true;
                endpoint.conditions.get_or_insert_default().ready = Some(connected.contains(&node));
            }
        }
        let part = service_routes(&self.config, zone_of(view, &self.config.node).as_deref(), key, &service, &slices);
        let mut is_filled = false;
        for (listen, backends) in part.listeners {
            if routes.listeners.get(&listen).is_some_and(|known| is_empty(known) && known.service == backends.service) {
                is_filled |= !backends.endpoints.is_empty();
                let backends = Backends { node_unreachable, ..Arc::unwrap_or_clone(backends) };
                routes.listeners.insert(listen, Arc::new(backends));
            }
        }
        for (name, name_data) in part.names {
            if !is_empty_name(&name_data) && routes.names.get(&name).is_none_or(|known| is_empty_name(known)) {
                is_filled = true;
                routes.names.insert(name, name_data);
            }
        }
        is_filled
    }
}

/// Returns whether a listener has no endpoints, excluding ports that only lead to local pods.
fn is_empty(backends: &Backends) -> bool {
    backends.endpoints.is_empty() && !backends.health && backends.inside.is_none()
}

fn is_empty_name(name: &Name) -> bool {
    match name {
        Name::Addresses(addresses) => addresses.is_empty(),
        Name::Service(targets) => targets.is_empty(),
        Name::Alias(_) | Name::Pointer(_) => false,
    }
}

/// Returns the node of an endpoint whose pod is unready only because that node's agent is unreachable.
fn standby_node(view: &Snapshot, namespace: &str, endpoint: &Endpoint) -> Option<String> {
    let entry = view.get(&Key::new(&kinds::POD, namespace, endpoint.target_ref.as_ref()?.name.as_deref()?))?;
    if entry.terminating || entry.node != endpoint.node_name || !mentions(entry, NODE_UNREACHABLE) {
        return None;
    }
    let conditions = entry.typed::<Pod>()?.status?.conditions?;
    let was_ready = conditions.iter().any(|c| c.type_ == "Ready" && c.reason.as_deref() == Some(NODE_UNREACHABLE));
    entry.node.clone().filter(|_| was_ready)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::fixtures::{node, pod, service_key, terminating, unready, upsert, view, web};
    use crate::{endpoint_slices, routes};

    use super::*;

    fn on_unreachable_node(mut pod: Value) -> Value {
        pod["status"]["conditions"][0] = json!({"type": "Ready", "status": "False", "reason": NODE_UNREACHABLE});
        pod
    }

    /// Returns the routes of n2 while the agent of n1 is unreachable.
    fn routed(service: Value, pods: Vec<Value>, connected: &[&str]) -> Routes {
        let mut silent = node(1, json!({}));
        silent["spec"]["taints"] = json!([{"key": UNREACHABLE, "effect": "NoSchedule"}]);
        let mut view = view([silent, service].into_iter().chain(pods));
        for slice in endpoint_slices(&view, &service_key("web")) {
            upsert(&mut view, slice);
        }
        let mut routes = routes(&view, &Config::of("n2"), &Routes::default());
        let connected = connected.iter().map(|node| (*node).to_owned()).collect();
        Standby::new(Config::of("n2")).apply(&mut routes, &view, &connected);
        routes
    }

    fn endpoints(pods: Vec<Value>, connected: &[&str]) -> (Vec<String>, bool) {
        let routes = routed(web(), pods, connected);
        let backends = routes.listeners.values().next().unwrap();
        (backends.endpoints.iter().map(|e| e.address.ip().to_string()).collect(), backends.node_unreachable)
    }

    #[test]
    fn the_only_pod_is_used_while_its_data_path_is_connected() {
        let only = || vec![on_unreachable_node(pod("a", "10.240.1.2"))];
        assert_eq!(endpoints(only(), &["n1"]), (vec!["10.240.1.2".into()], true));
        assert_eq!(endpoints(only(), &["n3"]), (Vec::new(), true));
    }

    #[test]
    fn ready_pod_takes_precedence() {
        let pods = vec![on_unreachable_node(pod("a", "10.240.1.2")), pod("b", "10.240.1.3")];
        assert_eq!(endpoints(pods, &["n1"]), (vec!["10.240.1.3".into()], false));
    }

    #[test]
    fn a_pod_that_was_unready_or_is_deleted_is_not_used() {
        let pods = vec![unready(pod("a", "10.240.1.2")), terminating(on_unreachable_node(pod("b", "10.240.1.3")))];
        assert_eq!(endpoints(pods, &["n1"]), (Vec::new(), false));
    }

    #[test]
    fn a_headless_service_keeps_its_name() {
        let mut service = web();
        service["spec"] = json!({"clusterIP": "None", "selector": {"app": "web"}});
        let routes = routed(service, vec![on_unreachable_node(pod("a", "10.240.1.2"))], &["n1"]);
        assert_eq!(*routes.names["web.shop.svc.cluster.local"], Name::Addresses(vec![[10, 240, 1, 2].into()]));
    }
}
