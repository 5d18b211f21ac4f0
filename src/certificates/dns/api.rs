//! The types that all DNS providers share.

use std::fmt::Display;

/// A change of one value. Other values of the same name are left alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Edit {
    Add,
    Remove,
}

/// A failed change. Its message is shown to tenants, so it holds no address and no credential.
#[derive(Clone, Debug)]
pub(super) struct ApiError {
    pub why: String,
    /// Whether it is certain that nothing has changed.
    pub is_definite: bool,
}

impl ApiError {
    pub fn definite(why: impl Display) -> Self {
        Self { why: why.to_string(), is_definite: true }
    }

    pub fn uncertain(why: impl Display) -> Self {
        Self { why: why.to_string(), is_definite: false }
    }
}
