//! The keys of the Compose Specification, and the passes over a document that follow them.

pub mod expand;
pub mod finish;
pub mod merge;
pub mod schema;
pub mod shape;
