//! What the leader can be asked for.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use skein_auth::trust::ring::Private;
use skein_auth::trust::{Credential, Declined};

use super::Petition;

/// What became of an order: sentences for who gave it.
pub type Done = Result<String, Declined>;

/// An order. A worker may only leave, and petition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Order {
    /// Take a member out.
    Remove {
        /// Its name.
        node: String,
        /// Of a machine that may be in wrong hands: the authority that is to follow, should it have held the key.
        lost: Option<Succession>,
    },
    /// Revoke the certificate whose serial number begins so.
    Revoke(String),
    /// Revoke all that a user has.
    Bar(String),
    /// Note that a certificate is in use.
    Seen(Credential),
    /// Keep the first authority, whose key has been in identities so far.
    Entrust {
        /// Its certificate.
        certificate: String,
        /// Its key.
        key: Private,
    },
    /// Replace the authority.
    Succeed {
        /// By which.
        succession: Succession,
        /// For how long clients of former ones are still believed.
        overlap: Duration,
    },
    /// Make a new key for Secrets.
    Turn,
    /// Have members be sparing with words, or no more.
    Pace {
        /// Which.
        slow: bool,
    },
    /// Make a change for a worker.
    Petition(Petition),
}

/// A new authority. It is made where the order is given, since that takes a random source. All is in PEM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    /// The one that it follows.
    pub after: String,
    /// Its certificate.
    pub certificate: String,
    /// Its key.
    pub key: Private,
    /// Its certificate as the former one signs it; empty if nobody has that key any more.
    pub bridge: String,
}
