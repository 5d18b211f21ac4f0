//! Resolves Compose files to a project.
