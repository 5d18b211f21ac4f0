//! A machine that runs out of memory or disk: it says so, removes images, and at last ends pods.
//!
//! ```text
//! gauges -> disk gets scarce: unused images go, the longest unused first
//!        -> below the least:  MemoryPressure, DiskPressure -> pods are weighed -> one is evicted (eviction.rs) -> next gauges
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::time::{Mono, Now};

use super::Options;
use super::eviction::{self, Lack};
use super::gauges::{Chore, Gauges, Space, Weights};
use super::pod::Worker;

/// How long a node that has evicted a pod keeps others away, lest its substitute come right back: upstream's transition period.
const WARY: Duration = Duration::from_secs(300);
/// How often files are weighed at most.
const WEIGH: Duration = Duration::from_secs(30);
/// After this time pods are weighed again although there was no answer.
const LOST: Duration = Duration::from_secs(300);
/// An image that was wanted so recently may be about to be started.
const YOUNG: Duration = Duration::from_secs(120);

/// What the machine lacks.
#[derive(Debug, Default)]
pub(super) struct Pressure {
    memory: Signal,
    /// Of the disk with volumes, and of that with containers.
    disks: [Signal; 2],
    /// When memory may be weighed next, and files.
    next: [Mono; 2],
    /// Images that were to be removed since the disk got scarce: one that stays must not hold up all else.
    tried: BTreeSet<String>,
}

/// One thing that may run out.
#[derive(Debug, Default)]
struct Signal {
    lack: Option<Lack>,
    /// Whether the node says so: until there is a tenth more than the least, so that it does not flap.
    shown: bool,
    /// And until then in any case.
    wary: Mono,
}

impl Signal {
    fn read(&mut self, now: Mono, least: u64, available: u64) {
        self.lack = (available < least).then_some(Lack { least, available });
        self.shown = self.lack.is_some() || now < self.wary || self.shown && available < least + least / 10;
    }
}

impl Pressure {
    /// Tells whether the node is to say that it lacks memory, and disk.
    pub fn shown(&self) -> (bool, bool) {
        (self.memory.shown, self.disks.iter().any(|disk| disk.shown))
    }

    /// Takes in what the machine has left, and returns what is to be done about it.
    pub fn gauged(
        &mut self,
        now: Now,
        options: &Options,
        gauges: &Gauges,
        workers: &BTreeMap<Uid, Worker>,
    ) -> Vec<Chore> {
        self.memory.read(now.mono, options.least_memory, gauges.memory.unwrap_or(u64::MAX));
        for (signal, space) in self.disks.iter_mut().zip([gauges.volumes, gauges.containers]) {
            let (least, available) = space.map_or((0, 0), |space| (least_of(options, space), space.available));
            signal.read(now.mono, least, available);
        }
        let running = || workers.values().filter(|worker| worker.is_alive() && worker.takes_room());
        let mut chores = Vec::new();
        if self.memory.lack.is_some() && now.mono >= self.next[0] {
            self.next[0] = now.mono + LOST;
            chores.push(Chore::WeighMemory(running().map(|worker| worker.pod.clone()).collect()));
        }
        let images = self.needless_images(now, options, gauges);
        if !images.is_empty() {
            chores.push(Chore::RemoveImages(images));
        } else if now.mono >= self.next[1] {
            let short = self.disks.iter().any(|disk| disk.lack.is_some());
            let weighed = running().filter(|worker| short || worker.spec().is_some_and(eviction::limits_files));
            let pods: Vec<_> = weighed.map(|worker| worker.pod.clone()).collect();
            if !pods.is_empty() {
                self.next[1] = now.mono + LOST;
                chores.push(Chore::WeighFiles(pods));
            }
        }
        chores
    }

    /// Picks images once less than three times the least is free, to have four times: on a small disk, upstream's 85 and 80 %.
    fn needless_images(&mut self, now: Now, options: &Options, gauges: &Gauges) -> Vec<String> {
        let times = |factor, space| least_of(options, space).saturating_mul(factor);
        let Some(space) = gauges.containers.filter(|space| space.available < times(3, *space)) else {
            self.tried.clear();
            return Vec::new();
        };
        self.tried.retain(|id| gauges.images.iter().any(|image| image.id == *id));
        let mut unused: Vec<_> =
            gauges.images.iter().filter(|i| i.unused_since.is_some_and(|at| at + YOUNG <= now.wall)).collect();
        unused.sort_by_key(|image| image.unused_since);
        let (mut free, mut picked) = (space.available, Vec::new());
        for image in unused {
            if free < times(4, space) && self.tried.insert(image.id.clone()) {
                free = free.saturating_add(image.size);
                picked.push(image.id.clone());
            }
        }
        picked
    }

    /// Takes in what pods take. Returns who has to go, and why.
    pub fn weighed(&mut self, now: Mono, weights: &Weights, workers: &BTreeMap<Uid, Worker>) -> Vec<(Uid, String)> {
        let files = match weights {
            Weights::Files(files) => files,
            Weights::Memory(used) => {
                self.next[0] = now;
                return Vec::from_iter(self.memory.relieve(now, "memory", used, workers));
            }
        };
        self.next[1] = now + WEIGH;
        let over =
            files.iter().filter_map(|(uid, files)| Some((*uid, eviction::over_limit(workers.get(uid)?, files)?)));
        let over: Vec<_> = over.collect();
        if !over.is_empty() {
            return over;
        }
        // Only what is on a disk that is short helps.
        let short = self.disks.each_ref().map(|disk| disk.lack.is_some());
        let used = files.iter().map(|(uid, files)| {
            let parts = [&files.volumes, &files.containers].into_iter().zip(short).filter(|(_, short)| *short);
            (*uid, parts.flat_map(|(sizes, _)| sizes.values()).sum())
        });
        let used = used.collect();
        Vec::from_iter(self.disks.iter_mut().find_map(|disk| disk.relieve(now, eviction::STORAGE, &used, workers)))
    }
}

impl Signal {
    fn relieve(
        &mut self,
        now: Mono,
        resource: &str,
        used: &BTreeMap<Uid, u64>,
        workers: &BTreeMap<Uid, Worker>,
    ) -> Option<(Uid, String)> {
        let victim = eviction::victim(resource, self.lack?, used, workers)?;
        self.wary = now + WARY;
        Some(victim)
    }
}

/// Returns how much of a disk is to stay free. Upstream's tenth would end all pods on a disk of 2 TB that has 199 GB left.
fn least_of(options: &Options, space: Space) -> u64 {
    options.least_disk.unwrap_or((space.capacity / 20).min(1 << 30))
}
