//! Handlers for the API verbs.

mod admitted;
mod apply;
mod commit;
pub mod delete;
pub mod evict;
mod options;
pub mod read;
pub mod review;
mod reviewed;
pub mod token;
pub mod write;
