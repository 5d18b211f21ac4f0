//! Runs the real controllers, volume actions and kubelet check in random orders. Leaving out the surrounding nodes
//! allows many more schedules.
//!
//! This is harsher than a cluster: every node acts as leader, each sees volume bindings and other objects with
//! independent delays, a volume manager's writes arrive late, and users place pods anywhere and force-delete them. It
//! is milder in that objects have a single history.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::sample;
use crate::seeds::{number, planted_bugs_are_caught};
use crate::volumes::fake_volumes::{DiskState, FakeVolumes};
use crate::volumes::memo::{BINDING, CLAIM, Memo, POD, TextId, ViewKey, Write, WriteCondition};

const STEPS: usize = 150;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    BindingsMerge,
    NoWaitForContainers,
}

/// One version of an object.
#[derive(Clone, Copy, PartialEq)]
struct Version {
    text: TextId,
    revision: u32,
    /// The revision at which it was created, which stands in for its uid.
    created_at: u32,
}

type View = [Option<Version>; 8];

fn view_key(view: &View) -> ViewKey {
    view.map(|version| version.map(|version| version.text))
}

struct Run<'a> {
    memo: &'a mut Memo,
    bug: Option<Bug>,
    revision: u32,
    truth: View,
    views: [View; 3],
    /// Each volume manager's pending write, with the version of the object that it saw.
    pending: [Option<(Write, Option<Version>)>; 3],
    /// The pod running on each node, and its volume generation.
    running: [Option<(u32, u32)>; 3],
    /// The latest generation that started with a promotion.
    promoted: u32,
    volumes: FakeVolumes,
}

impl<'a> Run<'a> {
    fn new(memo: &'a mut Memo, bug: Option<Bug>) -> Self {
        let truth = memo.first.map(|text| text.map(|text| Version { text, revision: 0, created_at: 0 }));
        let (views, pending, running, volumes) = Default::default();
        Self { memo, bug, revision: 0, truth, views, pending, running, promoted: 0, volumes }
    }

    fn apply(&mut self, Write { index, text, condition }: Write, seen: Option<Version>) {
        let (old, merges) = (self.truth[index], index == BINDING && self.bug == Some(Bug::BindingsMerge));
        let counts = match condition {
            WriteCondition::Absent => old.is_none() || merges,
            WriteCondition::Unchanged => old.is_some() && (old == seen || merges),
            WriteCondition::Same => old.zip(seen).is_some_and(|(old, seen)| old.created_at == seen.created_at),
            WriteCondition::Nothing => old.is_some(),
        };
        if counts {
            self.put(index, text);
        }
    }

    fn put(&mut self, index: usize, text: Option<TextId>) {
        self.revision += 1;
        let (revision, created_at) = (self.revision, self.truth[index].map_or(self.revision, |old| old.created_at));
        self.truth[index] = text.map(|text| Version { text, revision, created_at });
        let binding = text.filter(|_| index == BINDING).map(|text| self.memo.binding(text));
        if let Some(binding) = binding.filter(|binding| binding.handed_over_by.is_none()) {
            self.promoted = binding.generation;
        }
    }

    fn lead(&mut self, host: usize) {
        for write in self.memo.plan(view_key(&self.views[host])) {
            self.apply(write, self.views[host][write.index]);
        }
    }

    fn run_pod(&mut self, host: usize, is_quick: bool) {
        let pod = self.views[host][POD].map(|pod| pod.created_at);
        if let Some((own, _)) = self.running[host] {
            self.volumes.write(host);
            self.running[host].take_if(|_| is_quick && pod != Some(own));
        } else {
            let generation = self.memo.start(view_key(&self.views[host]), host);
            self.running[host] =
                pod.zip(generation.filter(|generation| self.volumes.held(host).generations.contains(generation)));
        }
    }

    fn run_volume_action(&mut self, host: usize, other: usize) -> Result<(), String> {
        let Self { memo, views, volumes, .. } = self;
        let hasty = views[host][BINDING].filter(|_| self.bug == Some(Bug::NoWaitForContainers));
        let hasty = hasty.map(|binding| memo.binding(binding.text).generation);
        let runs = self.running[host].is_some_and(|(_, generation)| hasty != Some(generation));
        let task = memo.task(view_key(&views[host]), host, &volumes.held(host), volumes.fault(host));
        let pending = volumes.execute(task, host, Some(other), runs, |to, held, generation| {
            memo.accepts(view_key(&views[to]), held, host, generation)
        })?;
        self.pending[host] = pending.map(|write| (write, views[host][write.index]));
        Ok(())
    }

    fn user(&mut self, host: usize, gives_up: bool) {
        if gives_up {
            (0..3).for_each(|node| self.put(node, Some(self.memo.nodes[node][usize::from(node == host)])));
            let claim = self.truth[CLAIM].map(|claim| self.memo.with_promotion(claim.text));
            return self.put(CLAIM, claim);
        }
        self.put(POD, None);
        self.put(POD, Some(self.memo.pods[host]));
    }
}

fn run(memo: &mut Memo, seed: u64, bug: Option<Bug>) -> Result<FakeVolumes, String> {
    run_on_disks(memo, seed, bug, false)
}

/// Runs one schedule. With `disks_fail`, all nodes stay reachable, but disks fill up, fail and recover, and users
/// request a promotion when one has failed.
fn run_on_disks(memo: &mut Memo, seed: u64, bug: Option<Bug>, disks_fail: bool) -> Result<FakeVolumes, String> {
    let (mut run, mut random) = (Run::new(memo, bug), StdRng::seed_from_u64(seed));
    for step in 0..STEPS {
        let host = random.random_range(0..3);
        if step < 12 || random.random_bool(0.06) {
            run.user(host, !disks_fail && step > 50 && seed % 2 == 1 && random.random_bool(0.5));
        }
        if disks_fail && step > 40 && random.random_bool(0.1) {
            run.volumes.disks = Default::default();
            run.volumes.disks[host] =
                [DiskState::Healthy, DiskState::Full, DiskState::Failed][random.random_range(0..3)];
        }
        if run.volumes.disks[host] == DiskState::Failed && random.random_bool(0.5) {
            let claim = run.truth[CLAIM].map(|claim| run.memo.with_promotion(claim.text));
            run.put(CLAIM, claim);
        }
        for range in [0..BINDING, BINDING..BINDING + 1].into_iter().filter(|_| random.random_bool(0.7)) {
            run.views[host][range.clone()].copy_from_slice(&run.truth[range]);
        }
        if random.random_bool(0.4) {
            run.lead(host);
        }
        run.run_pod(host, random.random_bool(0.3));
        if run.pending[host].is_none() {
            run.run_volume_action(host, (host + random.random_range(1..3)) % 3)?;
        }
        if let Some((write, seen)) = run.pending[host].take_if(|_| random.random_bool(0.7)) {
            run.apply(write, seen);
        }
        // A superseded pod writes to a directory that is no longer the volume, so it does not count.
        if run.running.iter().flatten().filter(|(_, generation)| *generation >= run.promoted).count() > 1 {
            return Err(format!("two writers at step {step}"));
        }
    }
    Ok(run.volumes)
}

fn check_schedules(memo: &mut Memo, seeds: u64) {
    let runs =
        sample::seeds(seeds).map(|seed| run(memo, seed, None).unwrap_or_else(|broken| panic!("seed {seed}: {broken}")));
    let (moves, promotions) =
        runs.fold((0, 0), |(moves, set_aside), volumes| (moves + volumes.move_count(), set_aside + volumes.set_aside));
    println!("{seeds} schedules: {moves} moves, {promotions} directories set aside; {:?} cached results", memo.count());
    assert!(moves as u64 > seeds && promotions as u64 > seeds / 10);
}

fn check_narrow_views_are_equivalent(narrow: &mut Memo, seeds: u64) {
    let mut wide = Memo::new(false);
    for seed in sample::seeds(seeds) {
        assert_eq!(run(narrow, seed, None), run(&mut wide, seed, None), "seed {seed}");
    }
}

#[test]
fn a_volume_never_has_two_writers() {
    let mut memo = Memo::new(true);
    check_schedules(&mut memo, number("SKEIN_SEEDS").unwrap_or(100));
    check_narrow_views_are_equivalent(&mut memo, 20);
    let planted = [(Bug::BindingsMerge, "two primaries", 0), (Bug::NoWaitForContainers, "writes of generation", 0)];
    planted_bugs_are_caught(&planted, |seed, bug| run(&mut memo, seed, Some(bug)).map(drop));
}

fn check_schedules_with_disk_faults(memo: &mut Memo, seeds: u64) {
    let mut counts = [0; 3];
    for seed in sample::seeds(seeds) {
        let volumes = run_on_disks(memo, seed, None, true).unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
        let more = [volumes.move_count(), volumes.refused, volumes.set_aside];
        counts = std::array::from_fn(|index| counts[index] + more[index] as u64);
    }
    assert!(counts.iter().all(|count| *count > seeds / 20), "moves, refused syncs, promotions: {counts:?}");
}

#[test]
fn volume_has_one_writer_and_moves_intact_under_disk_faults() {
    check_schedules_with_disk_faults(&mut Memo::new(true), number("SKEIN_SEEDS").unwrap_or(60));
}

#[test]
#[ignore = "long: a hundred thousand schedules"]
fn long_a_volume_never_has_two_writers() {
    let mut memo = Memo::new(true);
    check_schedules(&mut memo, sample::size(100_000));
    check_schedules_with_disk_faults(&mut memo, sample::size(10_000));
    check_narrow_views_are_equivalent(&mut memo, sample::size(1_000));
}
