//! The volumes of an [`App`] in memory, on which the real storage and checkpoint actions are executed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_object::{Key, keys, kinds};
use skein_state::storage::actions::{self, LocalReplica, LocalState, VolumeAction};
use skein_state::storage::disk::{self, StorageNode};
use skein_state::storage::{self, Claim, Volume, VolumeBinding, replicas};
use skein_state::store::{Change, Snapshot};
use skein_update_policy::checkpoint;
use skein_update_policy::checkpoint::primary::{self, Answer, CheckpointAction, CheckpointKey, Host, Stage};

use super::App;
use crate::scenarios::submit_change;
use crate::volumes::fake_volumes::NODES;

type Writers = BTreeSet<String>;
type Checkpoints = BTreeMap<CheckpointKey, (Stage, Writers)>;

/// One volume. The public fields describe it on its primary.
#[derive(Default)]
pub struct Disk {
    pub data: Writers,
    pub checkpoints: Checkpoints,
    pub is_full: bool,
    /// The acknowledged writes: their time, and the image that served each.
    pub writes: Vec<(Duration, String)>,
    /// The writes that restores have taken out of the volume.
    pub lost: Vec<(Duration, String)>,
    /// The number of checkpoints that their volume has left behind.
    pub left_behind: usize,
    pub generation: u32,
    pub host: usize,
    /// The number of writes in each checkpoint, by serial number.
    saved: BTreeMap<i64, usize>,
    nodes: [NodeDisk; 3],
}

/// The part of a volume on one node.
#[derive(Default)]
struct NodeDisk {
    generations: BTreeSet<u32>,
    /// The data of a replica, and its number of writes.
    replica: Option<(Writers, usize)>,
    /// Its checkpoints, unless it is the primary.
    checkpoints: Checkpoints,
}

/// The surroundings of one step of a volume manager.
struct Step<'a> {
    /// The snapshot of each node that is up.
    views: &'a [Option<Snapshot>],
    view: &'a Snapshot,
    host: usize,
    claim: &'a Claim,
    binding: &'a VolumeBinding,
    is_used: bool,
    now: Wall,
}

impl Disk {
    /// Returns whether a pod on `host` writes to the volume, and not to what a former primary has left of it.
    pub fn is_on(&self, host: usize) -> bool {
        self.generation == 0 || self.host == host
    }

    fn checkpoints_on(&mut self, host: usize) -> &mut Checkpoints {
        if host == self.host { &mut self.checkpoints } else { &mut self.nodes[host].checkpoints }
    }

    fn local(&self, host: usize) -> LocalState {
        let NodeDisk { generations, replica, .. } = &self.nodes[host];
        let replica = replica.as_ref().map(|_| LocalReplica { is_complete: true, ..LocalReplica::default() });
        LocalState { generations: generations.clone(), replica, ..LocalState::default() }
    }

    /// Executes a node's next action, in the order of the real worker.
    fn step(&mut self, step: &Step<'_>) -> Option<Change> {
        let &Step { view, host, claim, binding, now, .. } = step;
        let action = actions::next(view, NODES[host], &binding.volume, &self.local(host));
        let is_primary = matches!(action, Some(VolumeAction::Maintain(..) | VolumeAction::HandOver(..)));
        let me = Host { name: NODES[host], is_primary, can_send: true, linkable: &[] };
        let local = self.checkpoints_on(host).iter().map(|(key, (stage, _))| (*key, *stage)).collect();
        if let Some((key, action)) = primary::next(view, binding, me, &local, now) {
            return primary::answer(binding, key, &self.checkpoint(step, key, action)?, now);
        }
        match action? {
            VolumeAction::Provision(..) => {
                (self.host, self.generation, self.nodes) = (host, 0, Default::default());
                self.nodes[host].generations.insert(0);
                return claim.class(view).map(|class| Volume::provisioned(binding, claim, &class));
            }
            VolumeAction::Maintain(..) if claim.replica_policy(view).replicas > 0 => {
                let wanted = replicas::wanted(view, claim, binding, now);
                let reports = Vec::from_iter(wanted.iter().filter_map(|node| self.sync(step, node)?));
                return replicas::dropped(claim, me.name).or(reports.into_iter().next());
            }
            VolumeAction::HandOver(_, to) if !step.is_used => {
                return Some(self.sync(step, &to)?.unwrap_or_else(|| binding.hand_over(&to)));
            }
            VolumeAction::TakeOver(_) => return Some(binding.take_over(me.name)),
            VolumeAction::Decline => return replicas::missing(claim, me.name, now),
            VolumeAction::Promote(generation) => self.promote(host, generation),
            VolumeAction::Demote(generation) | VolumeAction::SetAside(generation) if !step.is_used => {
                self.nodes[host].generations.remove(&generation);
            }
            _ => {}
        }
        None
    }

    /// Sends a node the checkpoints and the data. Returns `None` if it refuses, and else the next report that is due.
    #[allow(clippy::option_option)]
    fn sync(&mut self, step: &Step<'_>, node: &str) -> Option<Option<Change>> {
        let &Step { view, claim, binding, now, .. } = step;
        let to = NODES.iter().position(|it| *it == node).expect("it is a node");
        let theirs = step.views[to].as_ref().filter(|_| disk::is_reachable(view, node))?;
        actions::accepts(theirs, &binding.volume, &self.local(to), &binding.primary, binding.generation).ok()?;
        self.nodes[to].replica = Some((self.data.clone(), self.writes.len()));
        let mut report = checkpoint::replicas::synced(binding, node);
        for key in checkpoint::replicas::wanted(binding) {
            let (data, copies) = (self.checkpoints.get(&key)?.1.clone(), &mut self.nodes[to].checkpoints);
            match copies.iter().find(|(of, _)| of.serial == key.serial) {
                None => drop(copies.insert(key, (Stage::Replica, data))),
                Some((_, (Stage::Replica, copy))) => assert_eq!(*copy, data, "{node} holds other data"),
                Some(_) => return None,
            }
            report = report.or_else(|| primary::answer(binding, key, &Answer::Copied(node.to_owned()), now));
        }
        let is_known = replicas::known(claim).iter().any(|it| it.node == node && it.is_healthy);
        Some(report.or_else(|| replicas::synced(claim, node, now, "").filter(|_| !is_known)))
    }

    fn promote(&mut self, host: usize, generation: u32) {
        let (data, writes) = self.nodes[host].replica.take().expect("it has a replica");
        self.nodes[host].generations.insert(generation);
        self.nodes[self.host].checkpoints = std::mem::take(&mut self.checkpoints);
        self.checkpoints = std::mem::take(&mut self.nodes[host].checkpoints);
        (self.host, self.generation, self.data) = (host, generation, data);
        // These writes are the failover's loss, not a rollback's.
        self.writes.truncate(writes);
        self.saved.values_mut().for_each(|saved| *saved = writes.min(*saved));
    }

    fn checkpoint(&mut self, step: &Step<'_>, key: CheckpointKey, action: CheckpointAction) -> Option<Answer> {
        match action {
            CheckpointAction::Take | CheckpointAction::Restore if step.is_used => {}
            CheckpointAction::Prepare | CheckpointAction::Take if self.is_full => {
                return Some(Answer::Failed("no room".into()));
            }
            CheckpointAction::Prepare => return Some(Answer::Prepared),
            CheckpointAction::Take => {
                self.checkpoints.insert(key, (Stage::Taken, self.data.clone()));
                self.saved.insert(key.serial, self.writes.len());
            }
            CheckpointAction::Restore | CheckpointAction::FinishRestore => {
                self.lost.extend(self.writes.split_off(self.saved[&key.serial]));
                let (stage, data) = self.checkpoints.get_mut(&key).expect("it was taken");
                *stage = Stage::Spare(step.now);
                self.data.clone_from(data);
            }
            CheckpointAction::ReportRestored => return Some(Answer::Restored("kept-update".into())),
            CheckpointAction::Report(answer) => return Some(answer),
            CheckpointAction::Adopt => {
                let (_, data) = self.checkpoints.remove(&key).expect("it is here");
                self.checkpoints.insert(CheckpointKey { generation: self.generation, ..key }, (Stage::Taken, data));
            }
            CheckpointAction::Demote => {
                self.checkpoints_on(step.host).get_mut(&key).expect("it is here").0 = Stage::Replica;
            }
            CheckpointAction::SetAside | CheckpointAction::Delete => {
                let checkpoints = self.checkpoints_on(step.host);
                if let Some((Stage::Spare(_), _)) = checkpoints.remove(&key) {
                    checkpoints.insert(key, (Stage::Restored, Writers::new()));
                } else if action == CheckpointAction::SetAside {
                    self.left_behind += 1;
                }
            }
        }
        None
    }
}

fn bound_claims(view: &Snapshot) -> Vec<(Claim, VolumeBinding)> {
    let claims = view.list(&kinds::PERSISTENT_VOLUME_CLAIM, None);
    claims.filter_map(|it| Claim::by_uid(view, it.uid).zip(VolumeBinding::of_claim(view, it.uid))).collect()
}

impl App {
    /// Lets a host's volume manager act once on each volume. `used` has the host and the claims of each running pod.
    pub(super) fn manage_volumes(&mut self, host: usize, used: &BTreeSet<(usize, String)>) {
        let views = Vec::from_iter(self.world.hosts.iter().map(|it| it.node.is_some().then(|| it.view.clone())));
        let Some(view) = &views[host] else { return };
        let now = self.world.hosts[host].clock(self.world.now).wall;
        let mut changes =
            Vec::from_iter(StorageNode::of(view, NODES[host]).and_then(|it| it.update_capacity(10 << 30)));
        for (claim, binding) in &bound_claims(view) {
            let name = &claim.entry.key.name;
            let is_used = used.contains(&(host, name.clone()));
            let step = Step { views: &views, view, host, claim, binding, is_used, now };
            changes.extend(self.disks.entry(name.clone()).or_default().step(&step));
        }
        changes.into_iter().for_each(|change| submit_change(&mut self.world, host, change));
    }

    pub(super) fn patch(&mut self, host: usize, key: &Key, patch: &Value) {
        let entry = self.world.hosts[host].view.get(key).expect("it exists").clone();
        let mut object = entry.value();
        json_patch::merge(&mut object, patch);
        submit_change(&mut self.world, host, storage::update(&entry, object));
    }

    /// Gives every volume a replica on each other node.
    pub(super) fn replicate(&mut self) {
        for (claim, _) in bound_claims(self.view()) {
            self.patch(0, &claim.entry.key, &json!({"metadata": {"annotations": {"skein.dev/copies": "2"}}}));
        }
        self.until(20, |app| bound_claims(app.view()).iter().all(|(claim, _)| replicas::known(claim).len() == 2));
    }

    /// Returns the primary of the first volume.
    pub(super) fn primary(&self) -> usize {
        self.disks.values().next().expect("there is a volume").host
    }

    /// Waits until no volume is on `host`, for a minute at most: one without a pod or a fit replica stays.
    fn await_departure(&mut self, host: usize) {
        for _ in 0..60 {
            if self.disks.values().any(|disk| disk.host == host) {
                self.pass(1);
            }
        }
    }

    pub(super) fn drain(&mut self, host: usize) {
        let node = Key::cluster(&kinds::NODE, NODES[host]);
        self.patch(0, &node, &json!({"spec": {"unschedulable": true}}));
        self.pass(1);
        let pods = self.view().list(&kinds::POD, None).filter(|pod| pod.node.as_deref() == Some(NODES[host]));
        for key in Vec::from_iter(pods.map(|pod| pod.key.clone())) {
            submit_change(&mut self.world, 0, Change::Delete { key, options: Default::default() });
        }
        self.await_departure(host);
        self.patch(0, &node, &json!({"spec": {"unschedulable": null}}));
    }

    /// Powers a host off, promotes replicas of its volumes, and starts it again.
    pub(super) fn fail_over(&mut self, host: usize) {
        self.lose(host);
        self.world.bring_back(host).expect("invariants hold");
    }

    /// Powers a host off for good, and promotes replicas of its volumes.
    pub(super) fn lose(&mut self, host: usize) {
        self.power_off(host);
        self.pass(20);
        let other = (host + 1) % NODES.len();
        for (claim, binding) in bound_claims(&self.world.hosts[other].view) {
            if binding.primary == NODES[host] {
                self.patch(other, &claim.entry.key, &json!({"metadata": {"annotations": {keys::PROMOTE: "true"}}}));
            }
        }
        self.await_departure(host);
    }
}
