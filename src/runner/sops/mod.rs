//! Decrypts files of SOPS with age keys.

mod keys;

pub use keys::{generate_identity, recipient};
