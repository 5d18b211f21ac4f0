//! Resource usage of each namespace that has a ResourceQuota.
//!
//! The totals are updated incrementally, so a quota costs the same for ten pods as for ten thousand. A namespace is
//! counted in full once, when its first quota is created. A namespace without a quota costs one map lookup.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use skein_object::kinds::{NODE, RESOURCE_QUOTA};
use skein_object::quota::{Cost, Tally, is_counted, may_grow};
use skein_object::{Key, Kind};

use super::entry::Entry;
use super::kept_data::{self, KeptData};
use super::snapshot::Snapshot;

/// The usage totals, by namespace.
#[derive(Clone, Debug, Default)]
pub struct Tallies(OrdMap<String, Arc<Tally>>);

impl Tallies {
    /// Returns the usage of a namespace, if it has a quota.
    pub fn of(&self, namespace: &str) -> Option<&Arc<Tally>> {
        self.0.get(namespace)
    }

    fn change(&mut self, key: &Key, old: Option<&Entry>, new: Option<&Entry>) {
        let same = old.is_some() == new.is_some() && !may_grow(key.kind);
        if same || !is_counted(key.kind) {
            return;
        }
        let (old, new) = (old.map(cost), new.map(cost));
        if old == new {
            return;
        }
        let Some(tally) = self.0.get_mut(&*key.namespace) else { return };
        let tally = Arc::make_mut(tally);
        old.iter().for_each(|old| tally.remove(old));
        new.into_iter().for_each(|new| tally.add(new));
    }

    fn change_kept_data(&mut self, old: Option<&Entry>, new: Option<&Entry>) {
        let [old, new] = [old, new].map(|node| node.map(KeptData::of).unwrap_or_default());
        if old == new {
            return;
        }
        for namespace in BTreeSet::from_iter(old.namespaces().chain(new.namespaces())) {
            let Some(tally) = self.0.get_mut(namespace).map(Arc::make_mut) else { continue };
            old.costs(namespace).iter().for_each(|old| tally.remove(old));
            new.costs(namespace).into_iter().for_each(|new| tally.add(new));
        }
    }
}

fn cost(entry: &Entry) -> Cost {
    Cost::read(entry.key.kind, &entry.json.get())
}

impl Snapshot {
    /// Returns the usage of a namespace, if it has a ResourceQuota.
    pub fn tally(&self, namespace: &str) -> Option<&Arc<Tally>> {
        self.tallies.of(namespace)
    }

    /// Updates the totals for a change that has just been published.
    pub(super) fn count(&mut self, key: &Key, old: Option<&Entry>, new: Option<&Entry>) {
        if *key.kind == NODE && !self.tallies.0.is_empty() {
            self.tallies.change_kept_data(old, new);
        }
        let is_known = self.tallies.of(&key.namespace).is_some();
        if is_known {
            self.tallies.change(key, old, new);
        }
        if *key.kind != RESOURCE_QUOTA {
            return;
        }
        if !is_known && new.is_some() {
            let tally = self.recount(&key.namespace);
            self.tallies.0.insert(key.namespace.to_string(), Arc::new(tally));
        } else if new.is_none() && self.list(&RESOURCE_QUOTA, Some(&key.namespace)).next().is_none() {
            self.tallies.0.remove(&*key.namespace);
        }
    }

    fn recount(&self, namespace: &str) -> Tally {
        let mut tally = kept_data::tally(self, namespace);
        let kinds: Vec<&'static Kind> = self.kinds().filter(|kind| is_counted(kind)).collect();
        for entry in kinds.into_iter().flat_map(|kind| self.list(kind, Some(namespace))) {
            tally.add(cost(entry));
        }
        tally
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use serde_json::json;

    use skein_base::ids::{Revision, Uid};
    use skein_object::kinds::{CONFIG_MAP, EVENT, POD, SERVICE};

    use super::*;

    #[test]
    fn incremental_totals_match_recount() {
        let mut random = StdRng::seed_from_u64(7);
        let mut view = Snapshot::starting_at(Revision(1));
        for step in 2..2_000 {
            let kinds = [&POD, &POD, &POD, &SERVICE, &CONFIG_MAP, &RESOURCE_QUOTA, &EVENT];
            let kind = kinds[random.random_range(0..kinds.len())];
            let (namespace, name) = (random.random_range(0..2), random.random_range(0..6));
            let key = Key::new(kind, format!("n{namespace}"), format!("o{name}"));
            let cpu = format!("{}m", random.random_range(1..1_000));
            let object = json!({
                "metadata": {"name": key.name, "uid": Uid::derived(&[key.to_string().as_bytes()])},
                "spec": {"type": if random.random_bool(0.5) { "NodePort" } else { "ClusterIP" }, "ports": [{"port": 80}],
                    "containers": [{"name": "a", "resources": {"requests": {"cpu": cpu}}}]},
                "status": {"phase": if random.random_bool(0.2) { "Failed" } else { "Running" }},
            });
            let entry = Arc::new(Entry::of(key.clone(), Revision(step), &object));
            view.publish(&key, random.random_bool(0.7).then_some(entry), Revision(step));
            for namespace in ["n0", "n1"] {
                let has_quota = view.list(&RESOURCE_QUOTA, Some(namespace)).next().is_some();
                assert_eq!(
                    view.tally(namespace).map(|t| (**t).clone()),
                    has_quota.then(|| view.recount(namespace)),
                    "{step}"
                );
            }
        }
    }
}
