//! Computes the routes of all Services, with a cache that recomputes only what changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use skein_base::ids::Revision;
use skein_base::order::IntoMap as _;
use skein_object::{Key, Selector, kinds};
use skein_state::store::{Entry, Snapshot};
use skein_topology::listen::Listen;
use skein_topology::pod_address::range_of;

use super::kube_dns;
use super::project::{ServiceRoutes, service_routes};
use super::routes::{Backends, Name, Routes};
use super::slice_names::SERVICE_NAME;
use super::slices::zone_of;

pub use super::config::Config;

/// Computes the routes for the whole snapshot, reusing the `Arc`s of unchanged parts from `previous`.
///
/// This reads every Service and EndpointSlice. Frequent callers should keep a [`Router`].
pub fn routes(view: &Snapshot, config: &Config, previous: &Routes) -> Routes {
    let mut router = Router::new(config.clone());
    router.update(view);
    let mut routes = Routes::clone(&router.routes);
    for (listen, backends) in &router.routes.listeners {
        if let Some(known) = previous.listeners.get(listen).filter(|known| *known == backends) {
            routes.listeners.insert(*listen, Arc::clone(known));
        }
    }
    for (name, name_data) in &router.routes.names {
        if let Some(known) = previous.names.get(name).filter(|known| *known == name_data) {
            routes.names.insert(name.clone(), Arc::clone(known));
        }
    }
    routes
}

/// Incrementally maintained routes. A Service is projected again only when it or one of its slices changes.
#[derive(Debug)]
pub struct Router {
    config: Config,
    listeners: Claims<Listen, Backends>,
    names: Claims<String, Name>,
    routes: Arc<Routes>,
    /// The last revision processed, or `None` before the first update.
    seen: Option<Revision>,
    /// This node's zone.
    zone: Option<String>,
}

impl Router {
    /// Creates a router with empty routes.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            listeners: Claims::new(|backends: &Backends| backends.on_nodes),
            names: Claims::new(|_| true),
            routes: Arc::default(),
            seen: None,
            zone: None,
        }
    }

    /// Returns the most recently computed routes.
    pub fn routes(&self) -> Arc<Routes> {
        Arc::clone(&self.routes)
    }

    /// Updates the routes from `view` and returns them, or `None` if they are unchanged. Call this when Services,
    /// EndpointSlices, Namespaces or Nodes change.
    pub fn update(&mut self, view: &Snapshot) -> Option<Arc<Routes>> {
        let zone = zone_of(view, &self.config.node);
        if zone != self.zone {
            (self.zone, self.seen) = (zone, None);
        }
        let stale = self.seen.and_then(|seen| changed(view, seen)).unwrap_or_else(|| self.all(view));
        self.seen = Some(view.revision());
        // Clones share their unchanged parts.
        let mut routes = Routes::clone(&self.routes);
        let mut is_new = false;
        for key in stale.iter().filter(|key| *key.kind != kinds::NODE) {
            let part = self.service_routes(view, key);
            let key = Arc::new(key.clone());
            is_new |= self.listeners.replace(&key, part.listeners, &mut routes.listeners);
            is_new |= self.names.replace(&key, part.names, &mut routes.names);
        }
        if stale.iter().any(|key| *key.kind == kinds::NODE) {
            let nodes = view.list(&kinds::NODE, None);
            routes.pod_ranges = nodes.filter_map(|n| Some((range_of(n)?, n.key.name.clone()))).into_map();
            is_new |= routes.pod_ranges != self.routes.pod_ranges;
        }
        is_new.then(|| {
            self.routes = Arc::new(routes);
            self.routes()
        })
    }

    /// Lists all objects that contribute to the routes now or did before.
    fn all(&self, view: &Snapshot) -> BTreeSet<Key> {
        let known = self.listeners.by_owner.keys().chain(self.names.by_owner.keys()).map(|key| Key::clone(key));
        let present =
            [&kinds::SERVICE, &kinds::NAMESPACE, &kinds::NODE].into_iter().flat_map(|kind| view.list(kind, None));
        known.chain(present.map(|entry| entry.key.clone())).chain([kube_dns::key()]).collect()
    }

    /// Returns the contribution of a Service or Namespace, which is empty if it was deleted.
    fn service_routes(&self, view: &Snapshot, key: &Key) -> ServiceRoutes {
        let Some(entry) = view.get(key) else {
            let names = if *key == kube_dns::key() { kube_dns::names(&self.config) } else { Vec::new() };
            return ServiceRoutes { names, ..ServiceRoutes::default() };
        };
        if *key.kind == kinds::NAMESPACE {
            let name = format!("{}.svc.{}", key.name, self.config.cluster_domain);
            return ServiceRoutes {
                names: vec![(name, Arc::new(Name::Addresses(Vec::new())))],
                ..ServiceRoutes::default()
            };
        }
        let own = Selector::of_labels([(SERVICE_NAME, &key.name)]);
        let slices = view.selected(&kinds::ENDPOINT_SLICE, Some(&key.namespace), &own);
        let slices: Vec<EndpointSlice> = slices.into_iter().filter_map(|slice| slice.typed()).collect();
        entry
            .typed::<Service>()
            .map(|service| service_routes(&self.config, self.zone.as_deref(), key, &service, &slices))
            .unwrap_or_default()
    }
}

/// Returns the Services, Namespaces and Nodes changed since `seen`, or `None` if that history has been compacted.
fn changed(view: &Snapshot, seen: Revision) -> Option<BTreeSet<Key>> {
    let mut changed = BTreeSet::new();
    for kind in [&kinds::SERVICE, &kinds::NAMESPACE, &kinds::NODE] {
        changed.extend(view.events_since(kind, seen).ok()?.map(|event| event.key().clone()));
    }
    for event in view.events_since(&kinds::ENDPOINT_SLICE, seen).ok()? {
        let sides = event.old.iter().chain(&event.new);
        let service = |slice: &Arc<Entry>| {
            Some(Key::new(&kinds::SERVICE, &*slice.key.namespace, slice.labels.get(SERVICE_NAME)?.as_str()))
        };
        changed.extend(sides.filter_map(service));
    }
    Some(changed)
}

/// Tracks which objects claim each listener or name. On conflict, a preferred claim wins, then the first in key order.
#[derive(Debug)]
struct Claims<P, V> {
    claims: BTreeMap<(P, Arc<Key>), Arc<V>>,
    /// The claims of each object.
    by_owner: BTreeMap<Arc<Key>, Vec<P>>,
    is_preferred: fn(&V) -> bool,
}

impl<P: Ord + Clone, V: PartialEq> Claims<P, V> {
    fn new(is_preferred: fn(&V) -> bool) -> Self {
        Self { claims: BTreeMap::new(), by_owner: BTreeMap::new(), is_preferred }
    }

    /// Replaces the claims of `by` and updates the winners in `held`. Returns whether `held` changed.
    fn replace(&mut self, by: &Arc<Key>, new: Vec<(P, Arc<V>)>, held: &mut OrdMap<P, Arc<V>>) -> bool {
        let mut wanted: BTreeMap<P, Arc<V>> = BTreeMap::new();
        for (item, value) in new {
            wanted.entry(item).or_insert(value);
        }
        let mut touched: Vec<P> = self.by_owner.remove(by).unwrap_or_default();
        touched.retain(|item| !wanted.contains_key(item));
        touched.iter().for_each(|item| drop(self.claims.remove(&(item.clone(), Arc::clone(by)))));
        if !wanted.is_empty() {
            self.by_owner.insert(Arc::clone(by), wanted.keys().cloned().collect());
        }
        for (item, value) in wanted {
            let claim = (item.clone(), Arc::clone(by));
            if self.claims.get(&claim) != Some(&value) {
                self.claims.insert(claim, value);
                touched.push(item);
            }
        }
        let mut is_new = false;
        for item in touched {
            let now = self.holder(&item).cloned();
            if now.as_ref().map(Arc::as_ptr) != held.get(&item).map(Arc::as_ptr) {
                is_new = true;
                match now {
                    Some(now) => held.insert(item, now),
                    None => held.remove(&item),
                };
            }
        }
        is_new
    }

    fn holder(&self, item: &P) -> Option<&Arc<V>> {
        let first = (item.clone(), Arc::new(Key::cluster(&kinds::NAMESPACE, "")));
        let mut all = self.claims.range(first..).take_while(|((found, _), _)| found == item).map(|(_, value)| value);
        all.clone().find(|value| (self.is_preferred)(value)).or_else(|| all.next())
    }
}

#[cfg(test)]
#[path = "router_tests.rs"]
mod tests;
