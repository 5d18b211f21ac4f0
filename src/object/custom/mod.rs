//! Custom resources (apiextensions.k8s.io): CustomResourceDefinitions, and the pruning, defaulting and validation that
//! they imply.
//!
//! A custom kind is only a name. Its CRD, an ordinary object, defines the served versions and their schemas. A node
//! therefore needs no CRD to store, merge or replicate a custom object: in its document, maps merge by key and lists
//! are atomic, regardless of the schema. The schema applies only when a client reads or writes.

/// Finalizer that keeps a CRD until its custom objects have been deleted.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

mod catalog;
mod cel_rules;
mod defaulting;
mod definition;
mod formats;
mod intern;
mod order;
mod path;
mod schema;
mod validate;

pub use catalog::{Catalog, NameConflict, is_builtin, status};
pub use cel_rules::{Rule, validate_rules};
pub use defaulting::{defaults, normalize_integers, prune};
pub use definition::{Column, Definition, ScalePaths, Version};
pub use intern::{KindNames, MAX_KINDS, kind};
pub use path::{JsonPath, at, put};
pub use schema::{Pattern, Range, Schema, Type, ValueValidations, pattern};
pub use validate::{validate, validate_value};
