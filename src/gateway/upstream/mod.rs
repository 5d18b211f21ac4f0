//! Backends, and the options for reaching them.

pub(super) mod affinity;
mod backend;
pub(super) mod compression;
pub(super) mod options;

pub use backend::{BackendAddress, BackendTls, BackendTlsOptions, Roots, Upstream};
