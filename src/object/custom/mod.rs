//! Custom resources (apiextensions.k8s.io): CustomResourceDefinitions, and the pruning, defaulting and validation that
//! they imply.
//!
//! A custom kind is only a name. Its CRD, an ordinary object, defines the served versions and their schemas. A node
//! therefore needs no CRD to store, merge or replicate a custom object: in its document, maps merge by key and lists
//! are atomic, regardless of the schema. The schema applies only when a client reads or writes.

/// Finalizer that keeps a CRD until its custom objects have been deleted.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

mod approval;
mod catalog;
mod cel_rules;
mod conversion;
mod defaulting;
mod definition;
mod embedded;
mod formats;
mod intern;
mod json_path;
mod order;
mod path;
mod properties;
mod schema;
mod storage;
mod validate;
#[cfg(test)]
mod validate_tests;
mod version;

pub use approval::{APPROVAL, Approval};
pub use catalog::{Catalog, NameConflict, is_builtin, status};
pub use cel_rules::{Rule, validate_rules};
pub use conversion::{ConversionWebhook, Review};
pub use defaulting::{defaults, normalize_integers, prune, prune_value};
pub use definition::Definition;
pub use formats::{is_known_format, is_valid_string, parse_duration};
pub use intern::{KindNames, MAX_KINDS, kind};
pub use json_path::JsonPath;
pub use order::compare as compare_versions;
pub use path::{at, field_path, put};
pub use properties::Properties;
pub use schema::{Pattern, Range, Schema, Type, ValueValidations, pattern};
pub use storage::{Storage, record_storage_version};
pub use validate::{validate, validate_value};
pub use version::{Column, ScalePaths, Version};
