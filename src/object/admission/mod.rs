//! Dynamic admission control: admission webhooks, and the CEL-based validating and mutating admission policies.

mod conditions;
mod expression;
mod hook;
mod matcher;
mod mutating;
mod policy;
mod scope;
pub mod status;
mod validating;

pub use conditions::Conditions;
pub use expression::Context;
pub use hook::{Hook, WebhookTarget};
pub use matcher::{MatchError, RequestMatcher, served_versions};
pub use mutating::{MutationError, Mutations, ObjectType};
pub use policy::{Binding, ParamNotFoundAction, ParamRef, Policy};
pub(crate) use scope::Scope;
pub use validating::{Denied, Validations, Verdict};

/// The operation of an admission request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The object is created.
    Create,
    /// The object is updated.
    Update,
    /// The object is deleted.
    Delete,
    /// A connection to the object is opened: exec, attach, port-forward or proxy.
    Connect,
}

impl Operation {
    /// Returns the operation as spelled in the API, such as `CREATE`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}
