//! The previous certificate of a Secret. It goes on serving the hosts that could not be proved for the current one, so
//! that a failure of one name neither holds up the others nor takes its own site down.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use skein_base::time::Wall;

use crate::{Leaf, TlsPair, data};

use super::names::{covers, is_wildcard};

const CHAIN_KEY: &str = "previous.crt";
const PRIVATE_KEY: &str = "previous.key";

/// Returns the previous certificate in `secret`, if it has one.
pub(crate) fn previous_pair(secret: &Value) -> Option<TlsPair> {
    let pair = TlsPair { chain: data(secret, CHAIN_KEY), key: data(secret, PRIVATE_KEY) };
    (!pair.chain.is_empty()).then_some(pair)
}

/// The requested hosts that a certificate serves.
#[derive(Clone, Debug)]
pub(super) struct Coverage {
    /// The hosts, sorted.
    pub hosts: Vec<String>,
    pub expiry: Wall,
}

impl Coverage {
    /// Returns those of the sorted `hosts` that `pair` is valid for.
    pub fn of<'a>(pair: &TlsPair, hosts: impl Iterator<Item = &'a String>) -> Option<Self> {
        let Leaf { mut names, not_after, .. } = Leaf::of(&pair.chain)?;
        names.sort();
        Some(Self { hosts: hosts.filter(|host| covers(&names, host)).cloned().collect(), expiry: not_after })
    }

    /// Returns whether the certificate serves `host` at `now`.
    pub fn serves(&self, host: &str, now: Wall) -> bool {
        now < self.expiry && covers(&self.hosts, host)
    }

    /// Counts the wildcards, and all hosts, that it serves at `now` and a certificate for `names` does not.
    pub fn beyond(&self, names: &[String], now: Wall) -> (usize, usize) {
        let lost = self.hosts.iter().filter(|host| now < self.expiry && !covers(names, host));
        (lost.clone().filter(|host| is_wildcard(host)).count(), lost.count())
    }
}

pub(super) fn store(secret: &mut Value, pair: &TlsPair) {
    secret["data"][CHAIN_KEY] = STANDARD.encode(&pair.chain).into();
    secret["data"][PRIVATE_KEY] = STANDARD.encode(&pair.key).into();
}
