//! Explains what a cluster does, and predicts what it would do. Every answer is a function of a Snapshot.

pub mod doctor;
pub mod finding;
pub mod notify;
pub mod reference;
pub mod rollback;
pub mod scope;
pub mod text;
mod views;
pub mod what_if;
pub mod why;

pub use finding::{Finding, ObjectRef, Report, Severity};
pub use scope::{Lookup, Rights, Scope};
