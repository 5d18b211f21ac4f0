//! Follows git repositories.
