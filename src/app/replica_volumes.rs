//! The anonymous volumes of a Compose service with several replicas.
//!
//! They are `emptyDir`s, which go with their pods and have no trash.

use std::collections::BTreeMap;

use skein_object::keys;
use skein_object::typed::{PodVolume, Workload};

use crate::loss::Loss;

skein_object::views! {
    struct EmptyDir {
        "medium" => medium: &'a str,
    }
}

/// What becomes of some of a workload's replicas.
#[derive(Clone, Copy, Debug)]
pub enum Fate {
    /// New ones take their place.
    Replaced,
    /// They go for good.
    Removed,
    /// They go until the service is started again.
    Stopped,
}

/// Returns a noun phrase for each service of `workload` that writes to anonymous volumes.
pub fn describe(workload: Workload<'_>, fate: Fate) -> Vec<String> {
    let fate = match fate {
        Fate::Replaced => "replaced",
        Fate::Removed => "removed",
        Fate::Stopped => "stopped",
    };
    let services = workload.metadata().annotation(keys::COMPOSE_SERVICES).unwrap_or_default();
    let services: BTreeMap<String, String> = serde_json::from_str(services).unwrap_or_default();
    let spec = workload.pod_spec();
    let is_anonymous = |name: &str| spec.volumes().any(|it| it.name() == name && is_empty_dir_on_disk(it));
    let mut phrases = Vec::new();
    for container in spec.containers() {
        // Any other container is Skein's.
        let Some(service) = services.get(container.name()) else { continue };
        let written = container.volume_mounts().filter(|it| !it.read_only() && is_anonymous(it.name()));
        let targets = Vec::from_iter(written.map(|it| format!("{:?}", it.mount_path()))).join(", ");
        if !targets.is_empty() {
            phrases.push(format!("the data at {targets} in each replica of service {service:?} that is {fate}"));
        }
    }
    phrases
}

/// Returns the loss of what a phrase of [`describe`] names.
pub fn loss(what: &str) -> Loss {
    Loss::permanent(what).note("With several replicas, an anonymous volume goes with its container, and has no trash.")
}

/// Lists the losses when replicas of `workload` meet their `fate`. One that is stopped or asleep has none.
pub fn losses(workload: Workload<'_>, fate: Fate) -> Vec<Loss> {
    if workload.spec().replicas() == Some(0) {
        return Vec::new();
    }
    describe(workload, fate).iter().map(|what| loss(what)).collect()
}

/// Returns whether `volume` is an `emptyDir` that does not stand for a tmpfs.
fn is_empty_dir_on_disk(volume: PodVolume<'_>) -> bool {
    !volume.empty_dir().is_null() && EmptyDir::of(volume.empty_dir()).medium().is_empty()
}
