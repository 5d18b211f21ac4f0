//! The kubelet's endpoints, on the API's port and behind `nodes/NAME/proxy`.
//!
//! Each node builds its own pages. Another node's page is fetched as data and encoded here, so that a worker cannot
//! choose the headers or the media type of a response.

mod cadvisor;
mod resource;
mod summary;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, Response, StatusCode};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_auth::trust::User;
use skein_io::metrics::Metrics;
use skein_io::stats::{Detail, NodeStats, Page};
use skein_io::task;
use skein_object::Key;
use skein_object::kinds::NODE;

use crate::monitoring::prometheus::encode;
use crate::serving::params::Params;
use crate::serving::relays::Relay;
use crate::serving::request_info::{RequestInfo, object_verb};
use crate::serving::routes::{self, Route};
use crate::serving::state::{Api, Call};
use crate::serving::status::Status;
use crate::{serving::respond, sessions::proxied};

/// The port at which clients assume a kubelet.
const USUAL_PORT: &str = "10250";

/// The contents of a page.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Contents {
    Metrics(Metrics),
    /// JSON text. As a `Value`, a worker's document could take many times its size in memory.
    Summary(String),
}

/// Returns the attributes of a request for a page that only a kubelet has. As upstream, it needs a right on the Node.
pub fn request_info(api: &Api, route: Option<&Route>, head: &Parts) -> Option<RequestInfo> {
    match route? {
        Route::Kubelet(Page::Metrics | Page::Slis) => None,
        Route::Kubelet(page) => Some(on_node(api, *page, head)),
        _ => None,
    }
}

/// Returns whether `route` is a page that `user` may read by a right on the Node. The pages that a kubelet shares with
/// the API server are granted either by their path or by that right.
pub fn may_read(api: &Api, user: &User, route: Option<&Route>, head: &Parts) -> bool {
    matches!(route, Some(Route::Kubelet(page)) if api.authorize(user, &on_node(api, *page, head)).is_ok())
}

fn on_node(api: &Api, page: Page, head: &Parts) -> RequestInfo {
    let subresource = if matches!(page, Page::Summary | Page::CpuAndMemory) { "stats" } else { "metrics" };
    let node = Key::cluster(&NODE, addressed_node(api, head));
    RequestInfo { subresource: subresource.into(), ..RequestInfo::of_key(object_verb(&head.method), &node) }
}

/// Serves a page of the node that the client connected to.
///
/// # Errors
/// 503 if the node does not answer.
pub async fn direct(api: &Api, page: Page, call: Call) -> Result<Response<Body>, Status> {
    let Call { head, params, .. } = call;
    serve(api, addressed_node(api, &head), page, &head, &params).await
}

/// Serves the `proxy` subresource of a Node: the kubelet's endpoints, or any port of the machine.
///
/// # Errors
/// 404 if there is no such node or endpoint, 503 if the node does not answer.
pub async fn proxy(api: &Api, key: &Key, call: Call) -> Result<Response<Body>, Status> {
    let Call { head, params, body, .. } = call;
    let Some((name, has_port)) = kubelet_of(api, key) else { return proxied::proxy(api, key, head, body).await };
    let rest = proxied::rest(head.uri.path(), false).trim_matches('/');
    let page = if let Some(Route::Kubelet(page)) = routes::parse(rest) { Some(page) } else { None };
    if page.is_none() && (rest.is_empty() || has_port && !["healthz", "pods"].contains(&rest)) {
        return proxied::proxy(api, key, head, body).await;
    }
    match (page, rest) {
        _ if head.method != Method::GET => Err(Status::method_not_allowed()),
        (Some(page), _) => serve(api, name, page, &head, &params).await,
        (None, "healthz") => {
            contents(api, name, Page::Slis).await?;
            Ok(respond::with_type(StatusCode::OK, "text/plain; charset=utf-8", "ok"))
        }
        (None, "pods") => {
            let items: Vec<Value> = api.handle.snapshot().on_node(name).map(|pod| pod.value()).collect();
            Ok(respond::value(&json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items})))
        }
        (None, _) => Err(Status::no_such_path()),
    }
}

/// Returns the node's name and whether a port is given, if `key` addresses the kubelet of an existing Node.
fn kubelet_of<'a>(api: &Api, key: &'a Key) -> Option<(&'a str, bool)> {
    let (name, port) = proxied::backend::name_and_port(&key.name)?;
    let view = api.handle.snapshot();
    let node = view.get(&Key::cluster(&NODE, name))?;
    let is_own = |port: u64| node.value()["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"] == port;
    (["", USUAL_PORT].contains(&port) || port.parse().is_ok_and(is_own)).then_some((name, !port.is_empty()))
}

/// Returns the worker that relays the request, or else this node.
fn addressed_node<'a>(api: &'a Api, head: &'a Parts) -> &'a str {
    head.extensions.get::<Relay>().map_or(&api.node, |relay| &relay.worker)
}

async fn serve(api: &Api, node: &str, page: Page, head: &Parts, params: &Params) -> Result<Response<Body>, Status> {
    let is_short = page == Page::Summary && params.flag("only_cpu_and_memory");
    match contents(api, node, if is_short { Page::CpuAndMemory } else { page }).await? {
        Contents::Metrics(metrics) => {
            let headers = head.headers.clone();
            blocking(move || encode::respond(metrics, &headers)).await?
        }
        Contents::Summary(summary) => Ok(respond::with_type(StatusCode::OK, "application/json", summary + "\n")),
    }
}

async fn contents(api: &Api, node: &str, page: Page) -> Result<Contents, Status> {
    let built = if node == api.node {
        api.build_page(page).await
    } else {
        let answer = api.containers.scrape(node, page).await.map_err(Status::unavailable)?;
        blocking(move || decode(&answer)).await?
    };
    built.map_err(|why| Status::unavailable(format!("failed to read the metrics of node {node}: {why}")))
}

/// Decodes another node's answer. A summary is served as it came, so it must be JSON.
fn decode(answer: &[u8]) -> Result<Contents, String> {
    let invalid = |error: serde_json::Error| format!("invalid answer: {error}");
    let contents = serde_json::from_slice::<Result<Contents, String>>(answer).map_err(invalid)??;
    if let Contents::Summary(text) = &contents {
        serde_json::from_str::<IgnoredAny>(text).map_err(invalid)?;
    }
    Ok(contents)
}

/// Runs `work` on a blocking thread, because a large page would stall other requests.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
    let done = task::blocking(work).await;
    done.map_err(|error| Status::unavailable(format!("failed to process the metrics: {error}")))
}

impl Api {
    /// Returns a page of this node, as the answer to another node's [`Meters::scrape`](skein_io::Meters::scrape).
    pub async fn answer_scrape(&self, page: Page) -> Vec<u8> {
        serde_json::to_vec(&self.build_page(page).await).unwrap_or_default()
    }

    async fn build_page(&self, page: Page) -> Result<Contents, String> {
        let (short, full) = (Detail::CpuAndMemory, Detail::Full);
        Ok(match page {
            Page::Metrics => {
                let mut metrics = self.node_metrics().await;
                metrics.gauge("kubelet_node_name", "The node's name; always 1.").add(&[("node", &self.node)], 1);
                metrics.extend(self.containers.runtime_metrics().kubelet);
                Contents::Metrics(metrics)
            }
            Page::Slis => Contents::Metrics(self.sli_metrics()),
            Page::Probes => Contents::Metrics(self.containers.runtime_metrics().probes),
            Page::Cadvisor => Contents::Metrics(cadvisor::metrics(&self.containers.stats(full).await?)),
            Page::Resource => Contents::Metrics(resource::metrics(&self.containers.stats(short).await?)),
            Page::CpuAndMemory => self.summary(&self.containers.stats(short).await?, &Metrics::default()),
            Page::Summary => {
                let has_claims = self.handle.snapshot().on_node(&self.node).any(|pod| !pod.ties.is_empty());
                let volumes = if has_claims { self.volume_metrics().await } else { Metrics::default() };
                self.summary(&self.containers.stats(full).await?, &volumes)
            }
        })
    }

    fn summary(&self, stats: &NodeStats, volumes: &Metrics) -> Contents {
        Contents::Summary(summary::document(&self.node, stats, &self.handle.snapshot(), volumes).to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_summary_must_be_json() {
        assert!(matches!(decode(br#"{"Ok":{"summary":"{}"}}"#), Ok(Contents::Summary(text)) if text == "{}"));
        assert!(decode(br#"{"Ok":{"summary":"<html>"}}"#).unwrap_err().starts_with("invalid answer"));
    }
}
