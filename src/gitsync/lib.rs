//! Follows git repositories.

#![allow(clippy::disallowed_methods)]

mod context;
pub mod git;
pub mod owner;
pub mod report;
mod follower;
mod lease;
mod poll;
mod preview;
mod steps;
mod supervisor;

pub use context::Context;
