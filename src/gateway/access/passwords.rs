//! Parsing of htpasswd files and of the password hashes in them.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

/// Maximum bcrypt cost. A check takes about a second at this cost, and each step doubles that.
const MAX_BCRYPT_COST: u32 = 14;
/// Maximum rounds of SHA-crypt, which also take about a second.
const MAX_SHA_ROUNDS: u32 = 1_000_000;
/// Maximum number of unusable lines that an Event describes.
const MAX_PROBLEMS: usize = 5;
const SHA1_BYTES: usize = 20;
const MALFORMED: &str = "is malformed";

/// The password hashes of an htpasswd file, by user name.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordFile {
    users: BTreeMap<String, String>,
    /// A description of the unusable lines, which never contains a hash.
    pub problem: Option<String>,
}

impl std::fmt::Debug for PasswordFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PasswordFile").finish_non_exhaustive()
    }
}

impl PasswordFile {
    /// Parses `user:hash[:comment]` lines. As in nginx, a user's first line counts.
    pub fn parse(text: &str) -> Self {
        let (mut users, mut problems) = (BTreeMap::new(), Vec::new());
        for (index, line) in text.lines().enumerate() {
            if line.trim().is_empty() || line.starts_with('#') {
                continue;
            }
            // Without a colon the line may be a password, so it is not quoted.
            let Some((user, rest)) = line.split_once(':') else {
                problems.push(format!("line {} is not of the form user:hash", index + 1));
                continue;
            };
            let hash = rest.split([':', '\r']).next().unwrap_or_default();
            users.entry(user.to_owned()).or_insert_with(|| match PasswordHash::parse(hash) {
                Ok(_) => hash.to_owned(),
                Err(why) => {
                    problems.push(format!("user {:?} cannot log in, since the hash {why}", shortened(user)));
                    String::new()
                }
            });
        }
        users.retain(|_, hash| !hash.is_empty());
        if problems.len() > MAX_PROBLEMS {
            let more = problems.split_off(MAX_PROBLEMS).len();
            problems.push(format!("{more} more lines are unusable"));
        }
        problems.extend(users.is_empty().then(|| "nobody can log in".to_owned()));
        Self { users, problem: (!problems.is_empty()).then(|| problems.join("; ")) }
    }

    /// Returns a user's hash, as written in the file.
    pub fn hash_of(&self, user: &str) -> Option<&str> {
        self.users.get(user).map(String::as_str)
    }
}

fn shortened(user: &str) -> String {
    user.chars().take(64).collect()
}

/// A password hash whose cost is within the limits.
#[derive(PartialEq, Eq)]
pub enum PasswordHash<'a> {
    /// `{PLAIN}`: the password itself.
    Plain(&'a str),
    /// `{SHA}` and `{SSHA}`: the SHA-1 digest, and the salt that follows the password.
    Sha1(Vec<u8>, Vec<u8>),
    /// MD5-crypt: its prefix (`$1$` or `$apr1$`), salt and encoded digest.
    Md5(&'a str, &'a str, &'a str),
    /// `$5$`: the rounds, salt and encoded digest.
    Sha256(u32, &'a str, &'a str),
    /// `$6$`: the rounds, salt and encoded digest.
    Sha512(u32, &'a str, &'a str),
    /// `$2a$`, `$2b$` and `$2y$`: the whole hash.
    Bcrypt(&'a str),
}

impl<'a> PasswordHash<'a> {
    /// Parses a hash.
    ///
    /// # Errors
    /// Returns the end of a sentence that starts with "the hash".
    pub fn parse(hash: &'a str) -> Result<Self, &'static str> {
        let end = hash.get(1..).and_then(|rest| rest.find(['$', '}'])).map_or(0, |at| at + 2);
        let (scheme, rest) = hash.split_at(end);
        match scheme {
            "{PLAIN}" => Ok(Self::Plain(rest)),
            "{SHA}" | "{SSHA}" => {
                let decoded = STANDARD.decode(rest.trim_end()).or(Err(MALFORMED))?;
                let (digest, salt) = decoded.split_at_checked(SHA1_BYTES).ok_or(MALFORMED)?;
                Ok(Self::Sha1(digest.to_vec(), salt.to_vec()))
            }
            "$1$" | "$apr1$" => salted(rest, 8, 22).map(|(salt, digest)| Self::Md5(scheme, salt, digest)),
            "$5$" => sha_crypt(rest, 43).map(|(rounds, salt, digest)| Self::Sha256(rounds, salt, digest)),
            "$6$" => sha_crypt(rest, 86).map(|(rounds, salt, digest)| Self::Sha512(rounds, salt, digest)),
            "$2a$" | "$2b$" | "$2y$" => match salted(rest, 2, 53)?.0.parse() {
                Ok(4..=MAX_BCRYPT_COST) if hash.trim_end().len() == 60 => Ok(Self::Bcrypt(hash.trim_end())),
                Ok(cost) if cost > MAX_BCRYPT_COST => Err("has a bcrypt cost above 14"),
                _ => Err(MALFORMED),
            },
            _ => Err("is of an unknown kind (use `htpasswd -B`)"),
        }
    }
}

/// Splits `salt$digest`, and checks their lengths.
fn salted(text: &str, max_salt: usize, digest_length: usize) -> Result<(&str, &str), &'static str> {
    let (salt, digest) = text.trim_end().split_once('$').ok_or(MALFORMED)?;
    let is_encoded = digest.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./".contains(&byte));
    if salt.len() <= max_salt && digest.len() == digest_length && is_encoded {
        Ok((salt, digest))
    } else {
        Err(MALFORMED)
    }
}

fn sha_crypt(text: &str, digest_length: usize) -> Result<(u32, &str, &str), &'static str> {
    let (rounds, rest) = text.strip_prefix("rounds=").and_then(|rest| rest.split_once('$')).unwrap_or(("5000", text));
    let (salt, digest) = salted(rest, 16, digest_length)?;
    match rounds.parse() {
        Ok(rounds @ 1_000..=MAX_SHA_ROUNDS) => Ok((rounds, salt, digest)),
        Ok(rounds) if rounds > MAX_SHA_ROUNDS => Err("has more than 1,000,000 rounds"),
        _ => Err(MALFORMED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_carriage_returns_and_third_fields_are_skipped() {
        let file = PasswordFile::parse("#x:{PLAIN}0\r\n\r\na:{PLAIN}1\r\nb:{PLAIN}2:Bo\na:{PLAIN}3\nc:{PLAIN}4\r");
        let found = ["#x", "a", "b", "c"].map(|user| file.hash_of(user));
        assert_eq!(found, [None, Some("{PLAIN}1"), Some("{PLAIN}2"), Some("{PLAIN}4")]);
        assert_eq!(file.problem, None);
    }

    #[test]
    fn an_unusable_hash_locks_out_only_its_user_and_is_never_quoted() {
        let (bcrypt, sha) = (format!("$2y$15${}", "Z".repeat(53)), format!("$5$rounds=1000001$s${}", "Z".repeat(43)));
        for hash in ["ZZZZ", "", "$y$j9T$ZZZZ$ZZZZ", "$apr1$ZZZZ", "{SHA}ZZZZ", "é$ZZZZ", "$é}ZZZZ", &bcrypt, &sha] {
            let file = PasswordFile::parse(&format!("a:{hash}\na:{{PLAIN}}1\nb:{{PLAIN}}2\nZZZZ"));
            assert_eq!([file.hash_of("a"), file.hash_of("b")], [None, Some("{PLAIN}2")], "{hash}");
            let problem = file.problem.unwrap();
            assert!(problem.starts_with("user \"a\" cannot log in"), "{problem}");
            assert!(problem.contains("line 4") && !problem.contains("ZZZZ"), "{problem}");
        }
    }
}
