//! Skein: a peer-to-peer, masterless container orchestrator that serves the Kubernetes API.
//!
//! The root package builds the binary `agent` and holds the tests of the whole. Its library has only the fuzz targets.
//! `docs/architecture.md` is the map.

#[doc(hidden)]
pub mod fuzzing;
