//! Plans and applies Compose projects and manifests.

pub mod job;
