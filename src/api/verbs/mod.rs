//! Handlers for the API verbs.

mod admitted;
mod apply;
pub mod bind;
mod commit;
mod decide;
pub mod delete;
pub mod evict;
pub mod filter;
pub mod lists;
mod options;
mod persist;
pub mod read;
pub mod review;
mod reviewed;
pub mod token;
pub mod watch;
pub mod write;
