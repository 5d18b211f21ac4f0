//! Orders: the administrative commands that only the leader can execute.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use skein_auth::trust::ring::PrivateKeyPem;
use skein_auth::trust::{Credential, Declined};
use skein_base::ids::Uid;

/// The result of an order: a message for the requester, or the reason it was declined.
pub type OrderResult = Result<String, Declined>;

/// A command for the leader. A worker may only remove itself and forward writes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Order {
    /// Removes a member.
    Remove {
        /// The member's name.
        node: String,
        /// Set if the machine may be compromised: the CA to switch to if it held the CA key.
        lost: Option<CaRotation>,
    },
    /// Revokes the certificate whose serial number starts with this prefix.
    Revoke(String),
    /// Revokes all certificates of a user.
    #[serde(rename = "bar")]
    RevokeUser(String),
    /// Records that a certificate is in use.
    Seen(Credential),
    /// Moves the first CA, whose key was kept in the identity files so far, into the key ring.
    #[serde(rename = "entrust")]
    ImportCa {
        /// The CA certificate.
        certificate: String,
        /// The CA's private key.
        key: PrivateKeyPem,
    },
    /// Replaces the CA.
    #[serde(rename = "succeed")]
    RotateCa {
        /// The new CA.
        #[serde(rename = "succession")]
        rotation: CaRotation,
        /// The time for which client certificates from former CAs stay valid.
        overlap: Duration,
    },
    /// Rotates the encryption key for Secrets.
    #[serde(rename = "turn")]
    RotateKey,
    /// Switches the slow probe rate (`agent pace slow`) on or off.
    Pace {
        /// Whether to use the slow rate.
        slow: bool,
    },
    /// Applies a change on behalf of a worker.
    #[serde(rename = "petition")]
    ForwardedWrite(ForwardedWrite),
}

/// A replacement CA, in PEM. It is generated where the order is issued, because that needs a source of randomness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRotation {
    /// The certificate of the CA being replaced.
    #[serde(rename = "after")]
    pub replaces: String,
    /// The new CA certificate.
    pub certificate: String,
    /// The new CA's private key.
    pub key: PrivateKeyPem,
    /// The new certificate cross-signed by the former CA, or empty if that key is no longer available.
    #[serde(rename = "bridge")]
    pub cross_signed: String,
}

/// A change that a worker forwards to the leader. Resource versions are local to each node, so it describes the
/// difference and not a base version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ForwardedWrite {
    /// Creates the object.
    Create(Value),
    /// Applies a merge patch.
    Edit(Uid, Value),
    /// Replaces the status if it still has the given digest.
    Report(Uid, String, Value),
    /// Deletes the object.
    Delete(Uid),
}
