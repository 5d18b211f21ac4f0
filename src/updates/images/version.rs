//! Releases of images, the versions in their tags, and ranges of versions.

use std::fmt;

use semver::{Prerelease, Version, VersionReq};
use serde::{Deserialize, Serialize};

pub use skein_base::image::Reference;

/// The words that make a tag's suffix a prerelease. Any other suffix, such as `alpine`, is a variant.
const PRERELEASE_WORDS: [&str; 6] = ["alpha", "beta", "rc", "preview", "pre", "dev"];
/// The prefixes of the rebuild counters that end the tags of LinuxServer.io and Bitnami.
const REBUILD_PREFIXES: [&str; 2] = ["-ls", "-r"];

/// A tag and the digest that it had, written `TAG@DIGEST`. It cannot name another repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Release {
    /// The tag.
    pub tag: String,
    /// The digest of the manifest, or of the index if there are several architectures.
    pub digest: String,
}

impl Release {
    /// Returns `None` if either part is malformed.
    pub fn new(tag: &str, digest: &str) -> Option<Self> {
        let hex = digest.strip_prefix("sha256:")?;
        let is_tag =
            matches!(tag.len(), 1..=128) && tag.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        (is_tag && hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .then(|| Self { tag: tag.into(), digest: digest.into() })
    }

    /// Shortens the digest as Docker does.
    pub fn short_digest(&self) -> String {
        format!("{:.12}", self.digest.trim_start_matches("sha256:"))
    }

    /// Returns the name of this release in the repository of the image `declared`.
    pub fn image(&self, declared: &str) -> String {
        format!("{}:{}@{}", Reference::parse(declared).repository, self.tag, self.digest)
    }
}

impl TryFrom<String> for Release {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.split_once('@').and_then(|(tag, digest)| Self::new(tag, digest)).ok_or("expected TAG@sha256:HEX")
    }
}

impl From<Release> for String {
    fn from(release: Release) -> Self {
        format!("{}@{}", release.tag, release.digest)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.tag, self.short_digest())
    }
}

/// A tag that holds a version. Tags of the same shape are ordered by age.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tag<'a> {
    shape: Shape<'a>,
    version: Version,
    rebuild: Option<u64>,
}

/// The parts of a tag that an update keeps.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Shape<'a> {
    has_v: bool,
    numbers: usize,
    /// A date or a build number would be higher than every version.
    is_date: bool,
    variant: &'a str,
}

impl<'a> Tag<'a> {
    pub fn parse(tag: &'a str) -> Option<Self> {
        let (digits, suffix) = split_number(tag.strip_prefix('v').unwrap_or(tag));
        let numbers: Vec<u64> = digits.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        let number = |at: usize| numbers.get(at).copied().unwrap_or_default();
        let (pre, suffix) = split_prerelease(suffix).unwrap_or((Prerelease::EMPTY, suffix));
        let stem = suffix.trim_end_matches(|c: char| c.is_ascii_digit());
        let is_counted = REBUILD_PREFIXES.iter().any(|prefix| stem.ends_with(prefix));
        let rebuild = suffix[stem.len()..].parse().ok().filter(|_| is_counted);
        let variant = if rebuild.is_some() { stem } else { suffix };
        let shape = Shape { has_v: tag.starts_with('v'), numbers: numbers.len(), is_date: number(0) > 1_999, variant };
        let version = Version { pre, ..Version::new(number(0), number(1), number(2)) };
        (numbers.len() <= 3 && (suffix.is_empty() || suffix.starts_with(['-', '_']))).then_some(Self {
            shape,
            version,
            rebuild,
        })
    }
}

fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()))
}

/// Reads `-rc.1`, `-rc1` or `rc1` as `rc.1`, so that `rc10` follows `rc9`.
fn split_prerelease(suffix: &str) -> Option<(Prerelease, &str)> {
    let suffix = suffix.strip_prefix('-').unwrap_or(suffix);
    let word = PRERELEASE_WORDS.into_iter().find(|word| suffix.starts_with(word))?;
    let (number, rest) = split_number(&suffix[word.len()..]);
    let pre = Prerelease::new(format!("{word}.{}", number.trim_start_matches('.')).trim_end_matches('.')).ok()?;
    // A bare `-dev` is the variant with a shell and tools.
    ((rest.is_empty() || rest.starts_with('-')) && pre.as_str() != "dev").then_some((pre, rest))
}

/// A range of versions, as Helm and npm write it.
#[derive(Clone, Debug)]
pub struct Range(Vec<VersionReq>);

impl Range {
    pub(super) fn parse(text: &str) -> Option<Self> {
        text.split("||").map(requirement).collect::<Option<_>>().map(Self)
    }

    /// Returns whether `tag` is in the range and has the shape of the tag `like`.
    pub fn admits(&self, like: &str, tag: &str) -> bool {
        Tag::parse(like).zip(Tag::parse(tag)).is_some_and(|(like, tag)| {
            like.shape == tag.shape && self.0.iter().any(|requirement| requirement.matches(&tag.version))
        })
    }

    /// Returns the highest of the tags that the range [admits](Self::admits).
    pub fn highest<'a>(&self, like: &str, tags: &'a [String]) -> Option<&'a str> {
        tags.iter().map(String::as_str).filter(|tag| self.admits(like, tag)).max_by_key(|tag| Tag::parse(tag))
    }
}

/// Translates to Cargo's syntax, which wants commas and no `v`, and in which a bare `1.2` would admit 1.3.
fn requirement(text: &str) -> Option<VersionReq> {
    let (mut comparators, mut operator) = (Vec::new(), String::new());
    for word in text.split([' ', ',']) {
        let version = word.trim_start_matches(['<', '>', '=', '^', '~']);
        operator += &word[..word.len() - version.len()];
        if version.is_empty() {
            continue;
        }
        let (numbers, suffix) = split_number(version.strip_prefix('v').unwrap_or(version));
        let suffix = match split_prerelease(suffix) {
            Some((pre, "")) => format!("-{pre}"),
            _ => suffix.to_owned(),
        };
        let exact = if operator.is_empty() && !numbers.is_empty() { "=" } else { "" };
        comparators.push(format!("{exact}{}{numbers}{suffix}", std::mem::take(&mut operator)));
    }
    VersionReq::parse(&comparators.join(",")).ok().filter(|_| operator.is_empty())
}
