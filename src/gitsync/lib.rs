//! Follows git repositories.

#![allow(clippy::disallowed_methods)]

pub mod git;
