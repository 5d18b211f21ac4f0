//! The one owner of the host's firewall.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod iptables;
pub mod redirect;

pub use iptables::{FirewallError, Rule};
