//! Keeps EndpointSlices, Endpoints and routes in sync with Services and pods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::Revision;
use skein_base::time::Now;
use skein_object::{Key, kinds};
use skein_routing::{self as routing, Router};
use skein_state::store::{Entry, Snapshot, Store, WatchEvent};
use skein_topology::members::Member;

use crate::Effect;
use crate::ledger::Ledger;

use super::machine::{Machine, is_api_service};
use super::unsaved::drop_deleted_endpoints;

/// The projected traffic state, and the parts that are stale.
pub(super) struct Traffic {
    /// Services whose slices must be recomputed.
    stale: BTreeSet<Key>,
    /// The slices of each Service.
    slices: BTreeMap<Key, BTreeSet<Key>>,
    routes_stale: bool,
    /// Whether the slices computed at startup are visible.
    is_ready: bool,
    router: Router,
}

impl Traffic {
    pub fn new(config: routing::Config) -> Self {
        let (stale, slices) = (BTreeSet::new(), BTreeMap::new());
        Self { stale, slices, routes_stale: true, is_ready: false, router: Router::new(config) }
    }

    /// Marks every Service as stale.
    pub fn mark_all_stale(&mut self, view: &Snapshot) {
        self.stale.extend(view.list(&kinds::SERVICE, None).map(|e| e.key.clone()));
        self.stale.extend(self.slices.keys().cloned());
        self.routes_stale = true;
    }

    /// Marks the Services and routes that `event` affects as stale.
    pub fn on_event(&mut self, event: &WatchEvent, view: &Snapshot) {
        self.stale.extend(routing::affected(view, event));
        let kind = event.key().kind;
        let member = |side: &Option<Arc<Entry>>| side.as_deref().and_then(Member::of);
        if *kind == kinds::NODE && member(&event.old) != member(&event.new) {
            self.stale.insert(Key::new(&kinds::SERVICE, "default", "kubernetes"));
        }
        self.routes_stale |= [&kinds::SERVICE, &kinds::ENDPOINT_SLICE, &kinds::NAMESPACE, &kinds::NODE].contains(&kind);
    }

    /// Recomputes the stale slices, then the routes if a slice or Service has changed. `seen` is the last revision
    /// dispatched to the modules.
    pub fn refresh(&mut self, now: Now, ledger: &mut Ledger, machine: &Machine, seen: Revision) {
        for service in std::mem::take(&mut self.stale) {
            let view = ledger.store.snapshot();
            let mut slices: Vec<Value> = if is_api_service(&service) {
                machine.api_slice(view, &ledger.name, &service).into_iter().collect()
            } else {
                routing::endpoint_slices(view, &service)
            };
            drop_deleted_endpoints(view, &mut slices);
            self.refresh_slices(now, &mut ledger.store, &service, slices);
        }
        // The initial slices wait for the first disk write. Routes without them would close all ports of a running data
        // path.
        let view = ledger.store.snapshot();
        self.is_ready = self.is_ready || self.slices.values().flatten().all(|slice| view.get(slice).is_some());
        if !self.is_ready || view.revision() != seen || !std::mem::take(&mut self.routes_stale) {
            // Slices that were just projected are dispatched in the next pass.
            return;
        }
        if let Some(routes) = self.router.update(ledger.store.snapshot()) {
            ledger.out.push(Effect::Route(routes));
        }
    }

    fn refresh_slices(&mut self, now: Now, store: &mut Store, service: &Key, mut wanted: Vec<Value>) {
        wanted.extend(routing::endpoints(store.snapshot(), service, &wanted));
        let keys: BTreeSet<Key> = wanted.iter().filter_map(Key::of).collect();
        let before = self.slices.remove(service).unwrap_or_default();
        for gone in before.difference(&keys) {
            store.project(now, gone, None);
        }
        for slice in wanted {
            if let Some(key) = Key::of(&slice) {
                store.project(now, &key, Some(slice));
            }
        }
        if !keys.is_empty() {
            self.slices.insert(service.clone(), keys);
        }
    }
}
