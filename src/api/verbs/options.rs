//! The options that all writes share, as they are read and as webhooks see them.

use axum::http::{HeaderMap, header};
use jiff::Timestamp;
use serde_json::{Value, json};

use skein_object::write::{By, FieldValidation, Part};

use crate::body;
use crate::clock::now;
use crate::params::Params;
use crate::status::Status;

/// The most bytes of a field manager's name.
const MAX_MANAGER: usize = 128;

/// The options that all writes share.
pub struct Options {
    pub(super) dry_run: bool,
    pub(super) validation: FieldValidation,
    /// Who writes, for the object's managed fields.
    manager: String,
}

impl Options {
    /// Reads them; `kind` is what `meta.k8s.io/v1` calls them.
    ///
    /// # Errors
    /// 422 for what is none of upstream's.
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
            Some(name) if name.len() > MAX_MANAGER => {
                let message = format!("Invalid value: {name:?}: may not be more than {MAX_MANAGER} bytes");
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

    /// Says who writes a part, for the object's managed fields.
    pub fn by(&self, part: Part) -> By<'_> {
        let now = Timestamp::from_microsecond(now().0).unwrap_or_default();
        By { manager: &self.manager, subresource: part.subresource(), now }
    }
}

/// Returns the start of a client's name for itself, who is the manager if it names none.
fn user_agent(headers: &HeaderMap) -> String {
    let agent = headers.get(header::USER_AGENT).and_then(|v| v.to_str().ok()).unwrap_or_default();
    agent.split('/').next().unwrap_or_default().chars().take(MAX_MANAGER).collect()
}

/// Returns the options of a request as `meta.k8s.io/v1` has them.
pub fn shown_options(kind: &str, dry_run: bool, manager: Option<&str>) -> Value {
    let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
    if dry_run {
        options["dryRun"] = json!(["All"]);
    }
    if let Some(manager) = manager {
        options["fieldManager"] = manager.into();
    }
    options
}
