//! The part of a cluster's state that a worker must not be able to influence.

use serde_json::Value;

use skein_base::ids::Revision;
use skein_state::store::Entry;

use crate::guard::hostile::*;

/// The revision of each object on each host.
pub type Revisions = BTreeMap<(usize, Key), Revision>;

/// Named facts about what the honest hosts serve, store and run.
pub struct State {
    facts: BTreeMap<String, String>,
    /// Objects written since the start, even if they were changed back.
    written: BTreeSet<String>,
}

fn honest(world: &World) -> impl Iterator<Item = (usize, &crate::host::Host)> {
    world.hosts.iter().enumerate().filter(|(index, _)| *index != WORKER)
}

pub fn revisions(world: &World) -> Revisions {
    let hosts = honest(world);
    hosts.flat_map(|(index, host)| host.view.all().map(move |it| ((index, it.key.clone()), it.revision))).collect()
}

/// Returns the part of an object that the worker must not change, or `None` if all of it depends on what the worker may
/// report.
fn protected(entry: &Entry) -> Option<Value> {
    let (kind, name) = (entry.key.kind, entry.key.name.as_str());
    // The worker's pods are evicted and replaced if it gets itself disconnected.
    let is_its_pods =
        name.starts_with("mine") && [&kinds::POD, &kinds::ENDPOINT_SLICE, &kinds::ENDPOINTS].contains(&kind);
    // Each host renews its own copy of the nodes' Leases.
    let is_heartbeat = entry.key.namespace == "kube-node-lease" && *kind == kinds::LEASE;
    if *kind == kinds::EVENT || is_its_pods || is_heartbeat || *kind == kinds::CSI_NODE && name == "n4" {
        return None;
    }
    let mut object = entry.value();
    if name.starts_with("written-") {
        // The uid and timestamp differ between runs.
        return Some(object["data"].take());
    }
    object["metadata"]["resourceVersion"].take();
    if has_granted_status(entry) {
        object["status"].take();
    }
    if name == "kubernetes" {
        // The worker is one of the API's endpoints, at the address that it reports.
        for list in ["/endpoints", "/subsets/0/addresses"] {
            if let Some(Value::Array(endpoints)) = object.pointer_mut(list) {
                endpoints.retain(|endpoint| endpoint["nodeName"] != "n4");
            }
        }
    }
    if name == "n4" {
        // The rest consists of the worker's own annotations and the unreachable taints.
        return Some(json!([object["metadata"]["labels"], object["spec"]["podCIDR"], object["metadata"]["uid"]]));
    }
    Some(object)
}

/// Returns whether the worker may influence an object's status. The scheduler's message for the pod `waits` counts the
/// worker's Node.
fn has_granted_status(entry: &Entry) -> bool {
    let name = entry.key.name.as_str();
    name.starts_with("mine") && *entry.key.kind != kinds::SECRET || ["n4", "waits"].contains(&name)
}

impl State {
    pub fn of(world: &World, start: &Revisions) -> Self {
        let (mut facts, mut written) = (BTreeMap::new(), BTreeSet::new());
        for (index, host) in honest(world) {
            let mut note = |what: String, fact: String| facts.insert(format!("{}: {what}", host.name()), fact);
            for entry in host.view.all() {
                let Some(object) = protected(entry) else { continue };
                note(entry.key.to_string(), object.to_string());
                if start.get(&(index, entry.key.clone())) != Some(&entry.revision)
                    && !has_granted_status(entry)
                    && entry.key.name != "kubernetes"
                {
                    written.insert(format!("{}: {}", host.name(), entry.key));
                }
            }
            let node = node(world, index);
            let trust_state = node.trust_state();
            let members: Vec<_> = trust_state.members.iter().map(|member| (&member.name, member.role)).collect();
            note("members".into(), format!("{members:?} {:?} slow: {}", trust_state.credentials, trust_state.slow));
            note("level and generation".into(), format!("{} {}", node.level(), node.generation()));
            note("election".into(), format!("{:?} {:?}", host.disk.ballot.term, host.disk.ballot.voters.members));
            let registers = host.disk.registers.iter().filter(|(_, register)| !register.value.is_empty());
            let names: BTreeSet<_> = registers.map(|(name, _)| name.trim_start_matches('~')).collect();
            let own = world.hosts[WORKER].id().to_string();
            note("registers".into(), format!("{:?}", names.iter().filter(|it| !it.contains(&own)).collect::<Vec<_>>()));
            let running: Vec<_> = host.docker.running().collect();
            note("containers".into(), format!("{} started, {running:?} run", host.docker.starts().len()));
        }
        Self { facts, written }
    }

    /// Lists how this state differs from that of the honest run.
    pub fn differences(&self, honest: &Self) -> Vec<String> {
        let names: BTreeSet<_> = self.facts.keys().chain(honest.facts.keys()).collect();
        let changed = names.into_iter().filter(|name| self.facts.get(*name) != honest.facts.get(*name));
        let changed =
            changed.map(|name| format!("{name} is {:?}, not {:?}", self.facts.get(name), honest.facts.get(name)));
        changed
            .chain(self.written.difference(&honest.written).map(|name| format!("{name} was written")))
            .take(12)
            .collect()
    }
}

/// Checks that no Event impersonates an object, is owned by one, or reveals a Secret's value.
pub fn check_indexes(world: &World) {
    for host in &world.hosts[..WORKER] {
        for event in host.view.list(&kinds::EVENT, None) {
            assert!(host.view.by_uid(event.uid).is_none_or(|found| *found.key.kind != kinds::EVENT), "{}", event.key);
            assert!(event.owners.iter().all(|uid| host.view.owned_by(*uid).all(|it| it.key != event.key)));
            assert!(!String::from_utf8_lossy(&event.json.get()).contains(SECRET_VALUE), "{} shows a Secret", event.key);
        }
        for entry in host.view.all().filter(|entry| *entry.key.kind != kinds::EVENT) {
            assert_eq!(host.view.by_uid(entry.uid).map(|found| &found.key), Some(&entry.key));
        }
    }
}
