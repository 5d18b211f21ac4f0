//! Admission webhooks, parsed from validating and mutating webhook configurations.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::expression::items;
use super::{Conditions, RequestMatcher};

/// Default for `timeoutSeconds`.
const DEFAULT_TIMEOUT_SECS: u64 = 10;

/// An admission webhook.
#[derive(Clone, Debug)]
pub struct Hook {
    /// Name of the webhook.
    pub name: String,
    /// Rules and selectors for the requests sent to the webhook.
    pub matcher: RequestMatcher,
    /// Whether the request proceeds if the call fails (`failurePolicy: Ignore`).
    pub ignores_failure: bool,
    /// Whether `sideEffects` allows calling the webhook for dry-run requests.
    pub supports_dry_run: bool,
    /// Whether the webhook is called again after other webhooks change the object (`reinvocationPolicy: IfNeeded`).
    pub reinvoked: bool,
    /// Timeout of a call, 1 to 30 s.
    pub timeout: Duration,
    /// Address of the webhook.
    pub target: WebhookTarget,
    /// PEM-encoded CA certificates that verify the webhook's serving certificate; empty for the system's roots.
    pub ca_bundle: Vec<u8>,
    /// Whether the webhook prefers AdmissionReview `v1beta1` to `v1`.
    pub wants_v1beta1: bool,
    /// The webhook's `matchConditions`.
    pub conditions: Conditions,
}

/// The address of a webhook, from its `clientConfig`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebhookTarget {
    /// A Service.
    Service {
        /// Namespace of the Service.
        namespace: String,
        /// Name of the Service.
        name: String,
        /// Port of the Service.
        port: u16,
        /// URL path of the request.
        path: String,
    },
    /// A URL.
    Url(String),
}

impl Hook {
    /// Parses a webhook. Returns `None` if its name or address is missing, which validation prevents.
    pub fn of(json: &Value) -> Option<Self> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let config = &json["clientConfig"];
        let target = match (&config["service"], config["url"].as_str()) {
            (_, Some(url)) => WebhookTarget::Url(url.to_owned()),
            (service, None) => WebhookTarget::Service {
                namespace: text(&service["namespace"]),
                name: service["name"].as_str()?.to_owned(),
                // No Service has port 0: with a port out of range the call fails, and the failure policy applies.
                port: service["port"].as_i64().map_or(443, |port| port.try_into().unwrap_or(0)),
                path: service["path"].as_str().unwrap_or("/").to_owned(),
            },
        };
        let review_version =
            items(&json["admissionReviewVersions"]).find(|known| *known == "v1" || *known == "v1beta1");
        Some(Self {
            name: json["name"].as_str()?.to_owned(),
            matcher: RequestMatcher::of(json),
            ignores_failure: json["failurePolicy"] == "Ignore",
            supports_dry_run: matches!(json["sideEffects"].as_str(), Some("None" | "NoneOnDryRun")),
            reinvoked: json["reinvocationPolicy"] == "IfNeeded",
            timeout: Duration::from_secs(json["timeoutSeconds"].as_u64().unwrap_or(DEFAULT_TIMEOUT_SECS).clamp(1, 30)),
            target,
            ca_bundle: config["caBundle"].as_str().and_then(|ca| STANDARD.decode(ca).ok()).unwrap_or_default(),
            wants_v1beta1: review_version.is_some_and(|version| version == "v1beta1"),
            conditions: Conditions::of(&json["matchConditions"]),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn webhook_gets_upstream_defaults() {
        let hook = json!({"name": "a", "clientConfig": {"service": {"namespace": "n", "name": "s"}}});
        let hook = Hook::of(&hook).unwrap();
        let at = WebhookTarget::Service { namespace: "n".into(), name: "s".into(), port: 443, path: "/".into() };
        assert_eq!((hook.target.clone(), hook.timeout), (at, Duration::from_secs(10)));
        assert!(!hook.ignores_failure && !hook.reinvoked && !hook.supports_dry_run);
    }
}
