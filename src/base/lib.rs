//! Identifiers, time values, image references, feature levels and cryptographic keys that every other crate uses.

pub mod crypto;
pub mod duration;
pub mod features;
pub mod ids;
pub mod image;
pub mod order;
pub mod time;
pub mod transport;
