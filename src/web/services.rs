//! The names that an app's user has for its containers. Compose services that share a network are one workload.

use std::sync::Arc;

use serde_json::Value;

use skein_app::service_name_of;
use skein_base::order::Order as _;
use skein_deploy::compose::objects;
use skein_object::keys;
use skein_object::typed::Metadata;
use skein_state::store::Entry;

/// Maximum number of a service's pods that are read for their age.
const MAX_NUMBERED: usize = 100;

/// One service of a workload.
#[derive(Clone)]
pub struct Member {
    /// The user's name for it.
    pub service: String,
    /// Its container, if it is a Compose service. Any other service is all containers of its workload.
    pub container: Option<String>,
}

/// Lists the services of a workload, in the order of its containers. There is at least one.
pub fn members(workload: &Value) -> Vec<Member> {
    let mut all = Vec::new();
    for (container, service) in objects::members(workload) {
        all.push(Member { service, container: Some(container.name().to_owned()) });
    }
    if all.is_empty() {
        all.push(Member { service: service_name_of(Metadata::of_object(workload)), container: None });
    }
    all
}

/// Returns what follows a Compose service's name for its container in `pod`: nothing, or `-2` for the second oldest of
/// its replicas among `pods`.
pub fn replica_suffix(pod: &Entry, pods: &[Arc<Entry>]) -> String {
    let is_replica = |other: &&Arc<Entry>| {
        let is_live = !other.terminating && !other.is_finished();
        is_live && other.labels.get(keys::COMPOSE_SERVICE) == pod.labels.get(keys::COMPOSE_SERVICE)
    };
    let mut replicas = Vec::new();
    for replica in pods.iter().filter(is_replica).take(MAX_NUMBERED) {
        let created = Metadata::of_object(&replica.value()).creation_timestamp();
        replicas.push((created, replica.key.name.as_str()));
    }
    replicas.order_by(Ord::cmp);
    match replicas.iter().position(|(_, name)| *name == pod.key.name) {
        Some(index) if replicas.len() > 1 => format!("-{}", index + 1),
        _ => String::new(),
    }
}
