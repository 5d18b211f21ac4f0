//! Explains what a cluster does, and predicts what it would do. Every answer is a function of a Snapshot.
//!
//! `why` and `what_if` run in the API server on a `Scope`: a Snapshot with the rights of the user who asks. `what_if`
//! runs the real controllers and scheduler on a copy.

pub mod addresses;
pub mod apps;
mod coverage;
pub mod doctor;
pub mod finding;
pub mod naming;
pub mod notify;
pub mod only_copies;
mod origin;
pub mod preflight;
pub mod reference;
mod replica_images;
pub mod rollback;
mod views;
pub mod what_if;
pub mod why;
pub mod words;

pub use finding::{Finding, ObjectRef, Report, Severity};
