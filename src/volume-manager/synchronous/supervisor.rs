//! The task that executes [`skein_volume_mirror::supervise`] for one primary helper.
//!
//! It takes no lock and never waits for the volume's file system, since that may be waiting for it.

use std::fs::File;
use std::io::{self, Error};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use skein_base::features::Feature;
use skein_io::readiness;
use skein_io::task;
use skein_object::NoteType::{self, Normal, Warning};
use skein_state::storage::disk::StorageNode;
use skein_state::storage::replicas::{self, Synchrony};
use skein_state::storage::{Claim, VolumeBinding, disk, synchronous};
use skein_state::store::{Change, Snapshot};
use skein_volume_blockdev::VolumeFile;
use skein_volume_blockdev::control::{self, Command, Report};
use skein_volume_blockdev::link::Key;
use skein_volume_mirror::supervise::{self, Record, Step, Target};
use skein_volume_mirror::{Disk as _, Phase, Status};

use crate::manager::VolumeManager;
use crate::replicator::report_resynced;
use crate::run_detached;

use super::blocks::Tracker;
use super::damage::stop_on_error;
use super::link::Offer;
use super::room::limit_room;
use super::seed::Seeding;
use super::supervised::{Request, STALL_TIMEOUT, Seen, Supervised};
use super::{comparison, helper};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Poll interval while no flush can complete, or the replica is about to go.
const URGENT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which a replica may catch up before the volume goes on without it.
const GRACE: Duration = Duration::from_secs(1);
/// Time in which the previous primary may link after a handover, and in which it may then catch up. The pods wait, since
/// going on alone would leave its replica unusable meanwhile.
const HANDOVER_LINK_GRACE: Duration = Duration::from_secs(10);
const HANDOVER_GRACE: Duration = Duration::from_secs(300);
/// Time in which a seed may catch up after the switch to it. Flushes wait, since the old replica is still on record.
const SWITCH_GRACE: Duration = Duration::from_secs(4);
/// Time from a replica's announced shutdown to its release. If this machine follows within it, the replica stays in sync.
const RELEASE_DELAY: Duration = Duration::from_secs(1);
/// The failures in a row after which a replica is reported as failing.
const MAX_LINK_FAILURES: u32 = 6;
const MIN_COMMIT_TIMEOUT: Duration = Duration::from_millis(750);
const MAX_LINK_BACKOFF: Duration = Duration::from_secs(8);
/// The requests that may wait for a supervisor.
const MAX_REQUESTS: usize = 8;
/// Time after which a volume that cannot flush is reported.
const WARNING_DELAY: Duration = Duration::from_secs(5);

/// The purpose of a call to the replica's node.
#[derive(Clone, Copy)]
enum Approach {
    Link,
    /// The present replica is in sync, so the node must first show that it can keep one.
    Probe,
    /// It shows that by receiving the data, after which the present replica can stay until the switch.
    Seed,
}

/// The result of an [`Approach`].
enum Reached {
    Linked(OwnedFd, Key),
    Probed,
    Seeded(Seeding),
}

impl VolumeManager {
    /// Connects to a volume's helper, and supervises it until it exits.
    pub(super) fn supervise(self: &Arc<Self>, binding: &VolumeBinding) -> io::Result<Supervised> {
        let [_, socket] = helper::paths(&self.config, &binding.volume);
        let ((seen_tx, seen), (requests, inbox)) = (watch::channel(Seen::default()), mpsc::channel(MAX_REQUESTS));
        let supervisor = Supervisor {
            manager: Arc::clone(self),
            binding: binding.clone(),
            socket: readiness::register(control::connect(&socket)?, Interest::READABLE)?,
            seen: seen_tx,
            commands: 0,
            report: Report::default(),
            linking: JoinSet::new(),
            background: JoinSet::new(),
            commit_timeout: MIN_COMMIT_TIMEOUT,
            link_target: None,
            is_probed: false,
            seed: None,
            link_at: Instant::now(),
            link_failures: 0,
            link_failure: None,
            waiting_since: None,
            leaving_since: None,
            warned: None,
            compared: None,
            is_replica_upgraded: false,
        };
        let task = task::spawn(supervisor.run(inbox)).abort_handle();
        let supervised = Supervised { seen, requests, task };
        self.supervisors.insert(&binding.volume, supervised.clone());
        Ok(supervised)
    }
}

struct Supervisor {
    manager: Arc<VolumeManager>,
    /// The binding when the supervisor started.
    binding: VolumeBinding,
    socket: AsyncFd<File>,
    seen: watch::Sender<Seen>,
    commands: u64,
    report: Report,
    /// The call to the next replica's node that is under way.
    linking: JoinSet<(String, io::Result<Reached>)>,
    /// The reports and checks that may be slow.
    background: JoinSet<()>,
    commit_timeout: Duration,
    /// The node that the next five fields are about.
    link_target: Option<String>,
    /// Whether it has accepted a link that was only a probe.
    is_probed: bool,
    /// The changes that its seed lacks, until the switch.
    seed: Option<Tracker>,
    link_at: Instant,
    link_failures: u32,
    /// The reason why the last link could not be opened.
    link_failure: Option<String>,
    waiting_since: Option<Instant>,
    /// The time since which the machine of the replica in sync is known to shut down.
    leaving_since: Option<Instant>,
    /// The reason of the last Event about the replica.
    warned: Option<&'static str>,
    /// The status up to which the findings of comparisons are reported.
    compared: Option<Status>,
    /// Whether the replica's helper is known to have started after all nodes were upgraded.
    is_replica_upgraded: bool,
}

impl Supervisor {
    async fn run(mut self, mut inbox: mpsc::Receiver<Request>) {
        let mut changes = self.manager.changes.subscribe();
        let ended: io::Result<()> = async {
            loop {
                self.ask(&Command::Report, None).await?;
                if self.step().await? {
                    continue;
                }
                let is_urgent = !self.report.status.can_flush() || self.leaving_since.is_some();
                tokio::select! {
                    unasked = receive(&self.socket) => drop(unasked?),
                    Some((command, passed, done)) = inbox.recv() => {
                        self.ask(&command, passed.as_ref()).await?;
                        done.send(()).ok();
                    }
                    Some(Ok((node, link))) = self.linking.join_next() => self.hand_over_link(node, link).await?,
                    _ = changes.changed() => {}
                    () = sleep(if is_urgent { URGENT_POLL_INTERVAL } else { POLL_INTERVAL }) => {}
                }
            }
        }
        .await;
        tracing::debug!(volume = self.binding.volume, ?ended, "stopped supervising a volume's helper");
    }

    /// Sends a command, and reads the report that follows from it.
    async fn ask(&mut self, command: &Command, passed: Option<&OwnedFd>) -> io::Result<()> {
        control::send(self.socket.get_ref(), command, passed.map(OwnedFd::as_fd))?;
        self.commands += 1;
        let asked = Instant::now();
        while self.report.commands < self.commands {
            match timeout(POLL_INTERVAL, receive(&self.socket)).await {
                Ok(report) => self.report = report?,
                Err(_) => {
                    self.current_binding().await?;
                    self.seen.send_modify(|seen| seen.is_stalled = asked.elapsed() >= STALL_TIMEOUT);
                }
            }
        }
        Ok(())
    }

    /// Returns the binding, if it is known. Kills the helper of a volume that has moved, which fails its waiting writes.
    async fn current_binding(&self) -> io::Result<Option<VolumeBinding>> {
        let binding = VolumeBinding::of(&self.manager.handle.snapshot(), &self.binding.volume);
        if binding.as_ref().is_some_and(|now| now.generation > self.binding.generation) {
            let file = self.manager.volume_dir(&self.binding.volume)?.data(self.binding.generation);
            run_detached(move || VolumeFile::stop_helper(&file)).await?;
            return Err(Error::other("the volume has another primary"));
        }
        Ok(binding.filter(|now| (now.generation, &now.primary) == (self.binding.generation, &self.binding.primary)))
    }

    /// Takes one step. Returns whether the next may follow at once.
    async fn step(&mut self) -> io::Result<bool> {
        let Some(binding) = self.current_binding().await? else { return Ok(false) };
        let (manager, status, peer) = (Arc::clone(&self.manager), self.report.status, self.report.peer.clone());
        let (view, recovery) = (manager.handle.snapshot(), manager.handle.trust_state().recovery);
        let claim = binding.claim.and_then(|uid| Claim::by_uid(&view, uid));
        let wanted = || replicas::wanted_synchronous(&view, claim.as_ref()?, &binding, (manager.clock)());
        // While only its agent is away, as in an upgrade, the replica is better than any other.
        let is_working = status.phase == Phase::InSync && synchronous::is_in_sync(&binding, &peer, recovery);
        let stays = (is_working && !disk::is_reachable(&view, &peer)).then(|| peer.clone());
        // The pods would wait for a replica that is about to go, or leave it half overwritten.
        let stays_up = |it: StorageNode| it.is_reachable() && !it.is_shutting_down();
        let can_seed = status.can_track() && Feature::BlockCopies.is_enabled(manager.handle.trust_state().level);
        let predecessor = synchronous::predecessor(&binding);
        // It is in sync, and can stay so while the replica that is wanted gets its seed.
        let interim = predecessor.filter(|node| can_seed && synchronous::is_in_sync(&binding, node, recovery));
        let interim = interim.filter(|node| StorageNode::of(&view, node).is_some_and(stays_up)).map(str::to_owned);
        let node = binding.to.clone().or(stays.clone()).or(interim).or_else(wanted);
        let node = node.filter(|node| StorageNode::of(&view, node).is_some_and(stays_up));
        let is_leaving = self.is_replica_leaving(&view, is_working);
        drop(view);
        // A replica that merely stays for a while needs no link, and must not cost the next one its seed.
        if node.is_some() && node != stays && node != self.link_target {
            self.link_target.clone_from(&node);
            (self.is_probed, self.link_at, self.link_failures, self.link_failure) = (false, Instant::now(), 0, None);
            // A seed may take hours.
            self.linking = JoinSet::new();
            self.seed = None;
        }
        let target = node.as_ref().map_or(Target::None, |it| if *it == peer { Target::Linked } else { Target::Other });
        let seeded = if self.seed.is_some() { target } else { Target::None };
        // A replica that is in sync is given up only for a node that has shown that it can keep one.
        let is_probing = is_working && target == Target::Other && !self.is_probed;
        let target = if is_probing { Target::Linked } else { target };
        let target = if is_leaving && target == Target::None { Target::Other } else { target };
        let record = match &binding.sync.in_sync {
            _ if binding.forced => Record::Frozen,
            None => Record::None,
            Some(_) if predecessor.is_none() && synchronous::is_in_sync(&binding, &peer, recovery) => Record::Linked,
            Some(_) => Record::Other,
        };
        if supervise::may_switch(&status, record, seeded) && self.switch(&binding).await? {
            return Ok(true);
        }
        self.waiting_since = (!status.can_flush()).then(|| self.waiting_since.unwrap_or_else(Instant::now));
        let excused = match predecessor.filter(|it| node.as_deref() == Some(*it) && !status.is_blocked) {
            Some(_) if status.phase >= Phase::Sweeping => HANDOVER_GRACE,
            Some(_) => HANDOVER_LINK_GRACE,
            None if status.is_switching() && self.link_failures == 0 => SWITCH_GRACE,
            None => Duration::ZERO,
        };
        let waited = self.waiting_since.map_or(Duration::ZERO, |since| since.elapsed().saturating_sub(excused));
        let is_overdue = waited >= GRACE || self.report.header.pair == 0;
        let is_protected = status.phase == Phase::InSync && record == Record::Linked;
        let is_settled = is_protected || status.is_alone && (node.is_none() || self.link_failures > 0);
        self.seen.send_replace(Seen { report: self.report.clone(), is_settled, is_stalled: false });

        let failing = node
            .clone()
            .filter(|_| self.link_failures >= MAX_LINK_FAILURES && (is_probing || status.phase == Phase::Unlinked));
        // After `go-alone` the record is false. Another replica would hide that this file is ahead of the one on record.
        let is_held = binding.forced || status.is_alone && record != Record::None && node != binding.sync.in_sync;
        if let Some(node) = node.filter(|_| (is_probing || supervise::should_link(&status, target)) && !is_held) {
            let approach = match is_probing {
                true if can_seed => Approach::Seed,
                true => Approach::Probe,
                false => Approach::Link,
            };
            self.start_link(&binding, node, approach);
        }
        if let Some(step) = supervise::next(&status, record, target, is_overdue) {
            let change = synchronous::record(&binding, (step == Step::Record).then_some(&peer), recovery);
            if let Some(change) = change
                && self.commit(change).await
            {
                if step == Step::Release {
                    self.ask(&Command::GoAlone, None).await?;
                    self.link_at = self.link_at.min(Instant::now() + URGENT_POLL_INTERVAL);
                } else if status.is_switching() {
                    self.ask(&Command::Confirm, None).await?;
                }
                return Ok(true);
            }
        }
        if let Some(claim) = claim {
            self.warn(&claim, waited, is_protected && !is_probing, record == Record::None, failing.as_deref());
            self.compare(&binding, &claim, is_protected).await?;
        }
        self.start_background(binding, is_protected, failing);
        Ok(false)
    }

    /// Leaves the replica for the seed. Returns false if there is no quorum, which would have to record the new one.
    async fn switch(&mut self, binding: &VolumeBinding) -> io::Result<bool> {
        let unchanged = synchronous::record(binding, binding.sync.in_sync.as_deref(), binding.sync.recovery);
        let has_quorum = match unchanged {
            Some(change) => self.commit(change).await,
            None => false,
        };
        let Some(seed) = self.seed.take_if(|_| has_quorum) else { return Ok(false) };
        self.ask(&Command::Switch(seed.id()), None).await?;
        self.link_at = Instant::now();
        self.link_failures = 0;
        Ok(true)
    }

    /// Returns whether to release the replica because its machine shuts down and this one does not. Afterwards the quorum
    /// might lack that node's vote, and no write could be completed.
    fn is_replica_leaving(&mut self, view: &Snapshot, is_working: bool) -> bool {
        let replica = StorageNode::of(view, &self.report.peer).filter(|_| is_working);
        self.leaving_since = match replica {
            Some(it) if it.is_shutting_down() => self.leaving_since.or(Some(Instant::now())),
            // Its status no longer tells.
            Some(it) if !it.is_reachable() => self.leaving_since,
            _ => None,
        };
        let is_overdue = self.leaving_since.is_some_and(|since| since.elapsed() >= RELEASE_DELAY);
        is_overdue && !StorageNode::of(view, &self.binding.primary).is_some_and(|it| it.is_shutting_down())
    }

    /// Returns whether a change is known to be committed. A request that a broken connection has swallowed is given up
    /// soon, and a slow quorum gets more time with each attempt.
    async fn commit(&mut self, change: Change) -> bool {
        let committed = timeout(self.commit_timeout, self.manager.commit(change)).await;
        self.commit_timeout = match committed {
            Ok(Ok(true)) => MIN_COMMIT_TIMEOUT,
            Ok(_) => self.commit_timeout,
            Err(_) => STALL_TIMEOUT.min(self.commit_timeout * 2),
        };
        matches!(committed, Ok(Ok(true)))
    }

    fn start_link(&mut self, binding: &VolumeBinding, node: String, approach: Approach) {
        if !self.linking.is_empty() || self.seed.is_some() || Instant::now() < self.link_at {
            return;
        }
        let header = &self.report.header;
        let suspect_bytes = self.report.status.suspect_regions.map(|count| count * VolumeFile::REGION_BYTES);
        let offer = Offer { pair: header.pair, epoch: header.epoch, is_alone: Some(header.is_alone), suspect_bytes };
        let (manager, binding) = (Arc::clone(&self.manager), binding.clone());
        self.linking.spawn(async move {
            let link = || manager.open_link(&binding, &node, offer);
            let reached = match approach {
                Approach::Link => link().await.map(|(socket, key)| Reached::Linked(socket, key)),
                Approach::Probe => link().await.map(|_| Reached::Probed),
                Approach::Seed => manager.seed(&binding, &node).await.map(Reached::Seeded),
            };
            (node, reached)
        });
    }

    async fn hand_over_link(&mut self, node: String, link: io::Result<Reached>) -> io::Result<()> {
        // A link that opens and then fails counts too. The count ends when the replica is in sync.
        let backoff = MAX_LINK_BACKOFF.min(URGENT_POLL_INTERVAL * (1 << self.link_failures.min(10)));
        self.link_at = Instant::now() + backoff;
        match link {
            Ok(Reached::Probed) => {
                self.is_probed = true;
                Ok(())
            }
            Ok(Reached::Seeded(Seeding::Done(tracker))) => {
                self.seed = Some(tracker);
                Ok(())
            }
            Ok(Reached::Seeded(Seeding::NoRoomBeside)) => {
                let message = format!(
                    "Node {node} has no room for a new replica beside its old one, so that is overwritten. No replica is \
                     in sync meanwhile"
                );
                self.emit(Warning, "CopyNotSeeded", message);
                self.is_probed = true;
                Ok(())
            }
            Ok(Reached::Linked(socket, key)) => {
                self.link_failure = None;
                self.is_replica_upgraded = self.do_replicas_save_blocks();
                self.link_failures = if self.report.peer == node { self.link_failures + 1 } else { 0 };
                self.ask(&Command::Link(node, key), Some(&socket)).await
            }
            Err(error) => {
                self.link_failures += 1;
                self.link_failure = Some(format!("failed to link it: {error}"));
                Ok(())
            }
        }
    }

    /// Reports each change between having a replica, going on without one, and waiting.
    fn warn(&mut self, claim: &Claim, waited: Duration, is_protected: bool, is_released: bool, failing: Option<&str>) {
        let (Report { peer, failure, status, .. }, key) = (&self.report, &claim.entry.key);
        let (kind, reason, message) = if is_protected {
            self.link_failures = 0;
            let sent = status.resent_bytes >> 10;
            (
                Normal,
                "CopyInSync",
                format!("The replica on node {peer} has all synced writes, after {sent} KiB were sent again"),
            )
        } else if waited >= WARNING_DELAY {
            let message = format!(
                "Writes wait, since the replica is not in sync and no quorum has recorded that. To go on without it, run \
                 this on node {}: agent volume go-alone -n {} {}",
                self.binding.primary, key.namespace, key.name
            );
            (Warning, "WritesWaiting", message)
        } else if let Some(node) = failing {
            (Warning, "CopyFailed", format!("Node {node} cannot keep the synchronous replica: {}", self.link_problem()))
        } else if status.is_alone && is_released && !failure.is_empty() && self.report.header.epoch > 0 {
            (Warning, "CopyStale", format!("The volume goes on without its replica on node {peer}: {failure}"))
        } else {
            return;
        };
        if self.warned.replace(reason) != Some(reason) {
            self.emit(kind, reason, message);
        }
    }

    fn link_problem(&self) -> String {
        self.link_failure.clone().unwrap_or_else(|| format!("its link fails: {}", self.report.failure))
    }

    /// Starts a full comparison when one is due, and reports what the last has found.
    async fn compare(&mut self, binding: &VolumeBinding, claim: &Claim, is_protected: bool) -> io::Result<()> {
        let Report { status, header, peer, .. } = self.report.clone();
        if status.is_comparing {
            self.compared.get_or_insert(status);
            return Ok(());
        }
        let before = self.compared.replace(status).unwrap_or(status);
        for (reason, message) in comparison::events(&before, &status, &self.binding.primary, &peer) {
            self.emit(Warning, reason, message);
        }
        let (now, interval) = (
            (self.manager.clock)().0 / 1_000_000,
            synchronous::compare_interval(&self.manager.handle.snapshot(), claim),
        );
        if !is_protected || now.abs_diff(header.compared_at) < interval.as_secs() {
            return Ok(());
        }
        // Helpers outlive an upgrade. One of level 10 overwrites what it finds, or cannot save it.
        let has_old_helper = status.findings.is_none_or(|found| found.unrepaired_bytes > 0);
        if self.is_replica_upgraded || !has_old_helper {
            self.ask(&Command::Compare(now), None).await?;
        } else if self.do_replicas_save_blocks() {
            self.start_link(binding, peer, Approach::Link);
        }
        Ok(())
    }

    fn do_replicas_save_blocks(&self) -> bool {
        Feature::SavedBlocks.is_enabled(self.manager.handle.trust_state().level)
    }

    /// Writes the claim's conditions, watches the file system for errors, and keeps it within the room of its disk.
    fn start_background(&mut self, binding: VolumeBinding, is_protected: bool, failing: Option<String>) {
        while self.background.try_join_next().is_some() {}
        if !self.background.is_empty() {
            return;
        }
        let (manager, Report { peer, status, .. }) = (Arc::clone(&self.manager), self.report.clone());
        let state_of = move |node: &str, in_sync: Option<&str>| match status.phase {
            _ if is_protected && node == peer => Some(Synchrony::InSync),
            Phase::Sweeping | Phase::Settling if status.is_alone && node == peer => Some(Synchrony::CatchingUp),
            Phase::InSync if node == peer => None,
            _ => (in_sync != Some(node) || status.is_alone).then_some(Synchrony::Stale),
        };
        let linked = Some(self.report.peer.clone()).filter(|_| status.phase >= Phase::Sweeping);
        let why = self.link_problem();
        self.background.spawn(async move {
            if let Ok(dir) = manager.volume_dir(&binding.volume) {
                stop_on_error(&dir, binding.generation).await;
                task::blocking(move || limit_room(&dir, binding.generation)).await.ok();
            }
            let plan = |view: &Snapshot| {
                let claim = Claim::by_uid(view, binding.claim?)?;
                // A move then goes elsewhere, and an asynchronous replica there is not taken to be current.
                if let Some(node) = &failing {
                    return replicas::behind(&claim, node, replicas::LINK_FAILED, &why, (manager.clock)());
                }
                // One that has failed keeps its reason until it is linked, so that it is not chosen again.
                let known = replicas::known(&claim).into_iter().filter(|it| it.is_synchronous && !it.is_failing);
                // The new replica first, so that one is reported as in sync throughout a switch.
                let nodes = linked.clone().into_iter().chain(known.map(|it| it.node));
                nodes.filter(|node| *node != binding.primary).find_map(|node| {
                    let state = state_of(&node, binding.sync.in_sync.as_deref())?;
                    replicas::synchronous(&claim, &node, state, (manager.clock)())
                })
            };
            manager.write(plan).await.ok();
            if let Some(node) = linked.filter(|_| is_protected) {
                report_resynced(&manager, &binding, &node).await.ok();
            }
        });
    }

    fn emit(&self, kind: NoteType, reason: &'static str, message: String) {
        if let Some(claim) = self.binding.claim.and_then(|uid| Claim::by_uid(&self.manager.handle.snapshot(), uid)) {
            self.manager.emit_event(&claim.entry, kind, reason, message);
        }
    }
}

async fn receive(socket: &AsyncFd<File>) -> io::Result<Report> {
    socket.async_io(Interest::READABLE, |socket| control::receive(socket)).await.map(|(report, _)| report)
}
