//! Eviction policy: evicts pods that exceed their storage limits, and picks a victim under node pressure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodSpec;

use skein_base::ids::Uid;
use skein_base::time::Mono;
use skein_object::NoteType::Warning;
use skein_object::cause::{Cause, Failure};
use skein_object::{Quantity, fit};

use super::gauges::DiskUsage;
use super::pod::{Context, Worker};
use super::resources::limit;
use super::slot::RestartMode;

/// The resource name for local disk usage.
pub(super) const STORAGE: &str = "ephemeral-storage";
/// Minimum priority of a critical pod. Covers the two built-in priority classes.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;
/// Pods that use less are never evicted under pressure, as it would not help. Logs alone take up to 20 MB.
const MIN_VICTIM_BYTES: u64 = 32 << 20;

/// A resource that is below its eviction threshold. Amounts are in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shortage {
    pub threshold: u64,
    pub available: u64,
}

impl Worker {
    /// Returns whether the pod is critical: a static pod, or one with critical priority.
    pub fn is_critical(&self) -> bool {
        self.controller() == Some("Node")
            || self.spec().and_then(|spec| spec.priority).is_some_and(|priority| priority >= CRITICAL_PRIORITY)
    }

    /// Returns whether the pod may be evicted under disk or memory pressure. Docker never deletes a container's files
    /// to make room.
    pub fn is_evictable(&self) -> bool {
        self.holds_resources() && !self.is_critical() && !self.keeps_files()
    }

    /// Evicts the pod: marks it failed and kills any container still running at `deadline`.
    pub fn evict(&mut self, cx: &mut Context<'_>, reason: &'static str, why: Failure, deadline: Mono) {
        self.failure = Some((reason, why.message.clone()));
        self.note(cx, Warning, reason, why);
        (self.evicted, self.dirty) = (true, true);
        self.schedule_kill_all(deadline, RestartMode::ByPolicy);
    }
}

/// Picks the pod to evict among those that exceed their requests: lowest priority first, then largest excess. Returns
/// `None` while a previously evicted pod has not released its resources.
pub(super) fn victim(
    resource: &str,
    shortage: Shortage,
    used: &BTreeMap<Uid, u64>,
    workers: &BTreeMap<Uid, Worker>,
) -> Option<(Uid, Failure)> {
    if workers.values().any(|worker| worker.evicted && worker.has_runtime_state) {
        return None;
    }
    let candidates = used.iter().filter(|(_, used)| **used >= MIN_VICTIM_BYTES).filter_map(|(uid, used)| {
        let spec = workers.get(uid).filter(|worker| worker.is_evictable())?.allocated()?;
        let requested = fit::requests(&spec).get(resource).copied().unwrap_or_default();
        let mut over = bytes(*used);
        over -= requested;
        (over > Quantity::ZERO).then_some((spec.priority.unwrap_or_default(), Reverse(over), *uid, requested))
    });
    let (.., uid, requested) = candidates.min()?;
    let [threshold, available, used] =
        [shortage.threshold, shortage.available, used[&uid]].map(|n| bytes(n / 1024 * 1024));
    let message = format!(
        "The node was low on resource: {resource}. Threshold quantity: {threshold}, available: {available}. \
         The pod was using {used}, request is {requested}."
    );
    Some((uid, Cause::LowOn(resource.into()).saying(message)))
}

/// Returns whether a pod has an ephemeral storage limit or a size limit on a disk-backed `emptyDir`.
pub(super) fn has_storage_limit(spec: &PodSpec) -> bool {
    volume_limits(spec).next().is_some() || fit::limits(spec).contains_key(STORAGE)
}

/// Returns upstream's eviction message if the pod exceeds one of its storage limits.
pub(super) fn over_limit(worker: &Worker, disk_usage: &DiskUsage) -> Option<String> {
    let spec = worker.spec().filter(|_| worker.holds_resources() && !worker.is_critical())?;
    let exceeds = |used: Option<&u64>, max: Quantity| !max.is_zero() && used.is_some_and(|used| bytes(*used) > max);
    if let Some((name, max)) = volume_limits(spec).find(|(name, max)| exceeds(disk_usage.volumes.get(*name), *max)) {
        return Some(format!("Usage of EmptyDir volume {name:?} exceeds the limit \"{max}\"."));
    }
    let all = disk_usage.volumes.values().chain(disk_usage.containers.values()).sum();
    if let Some(max) = fit::limits(spec).get(STORAGE).filter(|max| exceeds(Some(&all), **max)) {
        return Some(format!("Pod ephemeral local storage usage exceeds the total limit of containers {max}."));
    }
    worker.slots.iter().find_map(|slot| {
        let max =
            limit(&slot.container, STORAGE).filter(|max| exceeds(disk_usage.containers.get(slot.name()), *max))?;
        Some(format!("Container {} exceeded its local ephemeral storage limit \"{max}\".", slot.name()))
    })
}

/// Lists the disk-backed `emptyDir` volumes that have a size limit. The kernel enforces the limits of memory-backed
/// ones.
fn volume_limits(spec: &PodSpec) -> impl Iterator<Item = (&str, Quantity)> {
    spec.volumes.iter().flatten().filter_map(|volume| {
        let empty = volume.empty_dir.as_ref().filter(|empty| empty.medium.as_deref() != Some("Memory"))?;
        Some((&*volume.name, empty.size_limit.as_ref()?.try_into().ok()?))
    })
}

fn bytes(number: u64) -> Quantity {
    Quantity::binary(i64::try_from(number).unwrap_or(i64::MAX))
}
