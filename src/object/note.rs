//! Notes: the inputs from which Kubernetes Events are recorded.

use skein_base::ids::Uid;

use super::Key;
use super::cause::Cause;

/// An occurrence to report on an object. The node aggregates equal notes into one Event with a count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The object that the Event is about.
    pub regarding: Key,
    /// The uid of that object.
    pub uid: Uid,
    /// The affected part, such as `spec.containers{web}`; empty for the whole object.
    pub field_path: String,
    /// Normal or Warning.
    pub kind: NoteType,
    /// The Event reason, in CamelCase as in Kubernetes (`Scheduled`, `FailedScheduling`, `BackOff`).
    pub reason: &'static str,
    /// Human-readable description.
    pub message: String,
    /// The reporting component, as Kubernetes names it (`default-scheduler`, `kubelet`, `deployment-controller`).
    pub component: &'static str,
    /// The cause, if code branches on more than `reason`.
    pub cause: Option<Box<Cause>>,
}

impl Note {
    /// Sets the cause.
    #[must_use]
    pub fn because(self, cause: Cause) -> Self {
        Self { cause: Some(Box::new(cause)), ..self }
    }
}

/// The `type` of an Event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoteType {
    /// Normal operation.
    Normal,
    /// A possible problem.
    Warning,
}

impl NoteType {
    /// Returns the type as spelled in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}
