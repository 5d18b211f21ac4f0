//! Who has a say in writes besides the one who writes: webhooks, and policies in expressions.

mod conditions;
mod hook;
mod policy;
mod reach;

pub use conditions::{Conditions, NAMES};
pub use hook::{Hook, Place};
pub use policy::{Binding, Denied, Missing, Params, Policy, faults as policy_faults};
pub use reach::{MatchError, Reach, forms};

/// What is done to an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// It is made.
    Create,
    /// It is changed.
    Update,
    /// It is deleted.
    Delete,
    /// A connection to it is opened: exec, attach, port-forward or proxy.
    Connect,
}

impl Operation {
    /// Returns the word of the API.
    pub fn word(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}
