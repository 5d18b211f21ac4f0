//! Delta encoding of [`Routes`], for sending them to another process.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use skein_gateway::GatewayConfig;
use skein_topology::listen::Listen;

use super::machine::Machine;
use super::networks::Networks;
use super::policy::Policy;
use super::routes::{Backends, Name, Routes};
use super::writers::{Generations, Writers};

/// The difference between two [`Routes`]. A listener or name mapped to `None` was removed.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    listeners: Vec<(Listen, Option<Arc<Backends>>)>,
    names: Vec<(String, Option<Arc<Name>>)>,
    pod_ranges: Option<BTreeMap<Ipv4Net, String>>,
    web: Option<Arc<GatewayConfig>>,
    policy: Option<Arc<Policy>>,
    machine: Option<Arc<Machine>>,
    writers: Option<Arc<Writers>>,
    generations: Option<Arc<Generations>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    networks: Option<Arc<Networks>>,
}

impl Delta {
    /// Returns the delta that turns `old` into `new`.
    pub fn between(old: &Routes, new: &Routes) -> Self {
        Self {
            listeners: differences(&old.listeners, &new.listeners),
            names: differences(&old.names, &new.names),
            pod_ranges: if_changed(&old.pod_ranges, &new.pod_ranges),
            web: if_changed(&old.web, &new.web),
            policy: if_changed(&old.policy, &new.policy),
            machine: if_changed(&old.machine, &new.machine),
            writers: if_changed(&old.writers, &new.writers),
            generations: if_changed(&old.generations, &new.generations),
            networks: if_changed(&old.networks, &new.networks),
        }
    }

    /// Applies the delta to `old`.
    pub fn apply(self, old: Routes) -> Routes {
        Routes {
            listeners: patched(old.listeners, self.listeners),
            names: patched(old.names, self.names),
            pod_ranges: self.pod_ranges.unwrap_or(old.pod_ranges),
            web: self.web.unwrap_or(old.web),
            policy: self.policy.unwrap_or(old.policy),
            machine: self.machine.unwrap_or(old.machine),
            writers: self.writers.unwrap_or(old.writers),
            generations: self.generations.unwrap_or(old.generations),
            networks: self.networks.unwrap_or(old.networks),
        }
    }
}

fn if_changed<T: Clone + Eq>(old: &T, new: &T) -> Option<T> {
    (old != new).then(|| new.clone())
}

fn differences<K: Ord + Clone, V: Clone + Eq>(old: &OrdMap<K, V>, new: &OrdMap<K, V>) -> Vec<(K, Option<V>)> {
    use imbl::ordmap::DiffItem;
    let change = |item: DiffItem<K, V>| match item {
        DiffItem::Add(key, value) | DiffItem::Update { new: (key, value), .. } => (key.clone(), Some(value.clone())),
        DiffItem::Remove(key, _) => (key.clone(), None),
    };
    old.diff(new).map(change).collect()
}

fn patched<K: Ord + Clone, V: Clone>(mut map: OrdMap<K, V>, changes: Vec<(K, Option<V>)>) -> OrdMap<K, V> {
    for (key, value) in changes {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
    map
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn applying_all_deltas_reproduces_routes() {
        let (mut random, mut ours, mut theirs) = (StdRng::seed_from_u64(7), Routes::default(), Routes::default());
        for round in 0..400 {
            let (before, count) = (ours.clone(), random.random_range(0..40));
            for _ in 0..count {
                let name = random.random_range(0..3_000).to_string();
                if random.random_ratio(round, 400) {
                    ours.names.remove(&name);
                } else {
                    ours.names.insert(name, Arc::new(Name::Alias(round.to_string())));
                }
            }
            let delta: Delta =
                serde_json::from_slice(&serde_json::to_vec(&Delta::between(&before, &ours)).unwrap()).unwrap();
            assert!(delta.names.len() <= count && delta.web.is_none());
            theirs = delta.apply(theirs);
            assert!(theirs.names.iter().eq(&ours.names), "round {round}");
        }
    }
}
