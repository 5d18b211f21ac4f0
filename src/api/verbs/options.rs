//! The options common to all writes: parsing, and their form for webhooks.

use axum::http::{HeaderMap, header};
use jiff::Timestamp;
use serde_json::{Value, json};

use skein_object::write::{FieldValidation, Part, WriteInfo};

use crate::body;
use crate::clock::now;
use crate::params::Params;
use crate::status::Status;

/// Maximum length of a field manager's name in bytes.
const MAX_MANAGER_BYTES: usize = 128;

/// The options common to all writes.
pub struct Options {
    pub(super) dry_run: bool,
    pub(super) validation: FieldValidation,
    /// The field manager, for `managedFields`.
    manager: String,
}

impl Options {
    /// Parses the options. `kind` is their type in `meta.k8s.io/v1`.
    ///
    /// # Errors
    /// 422 for an invalid value.
    pub fn parse(kind: &'static str, headers: &HeaderMap, params: &Params) -> Result<Self, Status> {
        let validation = match params.text("fieldValidation") {
            None | Some("Warn") => FieldValidation::Warn,
            Some("Strict") => FieldValidation::Strict,
            Some("Ignore") => FieldValidation::Ignore,
            Some(other) => {
                let supported = "supported values: \"Ignore\", \"Strict\", \"Warn\"";
                let message = format!("Unsupported value: {other:?}: {supported}");
                return Err(Status::invalid_options(kind, "fieldValidation", message));
            }
        };
        let manager = match params.text("fieldManager") {
            Some(name) if name.len() > MAX_MANAGER_BYTES => {
                let message = format!("Invalid value: {name:?}: may not be more than {MAX_MANAGER_BYTES} bytes");
                return Err(Status::invalid_options(kind, "fieldManager", message));
            }
            Some(name) if name.chars().any(char::is_control) => {
                let message = format!("Invalid value: {name:?}: should only contain printable characters");
                return Err(Status::invalid_options(kind, "fieldManager", message));
            }
            Some(name) => name.to_owned(),
            None => user_agent(headers),
        };
        Ok(Self { dry_run: body::dry_run(kind, params, &[])?, validation, manager })
    }

    /// Returns the `managedFields` attribution for a write of `part`.
    pub fn write_info(&self, part: Part) -> WriteInfo<'_> {
        let now = Timestamp::from_microsecond(now().0).unwrap_or_default();
        WriteInfo { manager: &self.manager, subresource: part.subresource(), now }
    }
}

/// Returns the product name in `User-Agent`, which is the default field manager.
fn user_agent(headers: &HeaderMap) -> String {
    let agent = headers.get(header::USER_AGENT).and_then(|v| v.to_str().ok()).unwrap_or_default();
    agent.split('/').next().unwrap_or_default().chars().take(MAX_MANAGER_BYTES).collect()
}

/// Builds a request's options in `meta.k8s.io/v1` format, for webhooks.
pub fn admission_options(kind: &str, dry_run: bool, manager: Option<&str>) -> Value {
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if dry_run {
        options["dryRun"] = json!(["All"]);
    }
    if let Some(manager) = manager {
        options["fieldManager"] = manager.into();
    }
    options
}
