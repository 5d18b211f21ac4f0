//! A write that waits for the leader's decision, and the leader's check of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use skein_base::crypto::KeyId;
use skein_base::ids::Uid;

use crate::store::epoch::EpochName;
use crate::store::parts::{Object, Parts, Slot};
use crate::store::record::{Body, Record, RecordId};
use crate::store::state::Store;

/// A digest of everything that clients have written to an object. Unlike a revision, it is the same on all nodes that
/// hold the same records.
pub type Version = [u8; 16];

/// The signed records of a write, which no store holds yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The object.
    pub uid: Uid,
    /// A digest of the object's key. Writes to one name are decided one after the other.
    pub name: Uid,
    /// The version that the write is based on, or `None` if it creates the object.
    pub expected: Option<Version>,
    /// The records. A write that changes nothing has none.
    pub records: Vec<Arc<[u8]>>,
    /// For a Secret, the cluster key that its new values are encrypted with.
    pub key_id: Option<KeyId>,
}

/// The length of an object's history at some time, and the records that were proposed on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryPosition {
    epoch: Option<EpochName>,
    changes: usize,
    proposed: BTreeSet<RecordId>,
}

impl Store {
    /// Returns whether the object is in the state that `proposal` is based on, and a Secret's key is still current. A
    /// rotation keeps a former key only for the Secrets that it finds in the stores.
    pub fn admits(&self, proposal: &Proposal) -> bool {
        if proposal.key_id.is_some() && proposal.key_id != self.keys.current {
            return false;
        }
        let uid = proposal.uid;
        if let Some(expected) = proposal.expected {
            let holder = self.key_of(uid).and_then(|key| self.holder(key));
            return holder
                .is_some_and(|(holder, object)| holder == uid && version(object, &object.working) == expected);
        }
        let first = proposal.records.first().and_then(|raw| Record::read(Arc::clone(raw)).ok());
        let Some(Body::Change { birth: Some(birth), .. }) = first.map(|record| record.body) else { return false };
        self.holder(&birth.key).is_none() && !self.is_deleted(uid)
    }

    /// Returns the records that an object's history has gained since `position`, oldest first. If they exceed
    /// `max_bytes`, returns only the newest. Moves `position` past them and past the changes of `proposal`.
    pub fn history_since(
        &self,
        proposal: &Proposal,
        position: &mut HistoryPosition,
        max_bytes: usize,
    ) -> Vec<Arc<[u8]>> {
        // These are skipped by their IDs, since a local write may be stored before them.
        let proposed = proposal.records.iter().map(|raw| RecordId::of(raw)).collect();
        let Some(object) = self.object(proposal.uid) else {
            *position = HistoryPosition { epoch: None, changes: 0, proposed };
            return Vec::new();
        };
        let epoch = object.epoch.as_ref().map(|epoch| epoch.name);
        let from = std::mem::replace(position, HistoryPosition { epoch, changes: object.changes.len(), proposed });
        let start = object.epoch.iter().filter(|_| from.epoch != epoch).map(|epoch| epoch.record.shared());
        let changes = object.changes.iter().skip(if from.epoch == epoch { from.changes } else { 0 });
        let changes = changes.map(|it| it.record.shared()).filter(|raw| !from.proposed.contains(&RecordId::of(raw)));
        let mut bytes = 0;
        let fits = |record: &Arc<[u8]>| {
            bytes += record.len();
            bytes <= max_bytes
        };
        let mut records: Vec<_> = start.chain(changes).rev().take_while(fits).collect();
        records.reverse();
        records
    }
}

/// Returns the version of an object with its whole history and the given `parts`. The status of controllers and kubelets
/// is left out: a client's write cannot overwrite it.
pub(super) fn version(object: &Object, parts: &Parts) -> Version {
    // Nodes store concurrent changes in different orders, which a sum ignores.
    let hashes = object.changes.iter().map(|change| change.hash).chain(object.epoch.iter().map(|it| it.name.hash));
    let history = hashes.filter_map(|hash| hash.first_chunk().copied()).map(u128::from_le_bytes);
    let digest = Sha256::new_with_prefix(history.fold(0, u128::wrapping_add).to_be_bytes());
    *digest.chain_update(beside_history(parts)).finalize().first_chunk().expect("a digest has 32 bytes")
}

/// Returns a digest of the parts that clients write outside the document.
pub(super) fn beside_history(parts: &Parts) -> [u8; 32] {
    let mut digest = Sha256::new();
    let registers = [Slot::CaretakerStatus, Slot::Spec].into_iter().filter_map(|slot| parts.registers.get(&slot));
    for stamp in parts.client_status.values().map(|field| field.stamp).chain(registers.map(|it| it.stamp)) {
        digest.update(stamp.major.to_be_bytes());
        digest.update(stamp.minor.to_be_bytes());
        digest.update(stamp.author.0);
    }
    if let Some(mark) = &parts.mark {
        digest.update(mark.at.to_be_bytes());
        digest.update(mark.grace.unwrap_or(-1).to_be_bytes());
    }
    digest.finalize().into()
}
