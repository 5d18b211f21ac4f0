//! Node-pressure handling: sets pressure conditions, garbage-collects images and finally evicts pods.
//!
//! ```text
//! gauges -> disk is low:     remove unused images, least recently used first
//!        -> below threshold: MemoryPressure, DiskPressure -> measure pods -> evict one (eviction.rs) -> next gauges
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::order::{IntoMap as _, Order as _};
use skein_base::time::{Mono, Now};
use skein_object::cause::Failure;

use super::Options;
use super::eviction::{self, Shortage};
use super::gauges::{FsStats, Gauges, HostAction, PodUsage};
use super::pod::Worker;

/// Time for which a pressure condition stays set after an eviction, so that the replacement pod is not scheduled right
/// back. Upstream's pressure transition period.
const TRANSITION_PERIOD: Duration = Duration::from_secs(300);
/// Minimum interval between disk usage measurements.
const DISK_MEASURE_INTERVAL: Duration = Duration::from_secs(30);
/// Time after which an unanswered measurement is requested again.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(300);
/// Minimum time that an image must be unused before removal. A container may be about to start from a more recent one.
const MIN_IMAGE_AGE: Duration = Duration::from_secs(120);

/// Memory and disk pressure state of the node.
#[derive(Debug, Default)]
pub(super) struct Pressure {
    memory: Signal,
    /// Signals for the disks of volumes, containers and logs, in that order.
    disks: [Signal; 3],
    /// Earliest time of the next memory and disk measurement, in that order.
    next: [Mono; 2],
    /// Images whose removal was requested since the disk got low, so that an unremovable one does not block the rest.
    tried: BTreeSet<String>,
}

/// An eviction signal for one resource.
#[derive(Debug, Default)]
struct Signal {
    shortage: Option<Shortage>,
    /// Whether the pressure condition is set. It clears at 10% above the threshold, to avoid flapping.
    active: bool,
    /// The condition stays set at least until this time.
    hold_until: Mono,
}

impl Signal {
    fn update(&mut self, now: Mono, threshold: u64, available: u64) {
        self.shortage = (available < threshold).then_some(Shortage { threshold, available });
        self.active =
            self.shortage.is_some() || now < self.hold_until || self.active && available < threshold + threshold / 10;
    }
}

impl Pressure {
    /// Returns whether to report memory pressure and disk pressure, in that order.
    pub fn conditions(&self) -> (bool, bool) {
        (self.memory.active, self.disks.iter().any(|disk| disk.active))
    }

    /// Returns whether the disk of the images is under pressure, or will be with `gauges`.
    pub fn lacks_room_for_images(&self, options: &Options, gauges: &Gauges) -> bool {
        self.disks[1].active || gauges.containers.is_some_and(|space| space.available < disk_threshold(options, space))
    }

    /// Updates the signals from `gauges` and returns the host actions to take.
    pub fn on_gauges(
        &mut self,
        now: Now,
        options: &Options,
        gauges: &Gauges,
        workers: &BTreeMap<Uid, Worker>,
    ) -> Vec<HostAction> {
        self.memory.update(now.mono, options.min_free_memory, gauges.memory.unwrap_or(u64::MAX));
        for (signal, space) in self.disks.iter_mut().zip([gauges.volumes, gauges.containers, gauges.logs]) {
            let (threshold, available) =
                space.map_or((0, 0), |space| (disk_threshold(options, space), space.available));
            signal.update(now.mono, threshold, available);
        }
        let running = || workers.values().filter(|worker| worker.is_alive() && worker.holds_resources());
        let mut actions = Vec::new();
        if self.memory.shortage.is_some() && now.mono >= self.next[0] {
            self.next[0] = now.mono + MEASURE_TIMEOUT;
            let evictable = running().filter(|worker| worker.is_evictable());
            actions.push(HostAction::MeasureMemory(evictable.map(|worker| worker.pod.clone()).collect()));
        }
        let images = self.images_to_remove(now, options, gauges);
        if !images.is_empty() {
            actions.push(HostAction::RemoveImages(images));
        } else if now.mono >= self.next[1] {
            let under_pressure = self.disks.iter().any(|disk| disk.shortage.is_some());
            let may_be_victim = |worker: &Worker| under_pressure && worker.is_evictable();
            let measured = running()
                .filter(|worker| may_be_victim(worker) || worker.spec().is_some_and(eviction::has_storage_limit));
            let pods: Vec<_> = measured.map(|worker| worker.pod.clone()).collect();
            if !pods.is_empty() {
                self.next[1] = now.mono + MEASURE_TIMEOUT;
                actions.push(HostAction::MeasureDisk(pods));
            }
        }
        actions
    }

    /// Picks images to remove once free space is below three times the threshold, aiming for four times. On a small
    /// disk this equals upstream's 85% and 80% usage.
    fn images_to_remove(&mut self, now: Now, options: &Options, gauges: &Gauges) -> Vec<String> {
        let times = |factor, space| disk_threshold(options, space).saturating_mul(factor);
        let Some(space) = gauges.containers.filter(|space| space.available < times(3, *space)) else {
            self.tried.clear();
            return Vec::new();
        };
        self.tried.retain(|id| gauges.images.iter().any(|image| image.id == *id));
        let mut unused: Vec<_> =
            gauges.images.iter().filter(|i| i.unused_since.is_some_and(|at| at + MIN_IMAGE_AGE <= now.wall)).collect();
        unused.order_by_key(|image| image.unused_since);
        let (mut free, mut picked) = (space.available, Vec::new());
        for image in unused {
            if free < times(4, space) && self.tried.insert(image.id.clone()) {
                free = free.saturating_add(image.size);
                picked.push(image.id.clone());
            }
        }
        picked
    }

    /// Handles measured pod usage. Returns the pods to evict, each with its message.
    pub fn on_usage(&mut self, now: Mono, usage: &PodUsage, workers: &BTreeMap<Uid, Worker>) -> Vec<(Uid, Failure)> {
        let disk_usage = match usage {
            PodUsage::Disk(disk_usage) => disk_usage,
            PodUsage::Memory(used) => {
                self.next[0] = now;
                return Vec::from_iter(self.memory.pick_victim(now, "memory", used, workers));
            }
        };
        self.next[1] = now + DISK_MEASURE_INTERVAL;
        let over = disk_usage
            .iter()
            .filter_map(|(uid, disk_usage)| Some((*uid, eviction::over_limit(workers.get(uid)?, disk_usage)?.into())));
        let over: Vec<_> = over.collect();
        if !over.is_empty() {
            return over;
        }
        // Count only the usage on disks that are under pressure.
        let [volumes, containers, logs] = self.disks.each_ref().map(|disk| disk.shortage.is_some());
        let under_pressure = [volumes, containers || logs];
        let used = disk_usage.iter().map(|(uid, disk_usage)| {
            let parts = [&disk_usage.volumes, &disk_usage.containers]
                .into_iter()
                .zip(under_pressure)
                .filter(|(_, under_pressure)| *under_pressure);
            (*uid, parts.flat_map(|(sizes, _)| sizes.values()).sum())
        });
        let used = used.into_map();
        Vec::from_iter(self.disks.iter_mut().find_map(|disk| disk.pick_victim(now, eviction::STORAGE, &used, workers)))
    }
}

impl Signal {
    fn pick_victim(
        &mut self,
        now: Mono,
        resource: &str,
        used: &BTreeMap<Uid, u64>,
        workers: &BTreeMap<Uid, Worker>,
    ) -> Option<(Uid, Failure)> {
        let victim = eviction::victim(resource, self.shortage?, used, workers)?;
        self.hold_until = now + TRANSITION_PERIOD;
        Some(victim)
    }
}

/// Returns a disk's eviction threshold in bytes. Upstream's 10% would evict all pods from a 2 TB disk with 199 GB free.
fn disk_threshold(options: &Options, space: FsStats) -> u64 {
    options.min_free_disk.unwrap_or((space.capacity / 20).min(1 << 30))
}
