//! Custom resources (apiextensions.k8s.io): CustomResourceDefinitions, and the pruning, defaulting and validation that
//! they imply.
//!
//! A custom kind is only a name. Its CRD, an ordinary object, defines the served versions and their schemas. A node
//! therefore needs no CRD to store, merge or replicate a custom object: in its document, maps merge by key and lists
//! are atomic, regardless of the schema. The schema applies only when a client reads or writes.

/// Finalizer that keeps a CRD until its custom objects have been deleted.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

mod catalog;
mod definition;
mod fill;
mod formats;
mod intern;
mod judge;
mod order;
mod path;
mod schema;
mod validate;

pub use catalog::{Catalog, NameConflict, is_builtin, status};
pub use definition::{Column, Definition, ScalePaths, Version};
pub use fill::{defaults, prune, normalize_integers};
pub use intern::{MAX_KINDS, KindNames, kind};
pub use judge::{Rule, validate_rules};
pub use path::{JsonPath, at, put};
pub use schema::{Pattern, Range, ValueValidations, Schema, Type, pattern};
pub use validate::{validate, validate_value};
