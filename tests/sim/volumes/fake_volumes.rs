//! Three in-memory disks on which the actions for one volume are executed.

use std::collections::BTreeMap;

use skein_base::time::Wall;
use skein_object::kinds;
use skein_state::storage::actions::{self, LocalReplica, LocalState, VolumeAction};
use skein_state::storage::damage::{self, Cause};
use skein_state::storage::{Claim, Volume, VolumeBinding, replicas};
use skein_state::store::{Change, Snapshot};
use skein_update_policy::checkpoint;
use skein_update_policy::checkpoint::primary::{self, Answer, CheckpointAction, CheckpointKey, Host, Stage};

pub const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The contents of a directory. Each write has a number and goes to one directory, so the last write identifies its
/// whole history.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Content {
    writes: usize,
    last: usize,
    /// One bit for each version of the application that has written.
    versions: u64,
}

fn versions<'a>(contents: impl Iterator<Item = &'a Content>) -> Vec<u8> {
    let bits = contents.fold(0, |bits, content| bits | content.versions);
    (0..64).filter(|version| bits >> version & 1 == 1).collect()
}

/// The state of a disk for volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum DiskState {
    #[default]
    Healthy,
    /// Readable, but rejects writes and syncs.
    Full,
    /// Rejects all operations.
    Failed,
    /// The volume's own file system has an error.
    Corrupt,
}

/// A volume action, with every change that a volume manager may request for it.
#[derive(Clone, Copy)]
pub enum Task<C> {
    Idle,
    Provision(Option<C>),
    Maintain { generation: u32, dropped: Option<C>, synced: [Option<C>; 3], behind: [Option<C>; 3] },
    HandOver { generation: u32, to: usize, handed_over: C, behind: Option<C> },
    Request(C),
    Promote(u32),
    Demote(u32),
    SetAside(u32),
    Lose,
}

impl<C> Task<C> {
    /// Computes a host's next action. `keep` converts each change to the caller's representation. `fault` is the fault
    /// that the host detects on the volume, and `now` the time of detection.
    pub fn of(
        view: &Snapshot,
        host: usize,
        held: &LocalState,
        (fault, now): (Option<Cause>, Wall),
        mut keep: impl FnMut(Change) -> C,
    ) -> Self {
        let (Some(claim), me) = (claim(view), NODES[host]) else { return Self::Idle };
        let action = actions::next(view, me, &format!("pvc-{}", claim.entry.uid), held);
        if matches!(action, Some(VolumeAction::Maintain(..) | VolumeAction::HandOver(..))) {
            match damage::report(&claim, me, fault.map(|cause| (cause, "it fails")), now) {
                Some(change) => return Self::Request(keep(change)),
                None if matches!(fault, Some(Cause::Volume | Cause::FileSystem)) => return Self::Idle,
                None => {}
            }
        }
        let behind = |node: &str| replicas::behind(&claim, node, replicas::BEHIND, "its disk takes nothing", Wall(0));
        match action {
            None => Self::Idle,
            Some(VolumeAction::Provision(binding, claim)) => {
                Self::Provision(claim.class(view).map(|class| keep(Volume::provisioned(&binding, &claim, &class))))
            }
            Some(VolumeAction::Maintain(binding, _)) => Self::Maintain {
                generation: binding.generation,
                dropped: replicas::dropped(&claim, me).map(&mut keep),
                synced: NODES
                    .map(|node| (node != me).then(|| replicas::synced(&claim, node, Wall(0), ""))?.map(&mut keep)),
                behind: NODES.map(|node| (node != me).then(|| behind(node))?.map(&mut keep)),
            },
            Some(VolumeAction::HandOver(binding, to)) => {
                let (handed_over, to) =
                    (keep(binding.hand_over(&to)), NODES.iter().position(|node| *node == to).expect("it is a node"));
                Self::HandOver { generation: binding.generation, to, handed_over, behind: behind(NODES[to]).map(keep) }
            }
            Some(VolumeAction::TakeOver(binding)) => Self::Request(keep(binding.take_over(me))),
            Some(VolumeAction::Decline) => {
                replicas::missing(&claim, me, Wall(0)).map(keep).map_or(Self::Idle, Self::Request)
            }
            Some(VolumeAction::Promote(generation)) => Self::Promote(generation),
            Some(VolumeAction::Demote(generation)) => Self::Demote(generation),
            Some(VolumeAction::SetAside(generation)) => Self::SetAside(generation),
            Some(VolumeAction::ReportMissing(_) | VolumeAction::Erase(..) | VolumeAction::Discard) => Self::Lose,
        }
    }
}

fn claim(view: &Snapshot) -> Option<Claim> {
    Claim::by_uid(view, view.list(&kinds::PERSISTENT_VOLUME_CLAIM, None).next()?.uid)
}

/// Returns whether a host accepts a sync from the host `from` at the given generation.
pub fn accepts(view: &Snapshot, held: &LocalState, from: usize, generation: u32) -> bool {
    let claim = view.list(&kinds::PERSISTENT_VOLUME_CLAIM, None).next();
    claim.is_some_and(|claim| {
        actions::accepts(view, &format!("pvc-{}", claim.uid), held, NODES[from], generation).is_ok()
    })
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct FakeVolumes {
    volumes: [BTreeMap<u32, Content>; 3],
    replicas: [Option<Content>; 3],
    checkpoints: [BTreeMap<CheckpointKey, (Stage, Content)>; 3],
    /// The contents that restores have replaced.
    kept: Vec<Content>,
    /// The receiver of the last sync.
    synced_to: Option<usize>,
    writes: usize,
    /// The initial contents of each generation, and the final contents of those that were handed over.
    begun: BTreeMap<u32, Content>,
    ended: BTreeMap<u32, Content>,
    pub set_aside: usize,
    pub disks: [DiskState; 3],
    /// Number of syncs that a disk has rejected.
    pub refused: usize,
}

impl FakeVolumes {
    pub fn write(&mut self, host: usize) {
        self.write_as(host, 0);
    }

    /// Writes as the given version of the application, which is below 64.
    pub fn write_as(&mut self, host: usize, version: u8) {
        if self.disks[host] != DiskState::Healthy {
            return;
        }
        self.writes += 1;
        let content = self.volumes[host].values_mut().next().expect("the writer has the volume");
        *content = Content { writes: content.writes + 1, last: self.writes, versions: content.versions | 1 << version };
    }

    /// Lists the versions whose writes are in a host's volume.
    pub fn versions(&self, host: usize) -> Vec<u8> {
        versions(self.volumes[host].values())
    }

    /// Lists the versions whose writes are in the data that restores have set aside.
    pub fn kept_versions(&self) -> Vec<u8> {
        versions(self.kept.iter())
    }

    pub fn has_all(&self, host: usize) -> bool {
        self.volumes[host].values().any(|content| content.writes == self.writes)
    }

    /// Returns the fault that a host detects on its disk.
    pub fn fault(&self, host: usize) -> Option<Cause> {
        match self.disks[host] {
            DiskState::Failed => Some(Cause::Volume),
            DiskState::Corrupt => Some(Cause::FileSystem),
            DiskState::Healthy | DiskState::Full => None,
        }
    }

    pub fn move_count(&self) -> usize {
        self.ended.len()
    }

    pub fn held(&self, host: usize) -> LocalState {
        let replica =
            self.replicas[host].as_ref().map(|_| LocalReplica { is_complete: true, ..LocalReplica::default() });
        LocalState { generations: self.volumes[host].keys().copied().collect(), replica, ..LocalState::default() }
    }

    /// Executes a host's next action, with `other` as the reachable peer. Returns the change that it requests.
    pub fn step(
        &mut self,
        views: &[Snapshot; 3],
        host: usize,
        other: Option<usize>,
        runs: bool,
    ) -> Result<Option<Change>, String> {
        self.step_with_fault(views, host, other, runs, (None, Wall(0)))
    }

    /// Like [`Self::step`], on a host that detects a volume fault at the given time.
    pub fn step_with_fault(
        &mut self,
        views: &[Snapshot; 3],
        host: usize,
        other: Option<usize>,
        runs: bool,
        fault: (Option<Cause>, Wall),
    ) -> Result<Option<Change>, String> {
        let view = &views[host];
        let binding = claim(view).and_then(|claim| VolumeBinding::of_claim(view, claim.entry.uid));
        if let Some(binding) = binding.as_ref().filter(|_| self.disks[host] != DiskState::Failed) {
            let action = actions::next(view, NODES[host], &binding.volume, &self.held(host));
            let is_primary = matches!(action, Some(VolumeAction::Maintain(..) | VolumeAction::HandOver(..)));
            let local = self.checkpoints[host].iter().map(|(key, (stage, _))| (*key, *stage)).collect();
            // These disks model a cluster that is being upgraded. Those of `rollbacks` send their checkpoints.
            let me = Host { name: NODES[host], is_primary, can_send: false, linkable: &[] };
            if let Some((key, action)) = primary::next(view, binding, me, &local, fault.1) {
                let answer = self.checkpoint(host, key, action, runs || primary::user(view, binding).is_some());
                return Ok(answer.and_then(|answer| primary::answer(binding, key, &answer, fault.1)));
            }
        }
        let task = Task::of(&views[host], host, &self.held(host), fault, |change| change);
        let change =
            self.execute(task, host, other, runs, |to, held, generation| accepts(&views[to], held, host, generation))?;
        Ok(self.synced_to.take().and_then(|to| checkpoint::replicas::synced(&binding?, NODES[to])).or(change))
    }

    /// Executes a checkpoint action. As on a real disk, a crash can fall between a change and its answer.
    fn checkpoint(
        &mut self,
        host: usize,
        key: CheckpointKey,
        action: CheckpointAction,
        is_used: bool,
    ) -> Option<Answer> {
        let (checkpoints, volumes) = (&mut self.checkpoints[host], &mut self.volumes[host]);
        match action {
            CheckpointAction::Take | CheckpointAction::Restore if is_used => {}
            CheckpointAction::Prepare | CheckpointAction::Take if self.disks[host] == DiskState::Full => {
                return Some(Answer::Failed("no room".into()));
            }
            CheckpointAction::Prepare => {
                checkpoints.insert(key, (Stage::Draft, Content::default()));
                return Some(Answer::Prepared);
            }
            CheckpointAction::Take => drop(checkpoints.insert(key, (Stage::Taken, volumes[&key.generation]))),
            CheckpointAction::Restore => {
                checkpoints.get_mut(&key).expect("it was taken").0 = Stage::Restoring;
                self.kept.extend(volumes.remove(&key.generation));
            }
            CheckpointAction::FinishRestore => {
                let (_, content) =
                    checkpoints.insert(key, (Stage::Restored, Content::default())).expect("it was taken");
                volumes.insert(key.generation, content);
            }
            CheckpointAction::ReportRestored => {
                return Some(Answer::Restored(format!("kept-update-{} on node {}", key.serial, NODES[host])));
            }
            CheckpointAction::Report(answer) => return Some(answer),
            CheckpointAction::Adopt | CheckpointAction::Demote => unreachable!("no other node holds a checkpoint"),
            CheckpointAction::SetAside | CheckpointAction::Delete => drop(checkpoints.remove(&key)),
        }
        None
    }

    /// Executes `task`, with the decisions supplied by the caller.
    pub fn execute<C>(
        &mut self,
        task: Task<C>,
        host: usize,
        other: Option<usize>,
        runs: bool,
        mut accepts: impl FnMut(usize, &LocalState, u32) -> bool,
    ) -> Result<Option<C>, String> {
        let mut sync = |this: &mut Self, to: usize, generation: u32| {
            let is_taken = accepts(to, &this.held(to), generation);
            if is_taken {
                this.replicas[to] = Some(this.volumes[host][&generation]);
                this.synced_to = Some(to);
            }
            is_taken
        };
        let disks = self.disks;
        let refuses = |to: &usize| disks[*to] != DiskState::Healthy;
        match task {
            Task::Maintain { mut behind, dropped: None, .. } if other.as_ref().is_some_and(refuses) => {
                self.refused += 1;
                return Ok(other.and_then(|other| behind[other].take()));
            }
            Task::HandOver { to, behind, .. } if !runs && refuses(&to) => {
                self.refused += 1;
                return Ok(behind);
            }
            Task::Provision(_) | Task::Promote(_) | Task::Demote(_) | Task::SetAside(_)
                if disks[host] == DiskState::Failed =>
            {
                return Ok(None);
            }
            Task::Provision(provisioned) => {
                if self.volumes[host].is_empty() {
                    self.begin(host, 0, Content::default())?;
                }
                return Ok(provisioned);
            }
            Task::Maintain { generation, dropped, mut synced, .. } => {
                let sent = other.filter(|other| !refuses(other) && sync(self, *other, generation));
                return Ok(dropped.or_else(|| synced[sent?].take()));
            }
            Task::HandOver { generation, to, handed_over, .. } if !runs => {
                return Ok((other == Some(to) && sync(self, to, generation)).then_some(handed_over));
            }
            Task::Request(change) => return Ok(Some(change)),
            Task::Promote(generation) => {
                let content = self.replicas[host].take().expect("the host has a replica");
                self.begin(host, generation, content)?;
            }
            Task::Demote(generation) if !runs => {
                self.replicas[host] = self.volumes[host].remove(&generation);
                self.ended.extend(self.replicas[host].map(|content| (generation, content)));
            }
            Task::SetAside(generation) if !runs => {
                self.set_aside += self.volumes[host].remove(&generation).iter().count();
            }
            Task::Lose => return Err(format!("{} has lost the volume", NODES[host])),
            _ => return Ok(None),
        }
        match self
            .ended
            .iter()
            .find(|(generation, was)| self.begun.get(&(*generation + 1)).is_some_and(|is| is != *was))
        {
            Some((generation, _)) => Err(format!("writes of generation {generation} are lost")),
            None => Ok(None),
        }
    }

    fn begin(&mut self, host: usize, generation: u32, content: Content) -> Result<(), String> {
        self.volumes[host].insert(generation, content);
        self.begun
            .insert(generation, content)
            .map_or(Ok(()), |_| Err(format!("two primaries in generation {generation}")))
    }
}
