//! One step of a StatefulSet: which pods are made, and which go.

use std::ops::Range;
use std::time::Duration;

use skein_object::NoteType;
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot};

use super::super::node::{Nodes, Standing};
use super::super::revisions::Revision;
use super::super::{BURST, Plan, edit, note, open};
use super::claims::Claims;
use super::member::{Member, Members};
use super::wanted::Wanted;
use super::{COMPONENT, create};

/// How soon it is looked again whether all nodes have told what they hold.
const PATIENCE: Duration = Duration::from_secs(1);

/// What was read, and what the plan has come to so far.
pub struct Step<'a, 'p> {
    pub view: &'a Snapshot,
    pub entry: &'a Entry,
    pub claims: Claims<'a>,
    pub wanted: &'a Wanted,
    pub members: &'a Members,
    /// The revision that a rollout comes from.
    pub current: &'a Revision,
    /// The revision that it goes to.
    pub update: &'a Revision,
    pub leaderless: bool,
    pub nodes: Nodes<'a>,
    pub plan: &'p mut Plan,
}

impl Step<'_, '_> {
    /// Plans the step.
    pub fn run(mut self) {
        if self.nodes.is_any_returning() {
            // It may hold a pod of a name that the view does not show yet, and a size of the set.
            return self.plan.look_again(PATIENCE);
        }
        // Before any pod goes, its claims know whether they go with it.
        let pods = self.members.numbered();
        let owned = pods.flat_map(|(ordinal, pod)| self.claims.owned(&self.wanted.ordinals, ordinal, &pod.entry));
        let owned: Vec<Change> = owned.take(BURST).collect();
        if !owned.is_empty() {
            self.plan.changes.extend(owned.into_iter().filter(|_| !self.leaderless));
        } else if self.leaderless {
            let (members, wanted) = (self.members, self.wanted);
            let is_available = |ordinal| members.get(ordinal).is_some_and(Member::is_available);
            if !wanted.ordered || wanted.ordinals.clone().all(is_available) {
                self.scale_down();
            }
        } else if self.fill() && self.scale_down() && self.wanted.rolling {
            self.update();
        }
    }

    /// Gives each ordinal its pod. Returns whether anything else may be done in this step.
    fn fill(&mut self) -> bool {
        let (members, wanted) = (self.members, self.wanted);
        let is_open = open(self.view, &self.entry.key.namespace);
        let mut missing = 0;
        for ordinal in wanted.ordinals.clone() {
            if is_open && members.get(ordinal).is_none_or(|pod| pod.entry.node.is_none()) {
                self.claim(ordinal);
            }
            let goes_on = match members.get(ordinal) {
                Some(member) => self.keep(ordinal, member),
                None => {
                    missing += 1;
                    if is_open {
                        self.make(ordinal);
                    }
                    false
                }
            };
            if (wanted.ordered && !goes_on) || missing == BURST || self.is_full() {
                return false;
            }
        }
        true
    }

    /// Replaces a pod that has ended, or is lost and cannot run. Returns whether it is as it should be.
    fn keep(&mut self, ordinal: u64, member: &Member) -> bool {
        if member.is_replaceable {
            self.delete(member, Some(0));
        } else if member.entry.terminating {
            // Its name is free when it is gone.
        } else if member.is_finished() {
            if !member.is_resting {
                self.delete(member, None);
            }
        } else if member.is_available() || !self.wanted.ordered {
            self.identify(ordinal, member);
            return true;
        }
        false
    }

    /// Ends the pods beyond the last ordinal and before the first, from the top. Returns whether a rollout may go on.
    fn scale_down(&mut self) -> bool {
        let (members, wanted) = (self.members, self.wanted);
        let is_surplus = |(ordinal, _): &(u64, &Member)| !wanted.ordinals.contains(ordinal);
        let first_unavailable = members.numbered().filter(is_surplus).find(|(_, member)| !member.is_available());
        let first_unavailable = first_unavailable.map(|(ordinal, _)| ordinal);
        for (ordinal, member) in members.numbered().rev().filter(is_surplus) {
            if member.is_replaceable && !self.leaderless {
                self.delete(member, Some(0));
            } else if !member.entry.terminating {
                // Of several that are not available the lowest is the one to be mended, or to go, first.
                let may_go = member.is_available() || first_unavailable == Some(ordinal) || !wanted.ordered;
                if may_go && (!self.leaderless || self.is_here(member)) {
                    self.delete(member, None);
                }
            }
            if wanted.ordered || self.is_full() {
                return false;
            }
        }
        true
    }

    /// Replaces pods of an older template, from the top. One after another, whatever is wrong further down, unless it is said how many
    /// may be unavailable.
    fn update(&mut self) {
        let (members, wanted) = (self.members, self.wanted);
        let ordinals = wanted.partition.max(wanted.ordinals.start)..wanted.ordinals.end;
        if let Some(most) = wanted.unavailable {
            return self.update_some(ordinals, most);
        }
        for ordinal in ordinals.rev() {
            match members.get(ordinal) {
                Some(member) if self.is_outdated(member) => return self.delete(member, None),
                Some(member) if member.is_available() => {}
                _ => return,
            }
        }
    }

    fn update_some(&mut self, ordinals: Range<u64>, most: usize) {
        let (members, wanted) = (self.members, self.wanted);
        let available = members.numbered().filter(|(n, member)| wanted.ordinals.contains(n) && member.is_available());
        let all = usize::try_from(wanted.ordinals.end - wanted.ordinals.start).unwrap_or(usize::MAX);
        let mut spare = most.saturating_sub(all.saturating_sub(available.count()));
        let old = members.numbered().rev().filter(|(ordinal, _)| ordinals.contains(ordinal)).map(|(_, member)| member);
        for member in old {
            if self.is_full() {
                return;
            }
            if !self.is_outdated(member) {
                continue;
            }
            // One that is not available is not missed.
            if !member.is_available() {
                self.delete(member, None);
            } else if spare > 0 {
                spare -= 1;
                self.delete(member, None);
            }
        }
    }

    /// Whether the rest has to wait for the next plan.
    fn is_full(&self) -> bool {
        self.plan.changes.len() > BURST
    }

    /// Whether a pod is to make way for one of the newest template, and does not yet.
    fn is_outdated(&self, member: &Member) -> bool {
        let is_going = member.entry.terminating || member.is_finished() || member.is_replaceable;
        member.revision() != self.update.name && !is_going
    }

    /// Plans the pod of an ordinal, unless its name is taken. Those below the partition have the older template.
    fn make(&mut self, ordinal: u64) {
        let key = create::key(self.entry, ordinal);
        if self.view.get(&key).is_some() || !self.claims.are_ready(ordinal) {
            return;
        }
        let is_old = self.wanted.rolling && ordinal < self.wanted.partition;
        let object = create::pod(self.entry, ordinal, if is_old { self.current } else { self.update });
        self.tell("SuccessfulCreate", "create", &key.name);
        self.plan.changes.push(Change::Create { key, object });
    }

    /// Plans the claims that an ordinal lacks.
    fn claim(&mut self, ordinal: u64) {
        for change in self.claims.missing(ordinal) {
            let (claim, set) = (&change.key().name, &self.entry.key.name);
            let message = format!("create Claim {claim} Pod {set}-{ordinal} in StatefulSet {set} success");
            self.plan.notes.push(note(self.entry, NoteType::Normal, COMPONENT, "SuccessfulCreate", message));
            self.plan.changes.push(change);
        }
    }

    /// Gives a pod that was adopted the label that names it.
    fn identify(&mut self, ordinal: u64, member: &Member) {
        let entry = &member.entry;
        let is_changing = self.plan.changes.iter().any(|change| *change.key() == entry.key);
        if entry.labels.get(create::POD_NAME) == Some(&entry.key.name) || is_changing {
            return;
        }
        let mut object = entry.value();
        create::identify(&mut object["metadata"]["labels"], &entry.key.name, ordinal);
        self.tell("SuccessfulUpdate", "update", &entry.key.name);
        self.plan.changes.push(edit::update(entry, object));
    }

    fn delete(&mut self, member: &Member, grace_seconds: Option<i64>) {
        let entry = &member.entry;
        let options = DeleteOptions { when: Precondition::same(entry), grace_seconds, ..DeleteOptions::default() };
        self.tell("SuccessfulDelete", "delete", &entry.key.name);
        self.plan.changes.push(Change::Delete { key: entry.key.clone(), options });
    }

    fn tell(&mut self, reason: &'static str, verb: &str, pod: &str) {
        let message = format!("{verb} Pod {pod} in StatefulSet {} successful", self.entry.key.name);
        self.plan.notes.push(note(self.entry, NoteType::Normal, COMPONENT, reason, message));
    }

    /// Whether this side sees the node of a pod.
    fn is_here(&mut self, member: &Member) -> bool {
        !self.nodes.is_lost(&member.entry) && self.nodes.standing(&member.entry) == Standing::Settled
    }
}
