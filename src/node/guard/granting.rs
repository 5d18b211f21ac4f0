//! Leader only: decides which keys each worker gets, logs that, and sends the grant until the worker has stored it.
//!
//! ```text
//! pods, Secrets -> needs -> grant log (durable) -> GrantMessage::Grant -> the worker's disk -> GrantMessage::Stored
//! ```
//!
//! Below [`Feature::KeyGrants`](skein_base::features::Feature) nothing is sent: `worker_registers` writes the selection into a
//! register instead. No step of a removal or a rotation waits for anything here.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ed25519_dalek::SigningKey;

use skein_auth::trust::grant::{self, MAX_GRANT_BYTES};
use skein_auth::trust::ring::KeyEnvelope;
use skein_auth::trust::{KeyRing, Member};
use skein_base::crypto::{EncryptionKey, KeyId};
use skein_base::ids::{NodeId, Uid};
use skein_base::order::Order as _;
use skein_base::time::Mono;
use skein_consensus::election::Registers;
use skein_object::{Key, Note, NoteType};
use skein_state::store::{Change, Snapshot};

use super::grant_log;
use super::needs::{Inputs, Needs};

/// Maximum number of workers handled per poll, so that a rotation does not stall the event loop.
const MAX_WORKERS_PER_POLL: usize = 16;
/// The wait before a grant is sent again. It doubles up to [`MAX_RESEND_INTERVAL`]: the worker's disk may be full.
const MIN_RESEND_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RESEND_INTERVAL: Duration = Duration::from_secs(64);
/// Maximum number of Events about objects that do not fit into one grant.
const MAX_WARNINGS: usize = 16;

/// The leader's state for all workers.
#[derive(Default)]
pub(super) struct Granting {
    workers: BTreeMap<NodeId, Worker>,
    /// Whether a worker's register may have to change.
    changed: bool,
}

/// The inputs of [`Granting::poll`].
pub(super) struct Context<'a> {
    pub view: &'a Snapshot,
    pub registers: &'a Registers,
    /// The committed key ring.
    pub ring: &'a KeyRing,
    /// The leader's own key.
    pub key: &'a SigningKey,
    /// Whether the cluster's level allows grants outside the registers.
    pub sends_grants: bool,
}

/// An action for the node.
pub(super) enum Output {
    /// Write to the grant log.
    Log(Change),
    /// Send a worker its grant.
    Send(NodeId, KeyEnvelope),
    /// Record an Event.
    Warn(Note),
}

#[derive(Default)]
struct Worker {
    needs: Needs,
    /// The inputs that `secrets` and `digest` were computed from.
    inputs: Option<(Inputs, Vec<KeyId>)>,
    secrets: BTreeSet<String>,
    digest: String,
    left_out: BTreeSet<Uid>,
    /// Whether the grant log shows all of `secrets`, and all that the worker's register names.
    is_logged: bool,
    /// The digest of the grant on the worker's disk, as it has reported.
    stored: Option<String>,
    /// The time at which this grant was last sent, and the delay before the next attempt.
    sent: Option<(Mono, Duration)>,
    polled: Mono,
}

impl Granting {
    /// Lists the Secrets that are selected for a worker now.
    pub fn selected(&self, worker: &NodeId) -> impl Iterator<Item = &String> {
        self.workers.get(worker).into_iter().flat_map(|worker| &worker.secrets)
    }

    /// Does the due work for `workers`, starting with those that have waited longest.
    pub fn poll(&mut self, now: Mono, cx: &Context<'_>, workers: &[&Member]) -> Vec<Output> {
        let ring: Vec<KeyId> = cx.ring.secret_keys.iter().map(EncryptionKey::id).collect();
        let mut due = Vec::new();
        for member in workers {
            let (worker, inputs) = (self.workers.entry(member.id).or_default(), Inputs::of(cx.view, &member.name));
            let is_stale = worker.inputs.as_ref().is_none_or(|(seen, keys)| *seen != inputs || *keys != ring);
            if is_stale || !worker.is_logged || cx.sends_grants && worker.must_send(now) {
                due.push((worker.polled, *member, is_stale.then_some(inputs)));
            }
        }
        due.order_by_key(|(polled, ..)| *polled);
        let mut outputs = Vec::new();
        for (_, member, inputs) in due.into_iter().take(MAX_WORKERS_PER_POLL) {
            let worker = self.workers.entry(member.id).or_default();
            worker.polled = now;
            if let Some(inputs) = inputs {
                self.changed |= worker.select(cx, member, &ring, &mut outputs);
                worker.inputs = Some((inputs, ring.clone()));
            }
            if !worker.is_logged {
                let (leader, legacy) =
                    (NodeId(cx.key.verifying_key().to_bytes()), secrets_in_register(cx.registers, &member.id));
                let changes = grant_log::append(cx.view, &leader, member, worker.secrets.iter().chain(&legacy));
                worker.is_logged = changes.is_empty();
                self.changed |= worker.is_logged;
                outputs.extend(changes.into_iter().map(Output::Log));
            }
            if cx.sends_grants && worker.is_logged && worker.must_send(now) {
                let wait = worker.sent.map_or(MIN_RESEND_INTERVAL, |(_, wait)| MAX_RESEND_INTERVAL.min(2 * wait));
                worker.sent = Some((now, wait));
                let envelope = grant::encrypt(cx.ring, &worker.secrets, cx.key, &member.id);
                outputs.extend(envelope.map(|envelope| Output::Send(member.id, envelope)));
            }
        }
        outputs
    }

    /// Notes which grant a worker has on its disk.
    pub fn on_stored(&mut self, worker: NodeId, digest: Option<String>) {
        let worker = self.workers.entry(worker).or_default();
        self.changed |= worker.stored.is_none() && digest.is_some();
        worker.stored = digest;
        // The worker is reachable, so reset the backoff. The minimum keeps it from requesting grants in a loop.
        worker.sent = worker.sent.map(|(at, _)| (at, MIN_RESEND_INTERVAL));
    }

    /// Drops the state of workers that are no longer members.
    pub fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.workers.retain(|id, _| is_member(id));
    }

    /// Returns the Secrets that a worker may be granted under `ring`, once they are selected and logged.
    pub fn selection(&self, worker: &NodeId, ring: &[KeyId]) -> Option<&BTreeSet<String>> {
        let worker = self.workers.get(worker)?;
        (worker.is_logged && worker.inputs.as_ref()?.1 == ring).then_some(&worker.secrets)
    }

    /// Returns whether a worker has a grant on its disk, and so no longer needs its register.
    pub fn has_migrated(&self, worker: &NodeId) -> bool {
        self.workers.get(worker).is_some_and(|worker| worker.is_logged && worker.stored.is_some())
    }

    /// Returns whether [`Granting::selection`] or [`Granting::has_migrated`] may have changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// Returns whether the poll at `now` had nothing to do, and every worker has stored its grant.
    pub fn is_idle(&self, now: Mono) -> bool {
        self.workers.values().all(|worker| worker.polled < now && worker.stored.as_ref() == Some(&worker.digest))
    }
}

impl Worker {
    fn must_send(&self, now: Mono) -> bool {
        self.stored.as_ref() != Some(&self.digest) && self.sent.is_none_or(|(at, wait)| now >= at + wait)
    }

    /// Selects the Secrets again. Returns whether the grant has changed.
    fn select(&mut self, cx: &Context<'_>, member: &Member, ring: &[KeyId], outputs: &mut Vec<Output>) -> bool {
        // Always reserve space for a second key, so that a rotation removes no Secret from a full grant.
        let selection = self.needs.select(cx.view, &member.name, ring.len().max(2), MAX_GRANT_BYTES);
        let new = selection.left_out.iter().filter(|(_, uid)| !self.left_out.contains(uid)).take(MAX_WARNINGS);
        outputs.extend(new.map(|(key, uid)| {
            let (node, mebibytes) = (&member.name, MAX_GRANT_BYTES >> 20);
            let message = format!(
                "the Secret keys for {key} do not fit into the {mebibytes} MiB that worker {node} can be granted: \
                 use fewer Secrets on that node"
            );
            Output::Warn(warning(key.clone(), *uid, message))
        }));
        self.left_out = selection.left_out.into_iter().map(|(_, uid)| uid).collect();
        let digest = grant::digest_of(ring, &selection.secrets);
        if digest == self.digest {
            return false;
        }
        self.is_logged &= selection.secrets.is_subset(&self.secrets);
        // The grant may return to the stored one while the worker has another in memory; then it is sent again too.
        if let Some(stored) = self.stored.as_mut().filter(|_| !self.digest.is_empty()) {
            stored.clear();
        }
        (self.secrets, self.digest, self.sent) = (selection.secrets, digest, None);
        true
    }
}

/// Returns the Secrets that a worker's register names. A leader of an older build logs them nowhere else.
pub(super) fn secrets_in_register(registers: &Registers, worker: &NodeId) -> BTreeSet<String> {
    let envelope =
        registers.get(&KeyEnvelope::register(worker)).and_then(|register| KeyEnvelope::read(&register.value));
    envelope.map(|envelope| envelope.secrets).unwrap_or_default()
}

/// Returns the Event about keys that a worker cannot be granted.
pub(super) fn warning(regarding: Key, uid: Uid, message: String) -> Note {
    let (kind, field_path) = (NoteType::Warning, String::new());
    Note { regarding, uid, field_path, kind, reason: "KeysNotGranted", message, component: "agent", cause: None }
}

#[cfg(test)]
#[path = "granting_tests.rs"]
mod tests;
