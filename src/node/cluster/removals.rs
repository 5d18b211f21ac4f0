//! Decides which records of removed members stay valid, and discards the others.
//!
//! | removed member | records that stay valid |
//! |---|---|
//! | trusted, not lost | all: it may have acknowledged writes that the leader had not seen |
//! | lost | those up to the sequence numbers in the removal and, if that names a manifest, listed in it |
//! | a worker | of those, only statuses |
//!
//! The removal and its manifest arrive separately. Until a node has the manifest it uses the sequence numbers alone, so
//! that a manifest lost with its leader does not take the member's objects with it. When the manifest arrives, the node
//! checks its records again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_auth::trust::{Members, Removal, Role};
use skein_base::features::Feature;
use skein_base::ids::NodeId;
use skein_base::order::IntoMap as _;
use skein_base::time::{Mono, Now};
use skein_state::store::record::{Body, Record};
use skein_state::store::{RecordId, Store};

use crate::ledger::Ledger;

use super::{Cluster, worker_limits};

/// Maximum wait for anti-entropy with a trusted member before records are discarded without it.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Replaces [`EXCHANGE_TIMEOUT`] while a trusted member is reachable: a long backlog on a slow link takes minutes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);

/// Progress of checking the store against the removals.
#[derive(Default)]
pub(super) struct RemovalReview {
    /// The removed members for which the store was searched, and whether their manifest was held then.
    searched: Vec<(NodeId, bool)>,
    /// The time at which records to discard were found.
    found_at: Option<Mono>,
}

impl RemovalReview {
    /// Returns whether no records wait to be discarded.
    pub fn is_idle(&self) -> bool {
        self.found_at.is_none()
    }
}

/// Returns the reason if a removal voids `record`. `manifest` looks up the record IDs that a manifest lists.
pub(super) fn void_reason<'a>(
    members: &Members,
    manifest: impl Fn(RecordId) -> Option<&'a BTreeSet<RecordId>>,
    record: &Record,
) -> Option<&'static str> {
    if let Body::Manifest { member, .. } = &record.body
        && let Some((_, removal)) = members.removal(member)
    {
        // The removal vouches for it, whatever became of its author.
        let is_referenced = removal.manifest == Some(RecordId::of(&record.raw).0);
        return (!is_referenced).then_some("it is a manifest that no removal names");
    }
    let (member, removal) = members.removal(&record.author)?;
    if member.role == Role::Worker && !worker_limits::may_sign(&record.body) {
        return Some(worker_limits::FORBIDDEN_FOR_WORKERS);
    }
    let listed = removal.manifest.and_then(|id| manifest(RecordId(id)));
    let is_valid = removal.keeps_record(record.incarnation, record.seq)
        && listed.is_none_or(|ids| ids.contains(&RecordId::of(&record.raw)));
    (!is_valid).then_some("it is from after the machine was lost")
}

/// Returns a predicate for valid records. It owns a copy of the manifests, so the store can be mutated while it is in
/// use.
pub(super) fn validity_filter<'a>(members: &'a Members, store: &Store) -> impl Fn(&Record) -> bool + use<'a> {
    let named = members.removed().filter_map(|(_, removal)| removal.manifest.map(RecordId));
    let manifests: BTreeMap<_, _> = named.filter_map(|id| Some((id, store.manifest(id)?.clone()))).into_map();
    move |record| void_reason(members, |id| manifests.get(&id), record).is_none()
}

impl Cluster {
    /// Builds the removal of `member` for this node to sign as the leader. For a lost member, also writes the manifest.
    pub fn removal_of(&self, now: Now, ledger: &mut Ledger, member: NodeId, is_lost: bool) -> Removal {
        let store = &mut ledger.store;
        let lost = is_lost.then(|| store.last_of(member));
        let has_manifest = is_lost && self.leadership.may_use(Feature::RemovalDigests);
        let manifest = has_manifest.then(|| store.write_manifest(member)).flatten().map(|id| id.0);
        Removal { at: now.wall, by: store.node_id(), lost, manifest }
    }

    /// Immediately discards the records that lost members signed with higher sequence numbers than their removals
    /// allow.
    pub fn discard_lost_records(&mut self, now: Now, ledger: &mut Ledger) {
        let members = self.peers.members.clone();
        self.discard_records(now, ledger, |record| {
            members.removal(&record.author).is_none_or(|(_, it)| it.keeps_record(record.incarnation, record.seq))
        });
    }

    /// Searches the store after a new removal or manifest, and discards the void records.
    ///
    /// A node that is behind also holds genuine records that the manifest omits, because the leader had replaced them
    /// with newer ones. Discarding those could briefly hide their objects, so the node first catches up with a trusted
    /// member.
    pub fn review_removals(&mut self, now: Now, ledger: &mut Ledger) {
        let (members, me) = (&self.peers.members, ledger.store.node_id());
        if self.watermarks.shadow.is_some() || members.removal(&me).is_some() {
            return;
        }
        let is_held =
            |removal: &Removal| removal.manifest.is_some_and(|id| ledger.store.manifest(RecordId(id)).is_some());
        let known: Vec<_> = members.removed().map(|(member, removal)| (member.id, is_held(removal))).collect();
        if known != self.removal_review.searched {
            self.removal_review.searched = known;
            let is_valid = validity_filter(members, &ledger.store);
            if ledger.store.drop_unused(is_valid) {
                self.removal_review.found_at.get_or_insert(now.mono);
            }
        }
        let Some(found) = self.removal_review.found_at else { return };
        let others: Vec<NodeId> = members.trusted().map(|member| member.id).filter(|id| *id != me).collect();
        let behind = self.peers.unsynced_since(found);
        let has_caught_up =
            others.is_empty() || others.iter().any(|id| self.peers.is_alive(id) && !behind.contains(id));
        let can_catch_up = others.iter().any(|id| self.peers.is_alive(id));
        if has_caught_up || now.mono.since(found) >= if can_catch_up { CATCH_UP_TIMEOUT } else { EXCHANGE_TIMEOUT } {
            self.removal_review.found_at = None;
            let members = members.clone();
            let is_valid = validity_filter(&members, &ledger.store);
            self.discard_records(now, ledger, is_valid);
        } else if let Some(peer) = others.into_iter().find(|id| behind.contains(id)) {
            self.exchange_soon(now, ledger, peer);
        }
    }

    fn discard_records(&mut self, now: Now, ledger: &mut Ledger, is_valid: impl Fn(&Record) -> bool) {
        if let Some(displaced) = ledger.store.disown(now, is_valid) {
            let why = "This node has discarded the records that it received from a lost machine";
            self.watermarks.displace(now, ledger, &displaced, why);
            self.restart_gossip(now, ledger);
        }
    }
}
