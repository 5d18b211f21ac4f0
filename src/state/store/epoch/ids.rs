//! Identifiers of epochs, and of the records that an epoch covers.

use skein_base::ids::NodeId;

use crate::store::document::Hash;

/// Identifies a record by its author, the author's run, and its sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial {
    /// The node that wrote the record.
    pub author: NodeId,
    /// The node's run.
    pub incarnation: u64,
    /// The sequence number within the run.
    pub seq: u64,
}

/// Identifies an epoch. An object's first epoch, in which it was created, has no name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EpochName {
    /// The epoch number, starting at 2.
    pub number: u64,
    /// The hash of the base change, which depends on the object, the number, the heads and the contents.
    pub hash: Hash,
}
