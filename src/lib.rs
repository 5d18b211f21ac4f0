//! Skein: a peer-to-peer, masterless container orchestrator that serves the Kubernetes API.
//!
//! This is the root crate of the workspace. It wires the `skein-*` crates into the `agent` binary. Sans-IO crates make
//! the decisions: they take time, randomness and messages as values and return effects as values. I/O crates carry the
//! effects out. `docs/architecture.md` is the map.

pub mod agent;
pub mod cli;
pub mod config;
pub mod disk;
#[doc(hidden)]
pub mod fuzzing;
