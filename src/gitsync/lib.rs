//! Follows git repositories.

#![allow(clippy::disallowed_methods)]

mod context;
pub mod git;
pub mod owner;
pub mod report;

pub use context::Context;
