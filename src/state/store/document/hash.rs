//! The hash that identifies a change.

/// The hash of a change.
pub type Hash = [u8; 32];
