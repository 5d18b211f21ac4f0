//! The pods whose containers are started again instead of replaced: those of Compose services.
//!
//! Docker keeps a container through a crash and a reboot, and its files may be data for which the service's author
//! forgot a volume. The runs of such a container share its ID, and only their start times tell them apart. Its label
//! has the attempt of the first, so the later ones are counted here and in the pod's status.

use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::Pod;

use skein_object::keys;

use super::address::Addresses;
use super::pod::Worker;
use super::restart::{CrashLoop, Policy};
use super::slot::{ContainerSlot, RestartMode};

impl Worker {
    /// Returns whether the files of the pod's containers must last as long as the pod.
    pub fn keeps_files(&self) -> bool {
        let labels = self.object.as_ref().and_then(|pod| pod.metadata.labels.as_ref());
        let has = |key| labels.is_some_and(|labels| labels.contains_key(key));
        // The copy of a drill has nothing to lose, and must give way to the live apps.
        (has(keys::COMPOSE_SERVICE) || has(keys::COMPOSE_RUN)) && !has(keys::DRILL_WORKLOAD)
    }

    /// Returns the ID of the container that the next start of `slot` is to use again. One that was killed as unhealthy
    /// is replaced, as its service has asked, since its files may be the cause.
    pub fn reusable(&self, slot: &ContainerSlot) -> Option<String> {
        let run = slot.run.as_ref().filter(|run| self.keeps_files() && !run.id.is_empty())?;
        (!slot.has_failed_probe).then(|| run.id.clone())
    }

    /// Has the exited containers started at once if the pod has a new request for that, whatever their backoff and their
    /// option `restart` say. So is an init container that has failed, since they wait for it.
    pub fn follow_start_request(&mut self, before: &Pod, pod: &Pod) {
        let request = |pod: &Pod| pod.metadata.annotations.as_ref()?.get(keys::START_REQUESTED).cloned();
        if request(pod).is_none() || request(pod) == request(before) {
            return;
        }
        let policy = Policy::of(pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()));
        let is_wanted =
            |slot: &ContainerSlot| slot.ended().is_some_and(|end| slot.policy(policy).restarts(end.state.exit_code));
        for slot in self.slots.iter_mut().filter(|slot| is_wanted(slot)) {
            slot.restart = RestartMode::Immediate;
            slot.crash = CrashLoop::default();
            slot.retry.retry_now();
        }
    }

    /// Takes back the address of the pod's dead sandbox. A container can only join the sandbox that it was created
    /// for, and that can only have its first address.
    pub fn reclaim_address(&mut self, addresses: &mut Addresses, address: Ipv4Addr) {
        if self.address.is_none() && self.keeps_files() && !self.terminal && addresses.is_free(address) {
            addresses.reserve(address, self.pod.uid);
            self.address = Some(address);
        }
    }
}
