//! Follows git repositories.

#![allow(clippy::disallowed_methods)]

pub mod git;
mod context;

pub use context::Context;
