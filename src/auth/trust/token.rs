//! Join tokens: a single string that names the cluster, lists addresses to dial, and proves that a member issued the
//! invitation.
//!
//! A token is signed by the member that creates it, so nothing is stored until it is used. Its 128-bit id then goes
//! into the new member's record, which spends it. Until it is spent or expires, anyone who has the string can join, so
//! it is never logged.
//!
//! The text is `SK1` followed by, in base64url: cluster (32 bytes), issuer (32), id (16), expiry in seconds (5),
//! address count (1), addresses (6 each), the issuer's signature over all of that (64), and a checksum (4). A
//! restricted token starts with `SK2` and has the role (1) and the allowed address range (5, or 17 for IPv6) after the
//! addresses. Both are bearer tokens. From feature level 8 on, [`super::invitation`] wraps the same body in a token
//! that is not.

use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use skein_base::ids::{ClusterId, NodeId};
use skein_base::time::Wall;

use super::role::Role;

/// Maximum number of addresses in a token. Further ones are dropped to keep it short.
pub const MAX_ADDRESSES: usize = 8;

/// Maximum length of a token, excluding whitespace.
const MAX_TEXT_CHARS: usize = 512;
const MARK: &str = "SK";
const VERSION: &str = "1";
/// The version of a token with a role or range, which an older build must not mistake for an unrestricted one.
const RESTRICTED_VERSION: &str = "2";
/// Prepended before signing, so that a signature for another purpose cannot be used.
const CONTEXT: &[u8] = b"skein token 1\0";
const SIGNATURE_BYTES: usize = 64;
const CHECKSUM_BYTES: usize = 4;

/// A token's 128-bit secret, which also identifies it once spent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenId(pub [u8; 16]);

impl std::fmt::Debug for TokenId {
    /// Omits the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenId(..)")
    }
}

/// The contents of a join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The cluster to join.
    pub cluster: ClusterId,
    /// The member that issued the token.
    pub issuer: NodeId,
    /// The token's secret id.
    pub id: TokenId,
    /// The expiry time, encoded in whole seconds.
    pub expires: Wall,
    /// Members' addresses, best first. At most [`MAX_ADDRESSES`] are encoded.
    pub addresses: Vec<SocketAddrV4>,
    /// The role that the token grants.
    pub role: Role,
    /// The address range that the joining machine must connect from.
    pub from: Option<IpNet>,
}

/// An error parsing or verifying a join token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadToken {
    /// The text is not a join token.
    #[error("this is not a join token: tokens from `agent token create` begin with {MARK}")]
    Foreign,
    /// The token has an unsupported version.
    #[error(
        "the join token has version {0}, but this agent reads versions 1 to 4: run the same version on all machines"
    )]
    Version(u8),
    /// The token is truncated or mistyped.
    #[error("the join token is truncated or mistyped: copy all of it")]
    Damaged,
    /// The token is intact but not signed by its named issuer.
    #[error("the join token is not signed by the member that it names: it is forged")]
    Forged,
    /// A token of version 3 or 4 came without a proof for the joining machine's key.
    #[error("the join token has no valid proof for this machine's key")]
    Unproved,
}

impl Token {
    /// Encodes and signs the token as a single word, for copying and pasting. Parsing ignores any whitespace in it.
    pub fn text(&self, key: &SigningKey) -> String {
        let mut bytes = self.body();
        let signature = key.sign(&signed(&bytes));
        bytes.extend(signature.to_bytes());
        bytes.extend(checksum(&bytes));
        format!(
            "{MARK}{}{}",
            if self.is_restricted() { RESTRICTED_VERSION } else { VERSION },
            URL_SAFE_NO_PAD.encode(bytes)
        )
    }

    /// Returns whether the token restricts the role or the address range.
    pub fn is_restricted(&self) -> bool {
        self.role != Role::Voter || self.from.is_some()
    }

    /// Parses a bearer token and verifies its checksum and signature. [`super::Members::admit`] checks that the issuer
    /// is a member and that the token is neither expired nor spent.
    ///
    /// # Errors
    /// Returns a [`BadToken`], which never includes the token's text.
    pub fn parse(text: &str) -> Result<Self, BadToken> {
        let word: String = text.chars().filter(|c| !c.is_whitespace()).take(MAX_TEXT_CHARS + 1).collect();
        let rest = word.strip_prefix(MARK).ok_or(BadToken::Foreign)?;
        let is_restricted = rest.starts_with(RESTRICTED_VERSION);
        let Some(rest) = rest.strip_prefix(VERSION).or_else(|| rest.strip_prefix(RESTRICTED_VERSION)) else {
            let digit = rest.chars().next().and_then(|c| c.to_digit(10)).ok_or(BadToken::Foreign)?;
            let version = u8::try_from(digit).map_err(|_| BadToken::Foreign)?;
            return Err(if matches!(version, 3 | 4) { BadToken::Unproved } else { BadToken::Version(version) });
        };
        let bytes = URL_SAFE_NO_PAD.decode(rest).map_err(|_| BadToken::Damaged)?;
        let (bytes, sum) = split_end(&bytes, CHECKSUM_BYTES)?;
        if checksum(bytes) != sum {
            return Err(BadToken::Damaged);
        }
        let (body, signature) = split_end(bytes, SIGNATURE_BYTES)?;
        let token =
            Self::of_body(body).filter(|token| token.is_restricted() == is_restricted).ok_or(BadToken::Damaged)?;
        token.verify(body, signature)?;
        Ok(token)
    }

    fn verify(&self, body: &[u8], signature: &[u8]) -> Result<(), BadToken> {
        let key = VerifyingKey::from_bytes(&self.issuer.0).map_err(|_| BadToken::Forged)?;
        let signature = Signature::from_slice(signature).map_err(|_| BadToken::Forged)?;
        key.verify_strict(&signed(body), &signature).map_err(|_| BadToken::Forged)
    }

    pub(super) fn body(&self) -> Vec<u8> {
        let addresses = &self.addresses[..self.addresses.len().min(MAX_ADDRESSES)];
        let seconds = u64::try_from(self.expires.0.div_euclid(1_000_000)).unwrap_or_default();
        let mut body = [&self.cluster.0[..], &self.issuer.0, &self.id.0, &seconds.to_be_bytes()[3..]].concat();
        body.push(u8::try_from(addresses.len()).expect("there are MAX_ADDRESSES at most"));
        for address in addresses {
            body.extend(address.ip().octets());
            body.extend(address.port().to_be_bytes());
        }
        if self.is_restricted() {
            let from = self.from.unwrap_or_default();
            body.push(self.role.number());
            match from.network() {
                IpAddr::V4(network) => body.extend(network.octets()),
                IpAddr::V6(network) => body.extend(network.octets()),
            }
            body.push(from.prefix_len());
        }
        body
    }

    pub(super) fn of_body(body: &[u8]) -> Option<Self> {
        let (cluster, rest) = body.split_first_chunk::<32>()?;
        let (issuer, rest) = rest.split_first_chunk::<32>()?;
        let (id, rest) = rest.split_first_chunk::<16>()?;
        let (seconds, rest) = rest.split_first_chunk::<5>()?;
        let (count, rest) = rest.split_first()?;
        let (rest, more) =
            rest.split_at_checked(usize::from(*count) * 6).filter(|_| usize::from(*count) <= MAX_ADDRESSES)?;
        let (role, from) = match *more {
            [] => (Role::Voter, None),
            [role, a, b, c, d, prefix] => (Role::of(role), Some(IpNet::new([a, b, c, d].into(), prefix).ok()?)),
            [role, ref network @ .., prefix] => {
                (Role::of(role), Some(IpNet::new(<[u8; 16]>::try_from(network).ok()?.into(), prefix).ok()?))
            }
            _ => return None,
        };
        let seconds = seconds.iter().fold(0, |sum, byte| (sum << 8) | i64::from(*byte));
        let addresses =
            rest.chunks_exact(6).map(|c| SocketAddrV4::new(Ipv4Addr::new(c[0], c[1], c[2], c[3]), port(c[4], c[5])));
        Some(Self {
            cluster: ClusterId(*cluster),
            issuer: NodeId(*issuer),
            id: TokenId(*id),
            expires: Wall::from_secs(seconds),
            addresses: addresses.collect(),
            role,
            from: from.filter(|from| from.prefix_len() > 0),
        })
    }
}

fn port(high: u8, low: u8) -> u16 {
    u16::from_be_bytes([high, low])
}

fn signed(body: &[u8]) -> Vec<u8> {
    [CONTEXT, body].concat()
}

/// Computes the checksum that distinguishes a typo from a forgery. It provides no security.
pub(super) fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let digest = Sha256::digest(bytes);
    [digest[0], digest[1], digest[2], digest[3]]
}

fn split_end(bytes: &[u8], length: usize) -> Result<(&[u8], &[u8]), BadToken> {
    bytes.len().checked_sub(length).map(|at| bytes.split_at(at)).ok_or(BadToken::Damaged)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    fn key() -> SigningKey {
        SigningKey::from_bytes(&[7; 32])
    }

    fn token() -> Token {
        let issuer = NodeId(key().verifying_key().to_bytes());
        let addresses = ["192.0.2.1:7443", "192.0.2.2:7443", "10.0.0.3:1"].map(|a| a.parse().unwrap());
        Token {
            cluster: ClusterId::created_by(issuer),
            issuer,
            id: TokenId([9; 16]),
            expires: Wall::from_secs(1_800_000_000),
            addresses: addresses.into(),
            role: Default::default(),
            from: None,
        }
    }

    #[test]
    fn a_token_is_one_short_word_that_is_read_back() {
        let text = token().text(&key());
        assert!(text.starts_with("SK1") && text.len() < 300, "{}", text.len());
        assert!(text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_'), "{text}");
        assert_eq!(Token::parse(&text), Ok(token()));
    }

    #[test]
    fn whitespace_is_ignored() {
        let text = token().text(&key());
        let broken: String = text.chars().enumerate().flat_map(|(i, c)| [c, [' ', '\n', '\t', '\r'][i % 4]]).collect();
        assert_eq!(Token::parse(&format!("\n {broken}")), Ok(token()));
    }

    #[test]
    fn distinguishes_non_tokens_from_damaged_tokens() {
        let text = token().text(&key());
        assert_eq!(Token::parse(""), Err(BadToken::Foreign));
        assert_eq!(Token::parse("hello"), Err(BadToken::Foreign));
        assert_eq!(Token::parse(&text.replacen('1', "5", 1)), Err(BadToken::Version(5)));
        for end in 3..text.len() {
            assert_eq!(Token::parse(&text[..end]), Err(BadToken::Damaged), "cut at {end}");
        }
        assert_eq!(Token::parse(&text.repeat(1000)), Err(BadToken::Damaged));
    }

    #[test]
    fn a_token_signed_by_another_is_forged() {
        let text = token().text(&SigningKey::from_bytes(&[8; 32]));
        assert_eq!(Token::parse(&text), Err(BadToken::Forged));
    }

    #[test]
    fn no_mutation_is_accepted() {
        let text = token().text(&key());
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let mut bytes = text.clone().into_bytes();
            for _ in 0..rng.random_range(1..4) {
                let at = rng.random_range(0..bytes.len());
                bytes[at] = rng.random();
            }
            let mutated = String::from_utf8_lossy(&bytes);
            assert!(Token::parse(&mutated).is_err() || mutated == text, "{mutated}");
        }
    }

    #[test]
    fn a_mutation_with_a_right_checksum_is_not_accepted_either() {
        let bytes = URL_SAFE_NO_PAD.decode(&token().text(&key())[3..]).unwrap();
        let bytes = &bytes[..bytes.len() - CHECKSUM_BYTES];
        for at in 0..bytes.len() {
            let mut forged = bytes.to_vec();
            forged[at] ^= 1;
            forged.extend(checksum(&forged));
            let text = format!("SK1{}", URL_SAFE_NO_PAD.encode(forged));
            assert!(Token::parse(&text).is_err(), "byte {at}");
        }
    }

    #[test]
    fn the_secret_is_not_printed() {
        let printed = format!("{:?}", token());
        assert!(printed.contains("TokenId(..)") && !printed.contains("9, 9"), "{printed}");
    }

    #[test]
    fn addresses_beyond_the_bound_are_left_out() {
        let many = Token { addresses: vec!["192.0.2.1:7443".parse().unwrap(); 20], ..token() };
        assert_eq!(Token::parse(&many.text(&key())).unwrap().addresses.len(), MAX_ADDRESSES);
    }
}
