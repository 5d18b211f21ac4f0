//! Calls one webhook over HTTPS, either at a URL or through any ready pod of a Service on any node.

use std::fmt::Display;

use axum::http::Uri;
use serde_json::Value;

use skein_object::admission::{Hook, WebhookTarget};

use crate::serving::state::Api;
use crate::{extensions::outbound, extensions::outbound_service};

/// The address of a webhook.
struct Target {
    /// The host name that the certificate must match.
    host: String,
    port: u16,
    /// Path and query.
    path: String,
}

/// Sends `review` to a webhook and returns the response body.
///
/// # Errors
/// The message that upstream puts after `failed calling webhook "name": `.
pub async fn call(api: &Api, hook: &Hook, review: &Value) -> Result<Vec<u8>, String> {
    let target = target(hook)?;
    let url = format!("https://{}:{}{}", target.host, target.port, target.path);
    let failed = |why: &dyn Display| format!("failed to call webhook: Post {url:?}: {why}");
    match tokio::time::timeout(hook.timeout, post(api, hook, &target, review)).await {
        Ok(answer) => answer.map_err(|why| failed(&why)),
        Err(_) => Err(failed(&"context deadline exceeded")),
    }
}

fn target(hook: &Hook) -> Result<Target, String> {
    let timeout = format!("timeout={}s", hook.timeout.as_secs());
    match &hook.target {
        WebhookTarget::Service { namespace, name, port, path } => {
            let path = if path.starts_with('/') { path.clone() } else { format!("/{path}") };
            Ok(Target { host: format!("{name}.{namespace}.svc"), port: *port, path: format!("{path}?{timeout}") })
        }
        WebhookTarget::Url(url) => {
            let uri: Uri = url.parse().map_err(|e| format!("failed to call webhook: {e}"))?;
            let host = uri.host().ok_or("failed to call webhook: the URL has no host")?;
            let join = if uri.query().is_some() { "&" } else { "?" };
            let path = uri.path_and_query().map_or("/", |path| path.as_str());
            Ok(Target {
                host: host.to_owned(),
                port: uri.port_u16().unwrap_or(443),
                path: format!("{path}{join}{timeout}"),
            })
        }
    }
}

async fn post(api: &Api, hook: &Hook, target: &Target, review: &Value) -> Result<Vec<u8>, String> {
    let service = match &hook.target {
        WebhookTarget::Service { namespace, name, port, .. } => {
            Some(outbound_service::connect(api, namespace, name, *port).await?)
        }
        WebhookTarget::Url(_) => None,
    };
    outbound::post(service, (&target.host, target.port), &target.path, &hook.ca_bundle, review.to_string()).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn target_host_matches_certificate_name() {
        let hook = |config: Value| {
            let object = json!({"name": "a", "timeoutSeconds": 5, "clientConfig": config});
            Hook::of(&object).unwrap()
        };
        let service =
            target(&hook(json!({"service": {"namespace": "n", "name": "s", "path": "mutate", "port": 8443}}))).unwrap();
        assert_eq!((&*service.host, service.port, &*service.path), ("s.n.svc", 8443, "/mutate?timeout=5s"));
        let url = target(&hook(json!({"url": "https://example.com:9443/a?b=c"}))).unwrap();
        assert_eq!((&*url.host, url.port, &*url.path), ("example.com", 9443, "/a?b=c&timeout=5s"));
    }
}
