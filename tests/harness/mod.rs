//! Shared test harness: a complete node on virtual time.

mod config;
mod machine;

pub use machine::Machine;
