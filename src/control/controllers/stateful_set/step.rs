//! One StatefulSet reconcile step: decides which pods to create and delete.

use std::ops::Range;
use std::time::Duration;

use skein_object::typed::Workload;
use skein_object::{Key, NoteType};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot};

use super::super::node::{NodeCertainty, Nodes};
use super::super::revisions::Revision;
use super::super::{MAX_DEPENDENTS_PER_PLAN, Plan, dependent_note, edit, is_namespace_active, note};
use super::claims::Claims;
use super::member::{Member, Members};
use super::params::StatefulSetParams;
use super::{COMPONENT, create};

/// Poll interval while waiting for rejoining nodes to sync.
const REJOIN_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// State of one StatefulSet reconcile: the inputs and the plan so far.
pub struct StatefulSetSync<'a, 'p> {
    pub view: &'a Snapshot,
    pub entry: &'a Entry,
    pub claims: Claims<'a>,
    pub params: &'a StatefulSetParams,
    pub members: &'a Members,
    /// The revision that the rollout started from.
    pub current: &'a Revision,
    /// The revision being rolled out.
    pub update: &'a Revision,
    pub leaderless: bool,
    pub nodes: Nodes<'a>,
    pub plan: &'p mut Plan,
}

impl StatefulSetSync<'_, '_> {
    /// Plans the step.
    pub fn run(mut self) {
        if self.nodes.is_any_returning() {
            // The node may hold a pod or a replica count that the snapshot does not show yet.
            return self.plan.requeue_after(REJOIN_POLL_INTERVAL);
        }
        // Set the owners of the claims before any pod is deleted.
        let pods = self.members.numbered();
        let owned =
            pods.flat_map(|(ordinal, pod)| self.claims.update_owners(&self.params.ordinals, ordinal, &pod.entry));
        let owned: Vec<Change> = owned.take(MAX_DEPENDENTS_PER_PLAN).collect();
        if !owned.is_empty() {
            self.plan.changes.extend(owned.into_iter().filter(|_| !self.leaderless));
        } else if self.leaderless {
            let (members, params) = (self.members, self.params);
            let is_available = |ordinal| members.get(ordinal).is_some_and(Member::is_available);
            if !params.ordered || params.ordinals.clone().all(is_available) {
                self.scale_down();
            }
        } else if self.ensure_pods() && self.scale_down() && self.params.rolling {
            self.update();
        }
    }

    /// Ensures that each ordinal has a pod. Returns whether the step may continue.
    fn ensure_pods(&mut self) -> bool {
        let (members, params) = (self.members, self.params);
        let is_open = is_namespace_active(self.view, &self.entry.key.namespace);
        let mut missing = 0;
        for ordinal in params.ordinals.clone() {
            if is_open && members.get(ordinal).is_none_or(|pod| pod.entry.node.is_none()) {
                self.claim(ordinal);
            }
            let may_continue = match members.get(ordinal) {
                Some(member) => self.sync_pod(ordinal, member),
                None => {
                    missing += 1;
                    if is_open {
                        self.create_pod(ordinal);
                    }
                    false
                }
            };
            if (params.ordered && !may_continue) || missing == MAX_DEPENDENTS_PER_PLAN || self.is_full() {
                return false;
            }
        }
        true
    }

    /// Replaces a pod that has finished, or is lost and cannot be running. Returns whether the pod needs no further
    /// waiting.
    fn sync_pod(&mut self, ordinal: u64, member: &Member) -> bool {
        if member.is_replaceable {
            // On the node that the template names, a replacement would be lost at once too, and so on without end.
            if Workload::of(&self.entry.value()).pod_spec().node_name() != member.entry.node.as_deref() {
                self.delete(member, Some(0));
            }
        } else if member.entry.terminating {
            // The name becomes free once the pod is gone.
        } else if member.is_finished() {
            if !member.is_in_backoff {
                self.delete(member, None);
            }
        } else if member.is_available() || !self.params.ordered {
            self.identify(ordinal, member);
            return true;
        } else if self.blocks_rollout(ordinal, member) {
            let pod = &member.entry.key.name;
            let message = format!("Pod {pod} is not ready and has an outdated template; replacing it");
            self.plan.notes.push(note(self.entry, NoteType::Normal, COMPONENT, "ReplacingStuckPod", message));
            self.delete(member, None);
        }
        false
    }

    /// Returns whether an unready pod should be replaced now. Waiting for it, as Kubernetes does, would keep a
    /// corrected template from ever being rolled out.
    fn blocks_rollout(&mut self, ordinal: u64, member: &Member) -> bool {
        let is_in_rollout = self.params.rolling && ordinal >= self.params.partition;
        if !is_in_rollout || member.is_ready() || !self.is_outdated(member) || !self.is_reachable(member) {
            return false;
        }
        // A pod of the last good revision waits its turn, so that a bad template cannot spread by way of a restart.
        // One that keeps failing would wait forever, so only a failure of the new template holds it back.
        let has_had_turn = |pod: &Member| {
            if pod.revision() == self.update.name { pod.is_available() } else { member.is_failing || !pod.is_ready() }
        };
        let mut higher = self.members.numbered().filter(|(n, _)| *n > ordinal && self.params.ordinals.contains(n));
        member.revision() != self.current.name || higher.all(|(_, pod)| has_had_turn(pod))
    }

    /// Deletes the pods outside the ordinal range, highest first. Returns whether a rollout may proceed.
    fn scale_down(&mut self) -> bool {
        let (members, params) = (self.members, self.params);
        let is_surplus = |(ordinal, _): &(u64, &Member)| !params.ordinals.contains(ordinal);
        let first_unavailable = members.numbered().filter(is_surplus).find(|(_, member)| !member.is_available());
        let first_unavailable = first_unavailable.map(|(ordinal, _)| ordinal);
        for (ordinal, member) in members.numbered().rev().filter(is_surplus) {
            if member.is_replaceable && !self.leaderless {
                self.delete(member, Some(0));
            } else if !member.entry.terminating {
                // Among unavailable pods, the lowest ordinal must recover or be deleted first.
                let may_delete = member.is_available() || first_unavailable == Some(ordinal) || !params.ordered;
                if may_delete && (!self.leaderless || self.is_reachable(member)) {
                    self.delete(member, None);
                }
            }
            if params.ordered || self.is_full() {
                return false;
            }
        }
        true
    }

    /// Replaces outdated pods, highest ordinal first. Without `maxUnavailable` they are replaced one at a time,
    /// regardless of the state of lower ordinals.
    fn update(&mut self) {
        let (members, params) = (self.members, self.params);
        let ordinals = params.partition.max(params.ordinals.start)..params.ordinals.end;
        if let Some(max_unavailable) = params.unavailable {
            return self.update_in_batches(ordinals, max_unavailable);
        }
        for ordinal in ordinals.rev() {
            match members.get(ordinal) {
                Some(member) if self.is_outdated(member) => return self.delete(member, None),
                Some(member) if member.is_available() => {}
                _ => return,
            }
        }
    }

    fn update_in_batches(&mut self, ordinals: Range<u64>, max_unavailable: usize) {
        let (members, params) = (self.members, self.params);
        let available = members.numbered().filter(|(n, member)| params.ordinals.contains(n) && member.is_available());
        let all = usize::try_from(params.ordinals.end - params.ordinals.start).unwrap_or(usize::MAX);
        let mut spare = max_unavailable.saturating_sub(all.saturating_sub(available.count()));
        let old = members.numbered().rev().filter(|(ordinal, _)| ordinals.contains(ordinal)).map(|(_, member)| member);
        for member in old {
            if self.is_full() {
                return;
            }
            if !self.is_outdated(member) {
                continue;
            }
            // Deleting an unavailable pod does not reduce availability.
            if !member.is_available() {
                self.delete(member, None);
            } else if spare > 0 {
                spare -= 1;
                self.delete(member, None);
            }
        }
    }

    /// Returns whether the plan has reached the burst limit.
    fn is_full(&self) -> bool {
        self.plan.changes.len() > MAX_DEPENDENTS_PER_PLAN
    }

    /// Returns whether a pod has an old revision and is not already being replaced.
    fn is_outdated(&self, member: &Member) -> bool {
        let is_being_replaced = member.entry.terminating || member.is_finished() || member.is_replaceable;
        member.revision() != self.update.name && !is_being_replaced
    }

    /// Plans the pod for `ordinal`, unless its name is taken. Ordinals below the partition get the older template.
    fn create_pod(&mut self, ordinal: u64) {
        let key = create::key(self.entry, ordinal);
        if self.view.get(&key).is_some() || !self.claims.are_ready(ordinal) {
            return;
        }
        let is_old = self.params.rolling && ordinal < self.params.partition;
        let object = create::pod(self.entry, ordinal, if is_old { self.current } else { self.update });
        self.record_event("SuccessfulCreate", "create", &key);
        self.plan.changes.push(Change::Create { key, object });
    }

    /// Plans the missing claims of `ordinal`.
    fn claim(&mut self, ordinal: u64) {
        for change in self.claims.missing(ordinal) {
            let (claim, set) = (&change.key().name, &self.entry.key.name);
            let message = format!("create Claim {claim} Pod {set}-{ordinal} in StatefulSet {set} success");
            self.plan.notes.push(note(self.entry, NoteType::Normal, COMPONENT, "SuccessfulCreate", message));
            self.plan.changes.push(change);
        }
    }

    /// Adds the identity labels to an adopted pod.
    fn identify(&mut self, ordinal: u64, member: &Member) {
        let entry = &member.entry;
        let is_changing = self.plan.changes.iter().any(|change| *change.key() == entry.key);
        if entry.labels.get(create::POD_NAME) == Some(&entry.key.name) || is_changing {
            return;
        }
        let mut object = entry.value();
        create::identify(&mut object["metadata"]["labels"], &entry.key.name, ordinal);
        self.record_event("SuccessfulUpdate", "update", &entry.key);
        self.plan.changes.push(edit::update(entry, object));
    }

    fn delete(&mut self, member: &Member, grace_seconds: Option<i64>) {
        let entry = &member.entry;
        let options = DeleteOptions { when: Precondition::same(entry), grace_seconds, ..DeleteOptions::default() };
        self.record_event("SuccessfulDelete", "delete", &entry.key);
        self.plan.changes.push(Change::Delete { key: entry.key.clone(), options });
    }

    fn record_event(&mut self, reason: &'static str, verb: &str, pod: &Key) {
        let message = format!("{verb} Pod {} in StatefulSet {} successful", pod.name, self.entry.key.name);
        self.plan.notes.push(dependent_note(self.entry, COMPONENT, reason, pod, message));
    }

    /// Returns whether the pod's node is reachable from this side of a partition.
    fn is_reachable(&mut self, member: &Member) -> bool {
        !self.nodes.is_lost(&member.entry) && self.nodes.certainty(&member.entry) == NodeCertainty::Settled
    }
}
