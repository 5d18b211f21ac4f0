//! Connects key grants to the node: runs [`Granting`](super::granting::Granting) on the leader, and keeps a worker's own grant.

use std::time::Duration;

use skein_auth::trust::Member;
use skein_auth::trust::grant::{self, GrantMessage};
use skein_auth::trust::ring::{Grant, KeyEnvelope};
use skein_base::features::Feature;
use skein_base::ids::{NodeId, Term};
use skein_base::time::{Mono, Now};
use skein_state::store::{Author, Change};

use crate::message::Message;
use crate::sleep::Deadline;
use crate::{Effect, Node};

use super::grant_log;
use super::granting::{Context, Output, secrets_in_register};

/// Interval at which a worker reports its stored grant to the same leader again, in case the message was lost.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum time that a new grant waits for its accompanying records before it replaces the stored one.
const MAX_SAVE_DELAY: Duration = Duration::from_secs(10);

/// A worker's own grant.
#[derive(Default)]
pub(super) struct OwnGrant {
    /// The keys of the newest grant. They replace those of the worker's register.
    pub keys: Option<Grant>,
    /// The digest of the newest grant.
    newest: String,
    /// The newest grant and its arrival time, until it is handed to the disk.
    unsaved: Option<(KeyEnvelope, Mono)>,
    /// The digest of the grant being written. Writes run one at a time to preserve their order.
    saving: Option<String>,
    /// The digest of the grant on the disk.
    stored: Option<String>,
    /// The leader that `stored` was last reported to, and when.
    reported: Option<((NodeId, Term), Mono)>,
}

impl OwnGrant {
    /// Returns the time of the next report.
    pub fn deadline(&self) -> Deadline {
        self.reported.map_or(Deadline::NOW, |(_, at)| Deadline(at + REPORT_INTERVAL)).or_now_if(self.unsaved.is_some())
    }
}

impl Node {
    /// Gives a worker the grant that it stored with [`Effect::SaveGrant`]. Call it before [`Node::start`].
    pub fn load_grant(&mut self, now: Now, envelope: &KeyEnvelope) {
        let Some(keys) = grant::decrypt(envelope, &self.guard.key) else {
            return tracing::warn!("failed to decrypt the stored key grant; Secrets wait for the leader");
        };
        let (newest, stored) = (envelope.digest.clone(), Some(envelope.digest.clone()));
        self.guard.own_grant = OwnGrant { keys: Some(keys), newest, stored, ..OwnGrant::default() };
        self.reload_trust_state(now);
    }

    /// Handles a [`GrantMessage`] of a member.
    pub(crate) fn on_grant_message(&mut self, now: Now, from: NodeId, message: GrantMessage) {
        let (me, members) = (self.ledger.store.node_id(), &self.cluster.peers.members);
        match message {
            GrantMessage::Grant(_) if !members.is_trusted(&from) => {
                self.cluster.penalize(now, &mut self.ledger, from, "a worker may not grant keys");
            }
            // A grant from a former leader may be stale, and the new leader sends its own.
            GrantMessage::Grant(envelope) => {
                if self.ledger.forwarded_writes.is_some() && self.cluster.leadership.leader(me) == Some(from) {
                    self.accept_grant(now, envelope);
                }
            }
            GrantMessage::Stored(digest) => {
                if self.cluster.leadership.is_leader() && !members.is_trusted(&from) {
                    self.guard.granting.on_stored(from, digest.map(|digest| digest.chars().take(64).collect()));
                }
            }
        }
    }

    fn accept_grant(&mut self, now: Now, envelope: KeyEnvelope) {
        let Some(keys) = grant::decrypt(&envelope, &self.guard.key) else {
            return tracing::warn!("failed to decrypt the leader's key grant");
        };
        let own = &mut self.guard.own_grant;
        (own.keys, own.newest) = (Some(keys), envelope.digest.clone());
        if own.saving.is_none() && own.stored.as_ref() == Some(&envelope.digest) {
            (own.unsaved, own.reported) = (None, None);
        } else {
            own.unsaved = Some((envelope, own.unsaved.as_ref().map_or(now.mono, |(_, since)| *since)));
        }
        self.update_trust_state(now);
        self.poll_own_grant(now);
    }

    /// Handles the result of [`Effect::SaveGrant`]. After a failure the leader sends the grant again.
    pub(crate) fn grant_saved(&mut self, now: Now, is_durable: bool) {
        let own = &mut self.guard.own_grant;
        if let Some(digest) = own.saving.take().filter(|_| is_durable) {
            (own.stored, own.reported) = (Some(digest), None);
        }
        self.poll_own_grant(now);
    }

    /// On a worker: saves a new grant, and reports the stored one to the leader.
    pub(super) fn poll_own_grant(&mut self, now: Now) {
        if self.ledger.forwarded_writes.is_none() {
            return;
        }
        let (own, store) = (&mut self.guard.own_grant, &self.ledger.store);
        // A grant without the old cluster key can decrypt a Secret only with the record that carries that key. Until
        // that record is durable, the stored grant is needed to start the pods after a power failure.
        let is_ready = |(_, since): &mut (KeyEnvelope, Mono)| {
            store.decrypts_all_granted() || now.mono.since(*since) >= MAX_SAVE_DELAY
        };
        if own.saving.is_none()
            && let Some((envelope, _)) = own.unsaved.take_if(is_ready)
        {
            own.saving = Some(envelope.digest.clone());
            self.ledger.out.push(Effect::SaveGrant(envelope));
        }
        let leading = &self.cluster.leadership;
        let Some(leader) = leading.leader(self.ledger.store.node_id()) else { return };
        let leadership = (leader, leading.term());
        let is_due = own.reported.is_none_or(|(to, at)| to != leadership || now.mono.since(at) >= REPORT_INTERVAL);
        if is_due && leading.may_use(Feature::KeyGrants) {
            own.reported = Some((leadership, now.mono));
            let stored = own.stored.clone().filter(|stored| *stored == own.newest);
            self.ledger.out.send(leader, Message::Grant(GrantMessage::Stored(stored)));
        }
    }

    /// On the leader: logs and sends grants. Call it only while no proposal is open: a worker whose removal is not yet
    /// committed must not get the key that locks it out.
    pub(super) fn grant_keys(&mut self, now: Now) {
        let (trust_state, sends_grants) = (self.trust_state(), self.may_use(Feature::KeyGrants));
        let Some((ring, _)) = &trust_state.ring else { return };
        let peers = &self.cluster.peers;
        self.guard.granting.retain(|id| peers.members.get(id).is_some());
        if peers.members.workers().next().is_none() {
            return;
        }
        // A leader that does not know all of a worker's pods yet would revoke keys that they need.
        let unsynced = peers.unsynced_since(self.cluster.leadership.since().unwrap_or(now.mono));
        let is_known = |id: &NodeId| peers.is_alive(id) && peers.is_synced(id) && unsynced.binary_search(id).is_err();
        let workers: Vec<&Member> =
            peers.members.workers().filter(|worker| !sends_grants || is_known(&worker.id)).collect();
        let (view, registers) = (self.ledger.store.snapshot(), self.cluster.leadership.registers());
        let cx = Context { view, registers, ring, key: &self.guard.key, sends_grants };
        for output in self.guard.granting.poll(now.mono, &cx, &workers) {
            match output {
                Output::Log(change) => self.write_grant_log(now, change),
                Output::Send(to, envelope) => self.ledger.out.send(to, Message::Grant(GrantMessage::Grant(envelope))),
                Output::Warn(note) => self.ledger.note(now, &note),
            }
        }
    }

    /// Copies the names in a worker's register to its grant log, before the register is deleted.
    pub(super) fn log_register(&mut self, now: Now, worker: &Member) {
        let (store, names) = (&self.ledger.store, secrets_in_register(self.cluster.leadership.registers(), &worker.id));
        for change in grant_log::append(store.snapshot(), &store.node_id(), worker, &names) {
            self.write_grant_log(now, change);
        }
    }

    fn write_grant_log(&mut self, now: Now, change: Change) {
        // The same change is refused while the first attempt waits for the disk.
        if let Err(rejected) = self.ledger.write(now, Author::Leader, change) {
            tracing::debug!(%rejected, "failed to write the grant log; will retry");
        }
    }
}
