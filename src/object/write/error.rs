//! Errors of the write path.

use serde_json::Value;

use crate::Kind;
use crate::decode::DecodeError;
use crate::managed::FieldConflict;
use crate::patch::PatchError;
use crate::validation::{Cause, CauseReason, quoted};

/// The reason a write is rejected. Messages are upstream's, and the API layer maps each variant to a status code.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The request is malformed.
    #[error("{0}")]
    BadRequest(String),
    /// The body has an unsupported media type.
    #[error("{0}")]
    UnsupportedMediaType(String),
    /// The object or the patch fails validation.
    #[error("{kind} {name:?} is invalid")]
    Invalid {
        /// API group of the invalid object; empty for core, and if `kind` is empty.
        group: &'static str,
        /// Kind of the invalid object; empty if a patch does not yield a valid object.
        kind: &'static str,
        /// Name of the invalid object; may be empty.
        name: String,
        /// The validation errors; never empty.
        causes: Vec<Cause>,
    },
    /// The patch is well-formed but does not apply, for example because a test fails or a path is missing.
    #[error("{0}")]
    Unprocessable(String),
    /// The request refers to another object with the same name.
    #[error("{0}")]
    Conflict(String),
    /// An apply would change fields that other managers own.
    #[error("{message}")]
    FieldConflicts {
        /// A message that lists all conflicts.
        message: String,
        /// The conflicts; never empty.
        conflicts: Vec<FieldConflict>,
    },
    /// The patch exceeds a limit.
    #[error("{0}")]
    TooLarge(String),
}

impl WriteError {
    /// Returns an `Invalid` error for `object`, unless `causes` is empty.
    pub(super) fn invalid(kind: &Kind, object: &Value, causes: Vec<Cause>) -> Result<(), Self> {
        if causes.is_empty() {
            return Ok(());
        }
        let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        Err(Self::Invalid { group: kind.group, kind: kind.kind, name, causes })
    }

    /// Returns the error for a patch that does not yield a valid object.
    pub(super) fn bad_patch(patch_text: &str, why: &str) -> Self {
        let causes = vec![invalid_value("patch", patch_text, why)];
        Self::Invalid { group: "", kind: "", name: String::new(), causes }
    }
}

/// Creates an invalid-value cause for `field`.
pub(super) fn invalid_value(field: &str, value: &str, why: &str) -> Cause {
    let message = format!("Invalid value: {}: {why}", quoted(value));
    Cause { reason: CauseReason::FieldValueInvalid, field: field.to_owned(), message }
}

impl From<DecodeError> for WriteError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Content(why) => Self::BadRequest(why),
            DecodeError::MediaType(why) => Self::UnsupportedMediaType(why),
        }
    }
}

impl From<PatchError> for WriteError {
    fn from(error: PatchError) -> Self {
        match error {
            PatchError::Malformed(why) => Self::BadRequest(why),
            PatchError::Inapplicable(why) => Self::Unprocessable(why),
            PatchError::TestFailed(_) => Self::Unprocessable(error.to_string()),
            PatchError::TooLarge(why) => Self::TooLarge(why),
        }
    }
}
