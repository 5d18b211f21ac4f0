//! Request and response types of the store.

use std::sync::Arc;

use serde_json::Value;

use skein_base::ids::{Revision, Uid};
use skein_object::Key;

use crate::store::view::Entry;

/// A request to change one object. Its payload has already been defaulted and validated by `skein_object::write`.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Creates an object. The store assigns the uid, creation time and similar fields. `status` is kept only if the
    /// author may write it for this kind.
    Create {
        /// The object's key.
        key: Key,
        /// The whole object.
        object: Value,
    },
    /// Replaces an object's intent (metadata and spec, but not status).
    Update {
        /// The object's key.
        key: Key,
        /// The new object.
        object: Value,
        /// The precondition.
        when: Precondition,
    },
    /// Replaces an object's status.
    Status {
        /// The object's key.
        key: Key,
        /// The new value of `.status`.
        status: Value,
        /// The precondition.
        when: Precondition,
    },
    /// Replaces an object's intent and status in one step.
    Whole {
        /// The object's key.
        key: Key,
        /// The new object. Its `status` field is ignored.
        object: Value,
        /// The new value of `.status`.
        status: Value,
        /// The precondition.
        when: Precondition,
    },
    /// Binds a pod to a node: as a decision of the leader or a caretaker, or as intent for a client.
    Bind {
        /// The pod.
        key: Key,
        /// The precondition.
        when: Precondition,
        /// The node's name.
        node: String,
    },
    /// Deletes an object with Kubernetes semantics. An object with a grace period or finalizers is marked first, and is
    /// removed by the kubelet or when its last finalizer is cleared.
    Delete {
        /// The object's key.
        key: Key,
        /// The deletion options.
        options: DeleteOptions,
    },
    /// Writes an object's tombstone immediately, ignoring its grace period and finalizers.
    Remove {
        /// The object's key.
        key: Key,
        /// The precondition.
        when: Precondition,
    },
}

impl Change {
    /// Returns the key of the target object.
    pub fn key(&self) -> &Key {
        match self {
            Self::Create { key, .. }
            | Self::Update { key, .. }
            | Self::Status { key, .. }
            | Self::Whole { key, .. }
            | Self::Bind { key, .. }
            | Self::Delete { key, .. }
            | Self::Remove { key, .. } => key,
        }
    }
}

/// The state that a change expects to find. An empty precondition matches any state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Precondition {
    /// The required uid.
    pub uid: Option<Uid>,
    /// The required revision. The object must also have no unpublished changes to its intent.
    pub revision: Option<Revision>,
}

impl Precondition {
    /// Requires the object to have the uid and revision of `entry`.
    pub fn unchanged(entry: &Entry) -> Self {
        Self { uid: Some(entry.uid), revision: Some(entry.revision) }
    }

    /// Requires the object to have the uid of `entry`, at any revision.
    pub fn same(entry: &Entry) -> Self {
        Self { uid: Some(entry.uid), revision: None }
    }
}

/// The supported subset of Kubernetes' `DeleteOptions`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// The precondition.
    pub when: Precondition,
    /// The grace period in seconds, or `None` for the kind's default.
    pub grace_seconds: Option<i64>,
    /// The propagation policy, or `None` for the kind's default.
    pub propagation: Option<Propagation>,
}

/// The policy for the dependents of a deleted object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// Dependents are kept and lose their owner.
    Orphan,
    /// Dependents are deleted after the owner.
    Background,
    /// Dependents are deleted before the owner.
    Foreground,
}

/// The published result of a change.
#[derive(Clone, Debug, PartialEq)]
pub struct Committed {
    /// The object after the change, or its last state if it was removed.
    pub entry: Arc<Entry>,
    /// Whether the object was removed.
    pub removed: bool,
}

/// The reason a change was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// There is no such object.
    #[error("{key} not found")]
    NotFound {
        /// The object.
        key: Key,
    },
    /// The name is taken.
    #[error("{key} already exists")]
    AlreadyExists {
        /// The object.
        key: Key,
    },
    /// The object was modified concurrently. The caller should read it again and retry.
    #[error("{key} has been modified")]
    Stale {
        /// The object.
        key: Key,
    },
    /// The object's uid does not match the precondition.
    #[error("{key} has uid {found}, not {given}")]
    UidMismatch {
        /// The object.
        key: Key,
        /// The expected uid.
        given: Uid,
        /// The actual uid.
        found: Uid,
    },
    /// The object is a projection, which each node computes locally. It cannot be written.
    #[error("{key} is computed by the cluster and cannot be written")]
    Projection {
        /// The object.
        key: Key,
    },
    /// The object's namespace does not exist.
    #[error("namespaces {namespace:?} not found")]
    NoNamespace {
        /// The object.
        key: Key,
        /// The namespace's name.
        namespace: String,
    },
    /// The object's namespace is being deleted.
    #[error("{key} cannot be created in namespace {namespace:?} because it is being terminated")]
    NamespaceTerminating {
        /// The object.
        key: Key,
        /// The namespace's name.
        namespace: String,
    },
    /// A value failed a check that needs cluster state, such as an address already in use or an exhausted range.
    #[error("{key}: {field}: {message}")]
    Invalid {
        /// The object.
        key: Key,
        /// The field path, such as `spec.ports[0].nodePort`.
        field: String,
        /// The offending value.
        value: String,
        /// The reason the value is invalid.
        message: String,
    },
    /// The cluster's feature level is too low: some members could not read the object.
    #[error("{message}")]
    NotYet {
        /// The object.
        key: Key,
        /// A message naming the required level.
        message: String,
    },
    /// The request is not permitted.
    #[error("{key}: {message}")]
    Forbidden {
        /// The object.
        key: Key,
        /// The reason.
        message: String,
    },
    /// Admission refuses the object, for a cause that callers branch on.
    #[error("{key}: {why}")]
    Denied {
        /// The object.
        key: Key,
        /// The refusal.
        why: skein_object::cause::Failure,
    },
    /// The change needs a leader and a quorum of voters, which are currently unavailable. Nothing was written.
    #[error("{key}: {message}")]
    NoLeader {
        /// The object.
        key: Key,
        /// The reason.
        message: String,
    },
    /// The leader did not get to the change in time. Nothing was written.
    #[error("the leader is catching up or has too many writes to decide: try again")]
    Busy {
        /// The object.
        key: Key,
    },
    /// The change was proposed to the quorum, but its outcome is unknown. The caller should read the object again.
    #[error("{key}: {message}")]
    Unknown {
        /// The object.
        key: Key,
        /// The reason.
        message: String,
    },
    /// The quorum registers have no space left for the object.
    #[error("{key}: {message}")]
    NoSpace {
        /// The object.
        key: Key,
        /// The reason.
        message: String,
    },
    /// The node is temporarily unable to accept writes.
    #[error("{message}")]
    Unavailable {
        /// The reason.
        message: String,
    },
}
