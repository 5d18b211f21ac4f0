//! Join tokens of version 3: proof of possession by Ed25519 signature, with pinned members.
//!
//! A token of version 1 or 2 is a bearer token, so any machine with a chain to the founder can collect and use it, a
//! removed voter included. A token of version 3 never leaves the joining machine:
//!
//! * Its secret is the seed of a signing key, and its [`TokenId`] is the hash of that key's public half. The machine sends
//!   a *proof*: a signature over its own key and the key of the member it talks to. No other machine can join with that.
//! * It pins members that were trusted when it was created, and the machine talks to no others. A chain alone proves
//!   nothing, because a removed voter can omit its removal and sign further members.
//!
//! ```text
//! grant = name length (1), name, pin count (1), pins (16 each), body of a Token, issuer's signature (64)
//! token = "SK3" base64url(grant, secret (16), checksum (4))
//! proof = "SP3" base64url(grant, token's public key (32), joiner (32), member (32), signature (64))
//! ```
//!
//! The issuer signs a grant under its own context, so a grant cannot be turned into a bearer token.
//!
//! Version 4 adds *hints*: DNS names and IPv6 addresses to dial, which a grant cannot hold. They are not signed, because
//! the pins authenticate whoever answers. The proof is the same, so members need not know this version.
//!
//! ```text
//! token = "SK4" base64url(hints separated by commas, 0 (1), the bytes of an SK3 token, checksum (4))
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::SigningKey;

use skein_base::ids::NodeId;

use super::token::{BadToken, Token, TokenId, checksum};
use super::{advertised, signed};

/// Maximum number of members that a token pins besides its issuer.
pub const MAX_PINS: usize = 7;
/// Maximum number of hints in a token.
pub const MAX_HINTS: usize = 8;

const TOKEN_PREFIX: &str = "SK3";
const HINTED_PREFIX: &str = "SK4";
const PROOF_PREFIX: &str = "SP3";
const MAX_TEXT_CHARS: usize = 1_024;
const MAX_HINTED_TEXT_CHARS: usize = 4_096;
const GRANT_CONTEXT: &[u8] = b"skein token 3\0";
const PROOF_CONTEXT: &[u8] = b"skein token proof 3\0";

/// The first half of a member's public key.
type Pin = [u8; 16];

/// A join token of any version, as the joining machine holds it. Holds a secret: no `Debug`.
pub struct Invitation {
    /// The fields common to all token versions.
    pub token: Token,
    /// The node name that the token assigns.
    pub name: Option<String>,
    /// Further addresses to dial, each `HOST:PORT`.
    pub hints: Vec<String>,
    secret: Secret,
}

enum Secret {
    Bearer(String),
    Key { key: Box<SigningKey>, grant: Vec<u8>, pins: Vec<Pin> },
}

impl Invitation {
    /// Creates the text of a version 3 token. `token.id` is its secret and must be random. The first [`MAX_PINS`] of
    /// `members` are pinned, and the issuer always is.
    ///
    /// # Panics
    /// If `name` is longer than 255 bytes; node names are not.
    pub fn issue(token: &Token, name: Option<&str>, members: &[NodeId], issuer: &SigningKey) -> String {
        Self::issue_with_hints(token, name, members, &[], issuer)
    }

    /// Like [`Self::issue`], but creates a version 4 token with the first [`MAX_HINTS`] of `hints`, if there are any.
    ///
    /// # Panics
    /// See [`Self::issue`].
    pub fn issue_with_hints(
        token: &Token,
        name: Option<&str>,
        members: &[NodeId],
        hints: &[String],
        issuer: &SigningKey,
    ) -> String {
        let pins: Vec<Pin> = members.iter().filter(|id| **id != token.issuer).take(MAX_PINS).map(pin).collect();
        let name = name.unwrap_or_default();
        let public = Token { id: id_of(&public_key(&key_of(&token.id.0))), ..token.clone() };
        let mut body = vec![u8::try_from(name.len()).expect("a node name has at most 63 bytes")];
        body.extend(name.as_bytes());
        body.push(u8::try_from(pins.len()).expect("there are MAX_PINS at most"));
        body.extend(pins.concat());
        body.extend(public.body());
        let mut bytes = signed::sign(GRANT_CONTEXT, body, issuer);
        bytes.extend(token.id.0);
        bytes.extend(checksum(&bytes));
        if hints.is_empty() {
            return format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes));
        }
        let mut bytes = [hints[..hints.len().min(MAX_HINTS)].join(",").as_bytes(), &[0], &bytes].concat();
        bytes.extend(checksum(&bytes));
        format!("{HINTED_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Parses a token of any version and verifies its issuer's signature. Whitespace is ignored.
    ///
    /// # Errors
    /// Returns a [`BadToken`], which never includes the token's text.
    pub fn parse(text: &str) -> Result<Self, BadToken> {
        let word: String = text.chars().filter(|c| !c.is_whitespace()).take(MAX_HINTED_TEXT_CHARS).collect();
        if let Some(encoded) = word.strip_prefix(HINTED_PREFIX) {
            let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| BadToken::Damaged)?;
            let bytes = strip_checksum(&bytes)?;
            let end = bytes.iter().position(|byte| *byte == 0).ok_or(BadToken::Damaged)?;
            let hints = advertised::read_list(&String::from_utf8_lossy(&bytes[..end]), MAX_HINTS);
            return Self::of_bytes(&bytes[end + 1..], hints);
        }
        let Some(encoded) = word.strip_prefix(TOKEN_PREFIX) else {
            return Ok(Self {
                token: Token::parse(&word)?,
                name: None,
                hints: Vec::new(),
                secret: Secret::Bearer(word),
            });
        };
        Self::of_bytes(&decode(encoded)?, Vec::new())
    }

    fn of_bytes(bytes: &[u8], hints: Vec<String>) -> Result<Self, BadToken> {
        let (grant, secret) = strip_checksum(bytes)?.split_last_chunk().ok_or(BadToken::Damaged)?;
        let key = Box::new(key_of(secret));
        let Grant { token, name, pins } = Grant::verify(grant, &public_key(&key))?;
        Ok(Self { token, name, hints, secret: Secret::Key { key, grant: grant.to_vec(), pins } })
    }

    /// Returns whether the machine may join through `member`. Bearer tokens pin no members and accept any.
    pub fn accepts(&self, member: &NodeId) -> bool {
        match &self.secret {
            Secret::Bearer(_) => true,
            Secret::Key { pins, .. } => *member == self.token.issuer || pins.contains(&pin(member)),
        }
    }

    /// Returns the text that `joiner` sends to `member`: a proof, or a bearer token itself.
    pub fn present(&self, joiner: &NodeId, member: &NodeId) -> String {
        match &self.secret {
            Secret::Bearer(text) => text.clone(),
            Secret::Key { key, grant, .. } => {
                let body = [&grant[..], &public_key(key).0, &joiner.0, &member.0].concat();
                format!("{PROOF_PREFIX}{}", URL_SAFE_NO_PAD.encode(signed::sign(PROOF_CONTEXT, body, key)))
            }
        }
    }
}

/// The verified result of [`Invitation::present`], as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Presented {
    /// The token's fields.
    pub token: Token,
    /// The node name that the token assigns.
    pub name: Option<String>,
    /// The member that the proof was addressed to; `None` for a bearer token.
    pub member: Option<NodeId>,
}

impl Presented {
    /// Verifies the text sent by the machine with the key `joiner`.
    ///
    /// # Errors
    /// Returns [`BadToken::Unproved`] for another machine's proof or a raw version 3 token. Otherwise as
    /// [`Token::parse`].
    pub fn verify(text: &str, joiner: &NodeId) -> Result<Self, BadToken> {
        let Some(encoded) = text.strip_prefix(PROOF_PREFIX) else {
            return Ok(Self { token: Token::parse(text)?, name: None, member: None });
        };
        let proof = decode(encoded)?;
        let (rest, member) = split_key(signed::body(&proof).ok_or(BadToken::Damaged)?)?;
        let (rest, proved_for) = split_key(rest)?;
        let (grant, public) = split_key(rest)?;
        if proved_for != *joiner || !signed::is_by(PROOF_CONTEXT, &proof, &public) {
            return Err(BadToken::Unproved);
        }
        let Grant { token, name, .. } = Grant::verify(grant, &public)?;
        Ok(Self { token, name, member: Some(member) })
    }
}

/// The part of a token that its issuer signs.
struct Grant {
    token: Token,
    name: Option<String>,
    pins: Vec<Pin>,
}

impl Grant {
    /// Parses a grant, and checks that its issuer signed it for the token key `public`.
    fn verify(raw: &[u8], public: &NodeId) -> Result<Self, BadToken> {
        let grant = signed::body(raw).and_then(Self::decode).ok_or(BadToken::Damaged)?;
        let is_genuine = signed::is_by(GRANT_CONTEXT, raw, &grant.token.issuer) && grant.token.id == id_of(public);
        is_genuine.then_some(grant).ok_or(BadToken::Forged)
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let (length, rest) = body.split_first()?;
        let (name, rest) = rest.split_at_checked(usize::from(*length))?;
        let (count, rest) = rest.split_first()?;
        let (pins, rest) = rest.split_at_checked(usize::from(*count) * size_of::<Pin>())?;
        let name = Some(std::str::from_utf8(name).ok()?.to_owned()).filter(|name| !name.is_empty());
        Some(Self { token: Token::of_body(rest)?, name, pins: pins.as_chunks().0.to_vec() })
    }
}

fn decode(encoded: &str) -> Result<Vec<u8>, BadToken> {
    URL_SAFE_NO_PAD.decode(encoded).ok().filter(|_| encoded.len() <= MAX_TEXT_CHARS).ok_or(BadToken::Damaged)
}

fn strip_checksum(bytes: &[u8]) -> Result<&[u8], BadToken> {
    let (bytes, sum) = bytes.split_last_chunk().ok_or(BadToken::Damaged)?;
    (checksum(bytes) == *sum).then_some(bytes).ok_or(BadToken::Damaged)
}

fn split_key(bytes: &[u8]) -> Result<(&[u8], NodeId), BadToken> {
    bytes.split_last_chunk().map(|(rest, key)| (rest, NodeId(*key))).ok_or(BadToken::Damaged)
}

fn key_of(secret: &[u8; 16]) -> SigningKey {
    SigningKey::from_bytes(&blake3::derive_key("skein token key 3", secret))
}

fn public_key(key: &SigningKey) -> NodeId {
    NodeId(key.verifying_key().to_bytes())
}

fn id_of(public: &NodeId) -> TokenId {
    let digest = blake3::derive_key("skein token id 3", &public.0);
    TokenId(std::array::from_fn(|index| digest[index]))
}

fn pin(member: &NodeId) -> Pin {
    std::array::from_fn(|index| member.0[index])
}

#[cfg(test)]
mod tests {
    use skein_base::time::Wall;

    use super::super::Role;
    use super::super::fixtures::{cluster, id, key};
    use super::*;

    fn token() -> Token {
        Token {
            cluster: cluster(),
            issuer: id(1),
            id: TokenId([9; 16]),
            expires: Wall::from_secs(1_800_000_000),
            addresses: vec!["192.0.2.1:7443".parse().unwrap(); 8],
            role: Role::Worker,
            from: "192.0.2.0/24".parse().ok(),
        }
    }

    fn text() -> String {
        Invitation::issue(&token(), Some(&"n".repeat(63)), &(1..20).map(id).collect::<Vec<_>>(), &key(1))
    }

    fn proof() -> String {
        Invitation::parse(&text()).unwrap().present(&id(50), &id(2))
    }

    #[test]
    fn hints_round_trip_and_leave_the_proof_unchanged() {
        let hints = vec![format!("{}:65535", "a.".repeat(127)); MAX_HINTS + 1];
        let members: Vec<_> = (1..20).map(id).collect();
        let text = Invitation::issue_with_hints(&token(), Some(&"n".repeat(63)), &members, &hints, &key(1));
        let invitation = Invitation::parse(&text).unwrap();
        assert_eq!((&text[..3], &invitation.hints[..]), ("SK4", &hints[..MAX_HINTS]));
        assert_eq!(invitation.present(&id(50), &id(2)), proof());
        assert!(!invitation.accepts(&id(19)));
        assert_eq!(Presented::verify(&text, &id(50)), Err(BadToken::Unproved));
        for damaged in [&text[..text.len() - 4], &text.replacen('Y', "Z", 1), "SK4"] {
            assert_eq!(Invitation::parse(damaged).err(), Some(BadToken::Damaged));
        }
    }

    #[test]
    fn the_largest_token_round_trips_and_pins_its_members() {
        let invitation = Invitation::parse(&format!(" {}\n", text())).unwrap();
        assert_eq!(invitation.token, Token { id: invitation.token.id, ..token() });
        assert_eq!((1..20).filter(|n| invitation.accepts(&id(*n))).collect::<Vec<_>>(), [1, 2, 3, 4, 5, 6, 7, 8]);
        let expected = Presented { token: invitation.token, name: Some("n".repeat(63)), member: Some(id(2)) };
        assert_eq!(Presented::verify(&proof(), &id(50)), Ok(expected));
    }

    #[test]
    fn a_proof_holds_no_secret_and_admits_no_other_key() {
        let bytes = decode(&proof()[3..]).unwrap();
        assert!(!bytes.windows(16).any(|window| window == token().id.0));
        assert_eq!(Presented::verify(&proof(), &id(51)), Err(BadToken::Unproved));
        // The grant is public, so a member can sign it with a key of its own.
        let body = [&bytes[..bytes.len() - 160], &id(51).0, &id(51).0, &id(2).0].concat();
        let forged = format!("SP3{}", URL_SAFE_NO_PAD.encode(signed::sign(PROOF_CONTEXT, body, &key(51))));
        assert_eq!(Presented::verify(&forged, &id(51)), Err(BadToken::Forged));
    }

    #[test]
    fn a_token_cannot_be_downgraded_to_a_bearer_token() {
        assert_eq!(Presented::verify(&text(), &id(50)), Err(BadToken::Unproved));
        let bytes = decode(&proof()[3..]).unwrap();
        let mut bearer = bytes[2 + 63 + 16 * MAX_PINS..bytes.len() - 160].to_vec();
        bearer.extend(checksum(&bearer));
        let bearer = format!("SK2{}", URL_SAFE_NO_PAD.encode(bearer));
        assert_eq!(Presented::verify(&bearer, &id(51)), Err(BadToken::Forged));
    }

    #[test]
    fn every_changed_or_missing_byte_is_refused() {
        let (token, proof) = (decode(&text()[3..]).unwrap(), decode(&proof()[3..]).unwrap());
        for at in 0..token.len() - 4 {
            let mut bytes = token[..token.len() - 4].to_vec();
            bytes[at] ^= 1;
            bytes.extend(checksum(&bytes));
            assert!(Invitation::parse(&format!("SK3{}", URL_SAFE_NO_PAD.encode(bytes))).is_err(), "byte {at}");
            let truncated = Invitation::parse(&format!("SK3{}", URL_SAFE_NO_PAD.encode(&token[..at])));
            assert_eq!(truncated.err(), Some(BadToken::Damaged), "{at} bytes");
        }
        for at in 0..proof.len() {
            let mut bytes = proof.clone();
            bytes[at] ^= 1;
            for bytes in [&bytes[..], &proof[..at]] {
                assert!(Presented::verify(&format!("SP3{}", URL_SAFE_NO_PAD.encode(bytes)), &id(50)).is_err(), "{at}");
            }
        }
    }

    #[test]
    fn bearer_tokens_keep_working() {
        for token in [token(), Token { role: Role::Voter, from: None, ..token() }] {
            let invitation = Invitation::parse(&token.text(&key(1))).unwrap();
            assert!(invitation.accepts(&id(7)));
            let presented = Presented::verify(&invitation.present(&id(50), &id(7)), &id(50));
            assert_eq!(presented, Ok(Presented { token, name: None, member: None }));
        }
    }
}
