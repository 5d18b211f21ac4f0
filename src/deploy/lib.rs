//! Plans and applies Compose projects and manifests.
