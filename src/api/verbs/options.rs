//! The options common to all writes: parsing, and their form for webhooks.

use axum::http::{HeaderMap, header};
use jiff::Timestamp;
use serde_json::{Value, json};

use skein_object::admission::Operation;
use skein_object::validation::quoted;
use skein_object::write::{FieldValidation, Part, WriteInfo};

use crate::serving::clock::now;
use crate::serving::params::Params;
use crate::serving::status::{Cause, Details, Status};

/// Maximum length of a field manager's name in bytes.
const MAX_MANAGER_BYTES: usize = 128;

/// The options common to all writes.
pub struct Options {
    pub(super) dry_run: bool,
    pub(super) validation: FieldValidation,
    /// The field manager, for `managedFields`.
    manager: String,
    /// The options as admission sees them for a create.
    of_create: Value,
    /// The options as admission sees them for an update.
    of_update: Value,
}

impl Options {
    /// Parses the options. `kind` is their type in `meta.k8s.io/v1`.
    ///
    /// # Errors
    /// 422 with a cause for each invalid value.
    pub fn parse(kind: &'static str, headers: &HeaderMap, params: &Params) -> Result<Self, Status> {
        let (manager, given) = (params.text("fieldManager"), params.text("fieldValidation"));
        let dry_run: Vec<&str> = params.all("dryRun").collect();
        let validation = match given {
            None | Some("Warn") => Some(FieldValidation::Warn),
            Some("Strict") => Some(FieldValidation::Strict),
            Some("Ignore") => Some(FieldValidation::Ignore),
            Some(_) => None,
        };
        let mut causes = Vec::from_iter(check_patch(headers, params).filter(|_| kind == "PatchOptions"));
        causes.extend(check_manager(manager.unwrap_or_default()));
        causes.extend(check_dry_run(&dry_run));
        let supported = r#""", "Ignore", "Strict", "Warn""#;
        causes.extend(validation.is_none().then(|| unsupported("fieldValidation", &json!(given), supported)));
        reject(kind, causes)?;
        let dry_run = !dry_run.is_empty();
        let shown = |kind| {
            let mut options = admission_options(kind, dry_run, manager);
            given.into_iter().for_each(|given| options["fieldValidation"] = given.into());
            options
        };
        let (of_create, of_update) = (shown("CreateOptions"), shown("UpdateOptions"));
        let manager = manager.map_or_else(|| user_agent(headers), str::to_owned);
        Ok(Self { dry_run, validation: validation.unwrap_or_default(), manager, of_create, of_update })
    }

    /// Returns the options for webhooks and policies, which see a patch as a create or an update.
    pub fn for_admission(&self, operation: Operation) -> &Value {
        if operation == Operation::Create { &self.of_create } else { &self.of_update }
    }

    /// Returns the `managedFields` attribution for a write of `part`.
    pub fn write_info(&self, part: Part) -> WriteInfo<'_> {
        let now = Timestamp::from_microsecond(now().0).unwrap_or_default();
        WriteInfo { manager: &self.manager, subresource: part.subresource(), now }
    }
}

/// Checks that an apply names its manager, and that no other patch is forced.
fn check_patch(headers: &HeaderMap, params: &Params) -> Option<Cause> {
    if crate::serving::body::media_type(headers) == skein_object::write::APPLY {
        let message = "Required value: is required for apply patch".into();
        params.text("fieldManager").is_none().then(|| cause("FieldValueRequired", "fieldManager", message))
    } else {
        let message = "Forbidden: may not be specified for non-apply patch".into();
        params.tristate("force").map(|_| cause("FieldValueForbidden", "force", message))
    }
}

/// Checks the length of a field manager's name, and reports its first unprintable character.
fn check_manager(name: &str) -> impl Iterator<Item = Cause> {
    let message = format!("Too long: may not be more than {MAX_MANAGER_BYTES} bytes");
    let too_long = (name.len() > MAX_MANAGER_BYTES).then(|| cause("FieldValueTooLong", "fieldManager", message));
    let unprintable = name.char_indices().find(|(_, c)| !is_printable(*c)).map(|(at, c)| {
        let message =
            format!("Invalid value: {}: invalid character U+{:04X} (at position {at})", quoted(name), u32::from(c));
        cause("FieldValueInvalid", "fieldManager", message)
    });
    too_long.into_iter().chain(unprintable)
}

fn is_printable(c: char) -> bool {
    c == ' ' || !(c.is_control() || c.is_whitespace())
}

/// Checks the values of `dryRun`.
pub fn check_dry_run(values: &[&str]) -> Option<Cause> {
    values.iter().any(|value| *value != "All").then(|| unsupported("dryRun", &json!(values), "\"All\""))
}

/// Returns the cause for a `value` that is none of the `supported` ones.
pub fn unsupported(field: &str, value: &Value, supported: &str) -> Cause {
    cause("FieldValueNotSupported", field, format!("Unsupported value: {value}: supported values: {supported}"))
}

/// Returns a cause for an invalid option.
pub fn cause(reason: &str, field: &str, message: String) -> Cause {
    Cause { reason: reason.into(), message, field: field.into() }
}

/// Fails with 422 if there are `causes`. `kind` is the type of the options.
pub fn reject(kind: &'static str, causes: Vec<Cause>) -> Result<(), Status> {
    if causes.is_empty() {
        return Ok(());
    }
    Err(Status::invalid(Details { group: "meta.k8s.io", kind, causes, ..Details::default() }))
}

/// Returns the product name in `User-Agent`, which is the default field manager.
fn user_agent(headers: &HeaderMap) -> String {
    let agent = headers.get(header::USER_AGENT).and_then(|v| v.to_str().ok()).unwrap_or_default();
    agent.split('/').next().unwrap_or_default().chars().filter(|c| is_printable(*c)).take(MAX_MANAGER_BYTES).collect()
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
