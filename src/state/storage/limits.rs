//! The claim conditions about the limits of a synchronous volume's own file system. The primary writes them.

use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_object::keys;
use skein_object::typed::{Metadata, Object};

use crate::store::Change;

use super::replicas::set;
use super::{Claim, bytes};

/// The condition of a volume that cannot outgrow its claim. It outlasts the volume's file, which a rollback or a
/// failover may replace by a directory, and it goes into backups.
pub const SIZE_ENFORCED: &str = "SizeEnforced";
/// The condition of a volume that has room, and next to no inodes for further files.
pub const INODES_EXHAUSTED: &str = "InodesExhausted";
/// The condition of a volume whose helper has outlived an upgrade, and tracks no changes.
pub const OLDER_HELPER: &str = "OlderHelper";

/// The limit of data that a restore has staged. Its claim asks for next to no room, so it names the limit apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Staged(pub Option<i64>);

impl Staged {
    /// Returns `None` for any other claim. A tenant cannot create one in that namespace to escape its own limit.
    pub fn of(claim: &Claim) -> Option<Self> {
        let is_staging = claim.entry.key.namespace == "kube-system" && claim.entry.labels.contains_key(keys::RESTORING);
        let limit = bytes(&claim.object["spec"]["resources"]["limits"]["storage"]);
        is_staging.then_some(Self(Some(limit).filter(|bytes| *bytes > 0)))
    }
}

/// Returns whether the app of a claim, given as JSON, is known to live within the claim's size.
pub fn is_used_to_its_size(claim: &Value) -> bool {
    Object::of(claim).condition(SIZE_ENFORCED).is_some()
        || Metadata::of_object(claim).annotation(keys::ENFORCE_SIZE) == Some("true")
}

/// Returns the change that reports whether the volume's size is enforced.
pub fn report_size(claim: &Claim, is_enforced: bool, now: Wall) -> Option<Change> {
    set(claim, SIZE_ENFORCED, is_enforced.then(|| json!({"status": "True", "reason": "Synchronous"})), now)
}

/// Returns the change that reports that a volume with this number of `inodes` has used them up, or that it has not.
pub fn report_inodes(claim: &Claim, inodes: Option<u64>, now: Wall) -> Option<Change> {
    let condition = inodes.map(|inodes| {
        let message = format!("Its file system has {inodes} inodes, one for each file, directory and link.");
        json!({"status": "True", "reason": "TooManyFiles", "message": message})
    });
    set(claim, INODES_EXHAUSTED, condition, now)
}

/// Returns the change that reports whether the volume has an [`OLDER_HELPER`].
pub fn report_helper(claim: &Claim, is_older: bool, now: Wall) -> Option<Change> {
    let message = "An older Skein has mounted it. Until it moves or its machine restarts, its rollbacks copy all data, and \
                   its replica is out of sync while it moves.";
    let condition = json!({"status": "True", "reason": "MountedBeforeUpgrade", "message": message});
    set(claim, OLDER_HELPER, is_older.then_some(condition), now)
}
