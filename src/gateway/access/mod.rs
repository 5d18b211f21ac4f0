//! Logins, client certificates and limits, and the Secrets that they read.

pub(super) mod ciphers;
pub(super) mod hosts;
pub(super) mod passwords;
mod settings;
mod sources;

#[cfg(test)]
mod tests;

pub use settings::{Auth, AuthCache, BasicAuth, ClientCert, Handshake, Limits, Rate, VerifyClient, ranges};
