//! Tracks the Services that lose their last endpoint during a simulation.

use std::collections::BTreeSet;

use skein_object::typed::Service;
use skein_object::{Key, Selector, kinds};
use skein_state::store::{Snapshot, WatchEvent};

use super::pod::is_serving;

/// The Services whose endpoints have changed.
#[derive(Debug, Default)]
pub struct Services {
    /// The Services that were written or have lost an endpoint.
    pub affected: BTreeSet<Key>,
    /// The Services that had no endpoint at some time.
    pub interrupted: BTreeSet<Key>,
    /// The Services that have not been checked since their last change.
    unchecked: BTreeSet<Key>,
}

impl Services {
    /// Notes the Services from which `event` may take an endpoint.
    pub fn notice(&mut self, event: &WatchEvent, view: &Snapshot) {
        let key = event.key();
        if *key.kind == kinds::SERVICE {
            self.unchecked.insert(key.clone());
        } else if *key.kind == kinds::POD
            && let Some(old) = &event.old
            && is_serving(old)
            && event.new.as_ref().is_none_or(|new| new.labels != old.labels || !is_serving(new))
        {
            let services = view.selecting(&kinds::SERVICE, &key.namespace, &old.labels);
            self.unchecked.extend(services.into_iter().map(|service| service.key.clone()));
        }
    }

    /// Records which of the changed Services have no endpoint at this moment.
    pub fn check(&mut self, view: &Snapshot) {
        for service in std::mem::take(&mut self.unchecked) {
            if has_endpoint(view, &service) == Some(false) {
                self.interrupted.insert(service.clone());
            }
            self.affected.insert(service);
        }
    }
}

/// Returns whether a Service selects a ready pod, or `None` if it does not exist or has no selector.
pub fn has_endpoint(view: &Snapshot, service: &Key) -> Option<bool> {
    let object = view.get(service)?.value();
    let spec = Service::of(&object).spec();
    let selector = Selector::of_labels(Some(spec.selector()).filter(|labels| !labels.is_empty())?.iter());
    let pods = view.selected(&kinds::POD, Some(&service.namespace), &selector);
    (spec.kind() != "ExternalName").then(|| pods.iter().any(|pod| is_serving(pod)))
}
