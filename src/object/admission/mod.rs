//! Dynamic admission control: admission webhooks and CEL-based ValidatingAdmissionPolicies.

mod conditions;
mod hook;
mod matcher;
mod policy;

pub use conditions::{Conditions, VARIABLES};
pub use hook::{Hook, WebhookTarget};
pub use matcher::{MatchError, RequestMatcher, served_versions};
pub use policy::{Binding, Denied, ParamNotFoundAction, ParamRef, Policy, compile_errors as policy_compile_errors};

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
