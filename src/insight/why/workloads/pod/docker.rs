//! Classifies the errors of Docker and of registries, which reach a pod's status only as text.

use crate::why::workloads::cause::{between, has_any};

/// The reason why an image cannot be pulled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullError {
    /// The image has no build for the node.
    WrongArchitecture,
    /// The registry limits pulls.
    RateLimited,
    /// The node's disk is full.
    DiskFull,
    /// The registry has no trusted certificate.
    Untrusted,
    /// The registry does not answer.
    Unreachable,
    /// The repository is private or unknown: Docker Hub gives one answer for both.
    DeniedOrUnknown,
    /// The registry wants a valid login.
    Denied,
    /// The registry has no such image.
    NotFound,
    /// Any other error.
    Other,
}

/// Parts of pull errors in lower case. The first match counts.
const PULL_ERRORS: &[(PullError, &[&str])] = &[
    (
        PullError::WrongArchitecture,
        &[
            "has no build for",
            "no matching manifest for",
            "no match for platform",
            "does not match the specified platform",
        ],
    ),
    (PullError::RateLimited, &["toomanyrequests", "rate limit", "429 too many requests"]),
    (PullError::DiskFull, &["no space left on device"]),
    (PullError::Untrusted, &["x509:", "tls: failed to verify", "http response to https client"]),
    (
        PullError::Unreachable,
        &[
            "dial tcp",
            "no such host",
            "i/o timeout",
            "connection refused",
            "connection reset",
            "network is unreachable",
            "client.timeout",
            "handshake timeout",
            "deadline exceeded",
            "proxyconnect",
            "service unavailable",
            "bad gateway",
            "docker did not",
            ": eof",
        ],
    ),
    (PullError::DeniedOrUnknown, &["repository does not exist"]),
    (
        PullError::Denied,
        &["unauthorized", "authentication required", "no basic auth", "denied", "forbidden", "authorization failed"],
    ),
    (PullError::NotFound, &["manifest unknown", "not found", "name unknown"]),
];

impl PullError {
    /// Classifies the error of a pull of `image`.
    pub fn of(error: &str, image: &str) -> Self {
        // The image's own name must not be mistaken for a part of the error.
        let repository = image.rsplit('/').next().and_then(|last| last.split([':', '@']).next()).unwrap_or_default();
        let error = error.replace(image, "").replace(&format!("/{repository}"), "").to_lowercase();
        PULL_ERRORS.iter().find(|(_, parts)| has_any(&error, parts)).map_or(Self::Other, |(known, _)| *known)
    }
}

/// The reason why a container's process cannot be started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartError {
    /// The program is built for another processor.
    WrongArchitecture,
    /// The program does not exist.
    NotFound,
    /// The program is not executable.
    NotExecutable,
    /// There is no program to run.
    NoCommand,
    /// A volume cannot be mounted.
    Mount,
    /// Any other error.
    Other,
}

impl StartError {
    /// Classifies the error of a start.
    pub fn of(error: &str) -> Self {
        // Podman looks for its init program on the host, not in the image.
        let is_exec = has_any(error, &["exec:", "exec "]) && !error.contains("lookup init binary");
        if error.contains("exec format error") {
            Self::WrongArchitecture
        } else if is_exec && has_any(error, &["executable file not found", "no such file or directory"]) {
            Self::NotFound
        } else if is_exec && has_any(error, &["permission denied", "is a directory"]) {
            Self::NotExecutable
        } else if error.to_lowercase().contains("no command specified") {
            Self::NoCommand
        } else if has_any(error, &["error mounting", "mount source path", "invalid mount", "subPath", "hostPath"]) {
            Self::Mount
        } else {
            Self::Other
        }
    }
}

/// Returns the program that the error of a start names.
pub fn program(error: &str) -> Option<&str> {
    between(error, "exec: \"", "\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn podmans_missing_init_is_not_blamed_on_the_image() {
        let error = r#"exec: "catatonit": executable file not found in $PATH"#;
        assert!(matches!(StartError::of(error), StartError::NotFound));
        assert!(matches!(StartError::of(&format!("lookup init binary: {error}")), StartError::Other));
    }

    #[test]
    fn an_image_name_is_not_taken_for_the_error() {
        let error = "manifest for registry.example/access-denied:1 not found: manifest unknown: manifest unknown";
        assert_eq!(PullError::of(error, "registry.example/access-denied:1"), PullError::NotFound);
    }
}
