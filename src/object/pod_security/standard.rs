//! Pod Security Standard levels and versions.

use std::fmt;
use std::str::FromStr;

use serde::Deserialize;

/// A Pod Security level, ordered from least to most restrictive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Unrestricted.
    Privileged,
    /// Prevents known privilege escalations to the host.
    Baseline,
    /// Hardened: pods run as non-root and cannot gain privileges.
    Restricted,
}

/// The Kubernetes version whose definition of a level applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// `v1.N`.
    Minor(u64),
    /// The latest definition, with all known checks.
    Latest,
}

/// A level at a version, such as `restricted:latest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standard {
    /// The level.
    pub level: Level,
    /// The version.
    pub version: Version,
}

impl Standard {
    /// Returns the latest version of `level`.
    pub const fn latest(level: Level) -> Self {
        Self { level, version: Version::Latest }
    }
}

impl FromStr for Level {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "privileged" => Ok(Self::Privileged),
            "baseline" => Ok(Self::Baseline),
            "restricted" => Ok(Self::Restricted),
            _ => Err("must be one of privileged, baseline, restricted"),
        }
    }
}

impl FromStr for Version {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "latest" {
            return Ok(Self::Latest);
        }
        let digits = text.strip_prefix("v1.").filter(|rest| rest.bytes().all(|b| b.is_ascii_digit()));
        let number = digits.filter(|digits| *digits == "0" || !digits.starts_with('0')).and_then(|d| d.parse().ok());
        number.map(Self::Minor).ok_or(r#"must be "latest" or "v1.x""#)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Minor(minor) => write!(f, "v1.{minor}"),
            Self::Latest => f.write_str("latest"),
        }
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.level, self.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_parse_like_upstream() {
        assert_eq!("latest".parse(), Ok(Version::Latest));
        assert_eq!("v1.0".parse(), Ok(Version::Minor(0)));
        assert_eq!("v1.30".parse(), Ok(Version::Minor(30)));
        for wrong in ["", "v1", "v1.", "v1.05", "v1.-1", "v1.+1", "v2.1", "1.30", "Latest", "v1.99999999999999999999"] {
            assert_eq!(wrong.parse::<Version>(), Err(r#"must be "latest" or "v1.x""#), "{wrong}");
        }
        assert!(Version::Latest > Version::Minor(1_000));
        assert_eq!(Standard { level: Level::Baseline, version: Version::Minor(30) }.to_string(), "baseline:v1.30");
    }
}
