//! Interprets the error documents of ACME servers (RFC 8555, section 6.7).

use std::collections::BTreeMap;

use instant_acme::{Identifier, Problem};

use crate::Error;

/// Calls after which a rejected nonce is an error. The library itself tries three nonces in each.
pub(super) const MAX_NONCE_ATTEMPTS: u32 = 6;
/// Phrases of Let's Encrypt's rate limits that concern single names: recent failures, and the pause after many.
const PER_NAME_LIMITS: [&str; 2] = ["failed authoriz", "temporarily prevented"];

/// Awaits a call of the library, and repeats it while the server rejects its nonces.
macro_rules! with_fresh_nonce {
    ($call:expr) => {{
        let mut attempts = 1;
        loop {
            match $call.await {
                Err(instant_acme::Error::Api(problem))
                    if $crate::acme::problems::kind(&problem) == "badNonce"
                        && attempts < $crate::acme::problems::MAX_NONCE_ATTEMPTS =>
                {
                    attempts += 1;
                }
                result => break result,
            }
        }
    }};
}
pub(super) use with_fresh_nonce;

pub(super) fn of(error: &Error) -> Option<&Problem> {
    match error.downcast_ref()? {
        instant_acme::Error::Api(problem) => Some(problem),
        _ => None,
    }
}

/// Returns the last part of a problem's type, such as `badNonce`.
pub(super) fn kind(problem: &Problem) -> &str {
    problem.r#type.as_deref().and_then(|urn| urn.rsplit(':').next()).unwrap_or_default()
}

pub(super) fn describe(problem: &Problem) -> String {
    format!("{} ({})", problem.detail.as_deref().unwrap_or("the server gave no reason"), kind(problem))
}

/// Returns whether a problem may mean that the server does not issue for some name.
pub(super) fn is_rejection(problem: &Problem) -> bool {
    matches!(kind(problem), "rejectedIdentifier" | "unsupportedIdentifier" | "malformed" | "caa")
}

/// Returns those of `names` that a problem is about, each with the reason.
pub(super) fn blame(problem: &Problem, names: &[String]) -> BTreeMap<String, String> {
    let mut blamed = BTreeMap::new();
    for part in &problem.subproblems {
        let Some(Identifier::Dns(name)) = &part.identifier else { continue };
        // An authorization names a wildcard by its parent.
        let found = [name.clone(), format!("*.{name}")].into_iter().find(|name| names.contains(name));
        blamed.extend(found.map(|name| (name, part.detail.clone().unwrap_or_else(|| describe(problem)))));
    }
    // Let's Encrypt sends subproblems only for several names. Its other rate limits name a domain, not a host.
    let detail = problem.detail.as_deref().unwrap_or_default();
    let is_per_name = is_rejection(problem)
        || kind(problem) == "rateLimited" && PER_NAME_LIMITS.iter().any(|phrase| detail.contains(phrase));
    if blamed.is_empty() && is_per_name {
        let mut words = detail.split(|c: char| !c.is_ascii_alphanumeric() && !"*.-_".contains(c));
        // A later name may be a parent with the CAA record. If it fails too, the next round finds that.
        let named = words.find_map(|word| names.iter().find(|name| *name == word.trim_end_matches('.')));
        blamed.extend(named.map(|name| (name.clone(), describe(problem))));
    }
    blamed
}
