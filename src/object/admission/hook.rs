//! Webhooks, as their configurations have them.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::{Conditions, Reach};

/// How long a webhook may take if nothing is said.
const TIMEOUT: u64 = 10;

/// A webhook.
#[derive(Clone, Debug)]
pub struct Hook {
    /// Its name.
    pub name: String,
    /// What it wants to hear of.
    pub reach: Reach,
    /// Whether a write goes on if it does not answer.
    pub ignores_failure: bool,
    /// Whether it may be asked about what is not done.
    pub dry_runs: bool,
    /// Whether it wants to be asked again about what others have changed since.
    pub reinvoked: bool,
    /// How long it may take.
    pub timeout: Duration,
    /// Where it is.
    pub at: Place,
    /// The authorities whose certificates it may show, in PEM.
    pub authorities: Vec<u8>,
    /// What must hold of a request for it to be asked.
    pub conditions: Conditions,
}

/// Where a webhook is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A Service.
    Service {
        /// Its namespace.
        namespace: String,
        /// Its name.
        name: String,
        /// Its port.
        port: u16,
        /// The path there.
        path: String,
    },
    /// A URL.
    Url(String),
}

impl Hook {
    /// Reads a webhook. `None` if it is none that could be asked, which validation prevents.
    pub fn of(json: &Value) -> Option<Self> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let config = &json["clientConfig"];
        let at = match (&config["service"], config["url"].as_str()) {
            (_, Some(url)) => Place::Url(url.to_owned()),
            (service, None) => Place::Service {
                namespace: text(&service["namespace"]),
                name: service["name"].as_str()?.to_owned(),
                // No Service has port 0: with a port out of range the call fails, and the failure policy applies.
                port: service["port"].as_i64().map_or(443, |port| port.try_into().unwrap_or(0)),
                path: service["path"].as_str().unwrap_or("/").to_owned(),
            },
        };
        Some(Self {
            name: json["name"].as_str()?.to_owned(),
            reach: Reach::of(json),
            ignores_failure: json["failurePolicy"] == "Ignore",
            dry_runs: matches!(json["sideEffects"].as_str(), Some("None" | "NoneOnDryRun")),
            reinvoked: json["reinvocationPolicy"] == "IfNeeded",
            timeout: Duration::from_secs(json["timeoutSeconds"].as_u64().unwrap_or(TIMEOUT).clamp(1, 30)),
            at,
            authorities: config["caBundle"].as_str().and_then(|ca| STANDARD.decode(ca).ok()).unwrap_or_default(),
            conditions: Conditions::of(&json["matchConditions"]),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_hook_is_read_with_upstreams_defaults() {
        let hook = json!({"name": "a", "clientConfig": {"service": {"namespace": "n", "name": "s"}}});
        let hook = Hook::of(&hook).unwrap();
        let at = Place::Service { namespace: "n".into(), name: "s".into(), port: 443, path: "/".into() };
        assert_eq!((hook.at.clone(), hook.timeout), (at, Duration::from_secs(10)));
        assert!(!hook.ignores_failure && !hook.reinvoked && !hook.dry_runs);
    }
}
