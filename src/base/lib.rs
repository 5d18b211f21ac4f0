//! Identifiers, time values, feature levels and cryptographic keys that every other crate uses.

pub mod crypto;
pub mod features;
pub mod ids;
pub mod time;
pub mod transport;
