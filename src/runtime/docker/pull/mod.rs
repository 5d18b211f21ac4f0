//! Pulls an image from the first of its mirrors that has it, or else from its own registry. [`members`] come
//! before both.

mod arrivals;
mod files;
mod members;
mod mirrors;
mod privacy;
mod progress;
mod queue;

pub use files::{RegistryFiles, Settings, Source};
pub use members::{Asker, access_of};
pub use queue::PullQueue;

use std::time::{Duration, Instant};

use skein_kubelet::action::{PodEvent, PodRef, RegistryAuth};

use super::client::Client;
use super::error::Error;
use super::{Engine, blocking, platform};

/// Parts of the errors for a registry that does not answer.
const NO_ANSWER: [&str; 8] = [
    "i/o timeout",
    "handshake timeout",
    "timeout awaiting",
    "connection timed out",
    "Client.Timeout exceeded",
    "deadline exceeded",
    "no route to host",
    "network is unreachable",
];

/// Parts of the errors for a registry that cannot be reached, besides [`NO_ANSWER`]. Each has a space, so that an
/// image's name cannot match.
const NO_CONNECTION: [&str; 8] = [
    "dial tcp",
    "proxyconnect tcp",
    "connection reset",
    "connection refused",
    ": EOF",
    "502 Bad Gateway",
    "503 Service",
    "504 Gateway",
];

/// Time after which a failure to connect counts as silence. A resolver without its upstream fails late, in many words.
const SLOW_FAILURE: Duration = Duration::from_secs(5);

/// The place that an image came from.
pub struct Origin {
    /// The reference that Docker pulled.
    pub reference: String,
    /// The ID of the image that had this name before the pull.
    pub previous: Option<String>,
    /// The credentials that the registry accepted.
    pub login: Option<RegistryAuth>,
    /// See [`Source::is_configured`].
    pub is_configured: bool,
}

impl Engine {
    /// Reads the node's registry settings, so that a changed file applies to the next pull.
    pub(super) async fn registry_settings(&self) -> Settings {
        let Some(files) = self.registry_files.get().cloned() else { return Settings::default() };
        blocking(move || Ok(Settings::load(&files))).await.unwrap_or_default()
    }

    /// Pulls `reference`, which has a tag or a digest. `logins` are the pod's, and go only to the image's own registry.
    /// A pod that `has_fallback` does not wait for a registry that has just failed to answer, and takes a
    /// rate limit for an outage.
    pub(super) async fn pull(
        &self,
        pod: &PodRef,
        reference: &str,
        logins: &[RegistryAuth],
        has_fallback: bool,
    ) -> Result<Origin, Error> {
        let (client, settings) = (self.client()?, self.registry_settings().await);
        for problem in &settings.problems {
            tracing::warn!("{problem}");
            self.warn(pod, "InvalidRegistryConfig", problem.clone()).await;
        }
        let (mut origin_error, mut mirror_errors, mut is_mismatch) = (None, Vec::new(), false);
        for source in settings.sources(reference, logins) {
            let previous = self.image(&client, &source.reference).await.ok().and_then(|image| image.id);
            let error = match self.pull_from(&client, &source, previous.as_deref(), has_fallback).await {
                Ok(login) => {
                    let Source { reference, is_configured, .. } = source;
                    return Ok(Origin { reference, previous, login, is_configured });
                }
                Err(error) => error,
            };
            is_mismatch |= platform::is_mismatch(&error);
            if !source.is_mirror {
                origin_error = Some(error);
                continue;
            }
            // It is normal for a mirror to lack an image.
            if !error.is_missing() {
                let message = format!("Failed to pull {:?} from a mirror: {error}", source.reference);
                self.warn(pod, "MirrorFailed", message).await;
            }
            mirror_errors.push(format!("; mirror {}: {error}", source.reference));
        }
        let is_offline =
            origin_error.as_ref().is_some_and(|error| is_unreachable(error) || has_fallback && error.is_limited());
        let message = origin_error.map(|error| error.to_string()).unwrap_or_default() + &mirror_errors.concat();
        Err(failure(message, is_offline, is_mismatch))
    }

    /// Tries each set of credentials in order and returns the one that worked. On failure returns the first error,
    /// since the first credentials are the best match.
    async fn pull_from(
        &self,
        client: &Client,
        source: &Source,
        previous: Option<&str>,
        has_fallback: bool,
    ) -> Result<Option<RegistryAuth>, Error> {
        let Some(mut turn) = self.pulls.turn_or_skip(&source.registry, source.is_mirror || has_fallback).await else {
            return Err(Error::Stalled(format!("skipped, because {} has just failed to answer", source.registry)));
        };
        let mut first = None;
        for login in &source.logins {
            let arrival = match login {
                Some(_) => {
                    Some(self.arrivals().sparing_untagged(client).await.expect_pull(&source.reference, previous).await?)
                }
                None => None,
            };
            let started = Instant::now();
            let pulled = turn.follow(client.pull(&source.reference, login.as_ref())).await;
            let has_ended = matches!(pulled, Ok(()) | Err(Error::Refused { .. }));
            self.arrivals().finish(client, arrival.filter(|_| has_ended)).await;
            let Err(error) = pulled else {
                return Ok(login.clone());
            };
            if platform::is_mismatch(&error) {
                return Err(error);
            }
            let is_silent = is_silence(&error, started.elapsed());
            first.get_or_insert(explained(&source.registry, client.is_podman, error));
            if is_silent {
                self.pulls.mark_silent(&source.registry);
                break;
            }
        }
        first.map_or(Ok(None), Err)
    }

    async fn warn(&self, pod: &PodRef, reason: &'static str, message: String) {
        self.report(pod, PodEvent::Warning { reason, message }).await;
    }
}

/// Classifies a pull that has failed at all sources. An outage takes precedence, since the cluster's copy may help then.
fn failure(message: String, is_offline: bool, is_mismatch: bool) -> Error {
    match (is_offline, is_mismatch) {
        (true, _) => Error::Offline { message, is_mismatch },
        (false, true) => Error::WrongPlatform(message),
        (false, false) => Error::Refused { status: 500, message },
    }
}

/// Returns whether a pull has failed without the registry's verdict. An unknown error counts as a refusal.
fn is_unreachable(error: &Error) -> bool {
    // Podman reports only the last cause of an error.
    let is_closed = matches!(error, Error::Refused { message, .. } if message == "EOF");
    is_closed || is_silence(error, SLOW_FAILURE) || error.daemon_says(&NO_CONNECTION)
}

/// Returns whether a request that failed after `waited` shows that its registry does not answer.
fn is_silence(error: &Error, waited: Duration) -> bool {
    let is_lookup = matches!(error, Error::Refused { message, .. } if message.starts_with("lookup "));
    matches!(error, Error::Stalled(_))
        || error.daemon_says(&NO_ANSWER)
        || waited >= SLOW_FAILURE && (is_lookup || error.daemon_says(&["dial tcp"]))
}

/// Adds the remedy to an error that the node's administrator can fix.
fn explained(registry: &str, is_podman: bool, error: Error) -> Error {
    let Error::Refused { message: text, .. } = &error else { return error };
    let has = |signs: &[&str]| signs.iter().any(|sign| text.to_lowercase().contains(sign));
    // The text quotes the image's name, which has no spaces.
    if has(&["toomanyrequests: ", "too many requests", "rate limit"]) {
        let message = format!(
            "{registry} refused the pull with 429 Too Many Requests, its rate limit; the pull will be retried, and a \
             registry login or a mirror avoids the limit: {text}"
        );
        return Error::Refused { status: 429, message };
    }
    let is_plain = has(&["http response to https client"]);
    let message = if is_plain && is_podman {
        format!(
            "{text}; add a [[registry]] with location = {registry:?} and insecure = true to \
             /etc/containers/registries.conf and restart podman.service"
        )
    } else if is_plain {
        format!("{text}; add {registry:?} to \"insecure-registries\" in /etc/docker/daemon.json and reload Docker")
    } else if has(&["x509:", "certificate required", "bad certificate"]) {
        let engine = if is_podman { "Podman" } else { "Docker" };
        format!("{text}; {engine} reads ca.crt, client.cert and client.key from /etc/docker/certs.d/{registry}/")
    } else {
        return error;
    };
    Error::Refused { status: 500, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_no_outage() {
        for (said, expected) in [
            ("dial tcp: lookup r.example: no such host", true),
            ("request canceled while waiting for connection (Client.Timeout exceeded while awaiting headers)", true),
            ("lookup r.example: no such host", true),
            ("connection refused", true),
            ("EOF", true),
            ("net/http: TLS handshake timeout", true),
            ("received unexpected HTTP status: 503 Service Unavailable", true),
            ("manifest for r.example/a:Client.Timeout not found", false),
            ("pull access denied for timeout, repository does not exist", false),
            ("toomanyrequests: You have reached your pull rate limit", false),
            ("x509: certificate signed by unknown authority", false),
        ] {
            assert_eq!(is_unreachable(&Error::Refused { status: 500, message: said.into() }), expected, "{said}");
        }
    }

    #[test]
    fn an_outage_does_not_hide_a_mirrors_wrong_platform() {
        for (is_offline, is_mismatch) in [(true, true), (true, false), (false, true), (false, false)] {
            let error = failure(String::new(), is_offline, is_mismatch);
            assert_eq!((matches!(error, Error::Offline { .. }), error.is_wrong_platform()), (is_offline, is_mismatch));
        }
    }

    #[test]
    fn a_lookup_that_fails_late_is_silence() {
        let lookup = "dial tcp: lookup r.example: Temporary failure in name resolution";
        for (said, seconds, expected) in [(lookup, 10, true), (lookup, 0, false), ("manifest unknown", 10, false)] {
            let error = Error::Refused { status: 500, message: said.into() };
            assert_eq!(is_silence(&error, Duration::from_secs(seconds)), expected, "{said}");
        }
    }

    #[test]
    fn errors_name_their_remedy() {
        for (said, remedy) in [
            ("toomanyrequests: You have reached your pull rate limit", "r.example refused the pull with 429"),
            ("unexpected status from HEAD request: 429 Too Many Requests", "r.example refused the pull with 429"),
            ("http: server gave HTTP response to HTTPS client", "add \"r.example\" to \"insecure-registries\""),
            ("x509: certificate signed by unknown authority", "/etc/docker/certs.d/r.example/"),
        ] {
            let error = explained("r.example", false, Error::Refused { status: 500, message: said.into() });
            assert_eq!(error.is_limited(), remedy.contains("429"), "{said}");
            let text = error.to_string();
            assert!(text.contains(said) && text.contains(remedy), "{text}");
        }
        let plain = Error::Refused { status: 500, message: "http: server gave HTTP response to HTTPS client".into() };
        assert!(explained("r", true, plain).to_string().contains("/etc/containers/registries.conf"));
        assert!(explained("r", false, Error::Refused { status: 404, message: "manifest unknown".into() }).is_missing());
    }
}
