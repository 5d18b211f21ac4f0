//! Identity and trust: membership records and removals, join tokens, certificates and their revocation, kubeconfigs,
//! service account and OIDC tokens, and the distribution of the cluster's keys.
//!
//! This module is sans-IO. It builds and parses certificates, with keys and time passed in as values. It generates no
//! keys, opens no files and verifies no X.509 chains, which rustls does in the `api` module.

pub mod admission;
pub mod advertised;
mod base64_text;
pub mod ca;
pub mod credential;
pub mod csr;
#[doc(hidden)]
pub mod fixtures;
pub mod grant;
pub mod invitation;
mod jws;
pub mod kubeconfig;
pub mod member;
pub mod oidc;
pub mod recovery;
pub mod removal;
pub mod ring;
mod role;
pub mod service_account;
mod signed;
mod state;
pub mod token;
pub mod token_key;
pub mod user;

pub use admission::{Admission, Declined, JoinRefusal, JoinRequest};
pub use ca::{Ca, CaBundle};
pub use credential::Credential;
pub use invitation::{Invitation, Presented};
pub use kubeconfig::{Context, Kubeconfig};
pub use member::{BadMember, ClusterSettings, Member, Members, SignedMember, VerifiedMember};
pub use recovery::Recovery;
pub use removal::Removal;
pub use ring::KeyRing;
pub use role::Role;
pub use service_account::Issuer;
pub use state::TrustState;
pub use token::{BadToken, Token, TokenId};
pub use user::User;

/// The group whose members may do everything, regardless of RBAC rules.
pub const ADMINS: &str = "system:masters";

/// An error creating or parsing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The certificate library returned an error.
    #[error("{what}: {source}")]
    Certificate {
        /// The item being created or parsed.
        what: String,
        /// The library's error.
        source: rcgen::Error,
    },
    /// A certificate cannot be parsed.
    #[error("not a certificate: {0}")]
    Unreadable(String),
    /// A CA's certificate and key do not match.
    #[error("the CA key does not match its certificate")]
    ForeignKey,
    /// The certificate has no common name, so it identifies no user.
    #[error("the certificate names no user: its subject has no common name")]
    Nameless,
    /// The user has more groups than a subject can carry.
    #[error("user {user:?} has {count} groups, but a certificate carries at most {max}", max = user::MAX_GROUPS)]
    TooManyGroups {
        /// The user.
        user: String,
        /// The number of groups given.
        count: usize,
    },
    /// A signing request asks for the `system:masters` group, which is never granted that way.
    #[error("use of kubernetes.io/kube-apiserver-client signer with {ADMINS} group is not allowed")]
    Administrators,
    /// The time is out of range for a certificate.
    #[error("the time {0} cannot be written into a certificate")]
    Time(skein_base::time::Wall),
}
