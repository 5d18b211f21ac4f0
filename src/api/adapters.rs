//! Client for metrics adapters, used by autoscalers and by users who query the same metrics.
//!
//! Requests carry a token of the autoscaler's ServiceAccount, which adapters verify by TokenReview like any other. So
//! unlike with upstream's front proxy, there is no certificate that could impersonate any user.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{ACCEPT, AUTHORIZATION, HOST};
use axum::http::{Method, Request, Response, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt as _, stream};
use percent_encoding::percent_decode_str;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use skein_auth::trust::service_account::{BoundObject, Claims, ISSUER, KubernetesClaims};
use skein_node::{MetricQuery, MetricResult};
use skein_object::adapter::{self, CUSTOM, EXTERNAL, Server};
use skein_object::kinds::API_SERVICE;
use skein_object::{Key, Quantity};

use super::clock::now;
use super::proxied::tls_unverified;
use super::request_info::RequestInfo;
use super::state::{Api, Call};
use super::status::Status;
use super::{outbound, respond};

/// Timeout for all queries of one collection together. The next collection starts after 10 s.
const QUERY_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_CONCURRENT_QUERIES: usize = 8;
const TOKEN_TTL: Duration = Duration::from_secs(600);

/// Runs all metric queries of the autoscalers.
pub async fn query_all(api: &Api, metric_queries: BTreeSet<MetricQuery>) -> BTreeMap<MetricQuery, MetricResult> {
    let until = Instant::now() + QUERY_TIMEOUT;
    let queries = stream::iter(metric_queries).map(|metric_query| async move {
        let answer = timeout_at(until, query(api, &metric_query)).await;
        (metric_query, answer.unwrap_or_else(|_| Err("the adapter did not answer in time".into())))
    });
    queries.buffer_unordered(MAX_CONCURRENT_QUERIES).collect().await
}

async fn query(api: &Api, MetricQuery { group, path }: &MetricQuery) -> MetricResult {
    let found =
        ["v1beta2", "v1beta1"].into_iter().find_map(|version| Some((version, registered(api, group, version)?)));
    let (version, adapter) = found.ok_or_else(|| format!("no APIService for {group} is registered"))?;
    let body = outbound::successful(get(api, &adapter, &format!("/apis/{group}/{version}/{path}")).await?)?;
    let list: Value =
        serde_json::from_slice(&body).map_err(|e| format!("failed to parse the adapter's response as JSON: {e}"))?;
    let read = |item: &Value| {
        let value = Quantity::of(&item["value"])
            .map_err(|e| format!("failed to parse a metric value from the adapter: {e}"))?;
        Ok((item["describedObject"]["name"].as_str().unwrap_or_default().to_owned(), value))
    };
    list["items"].as_array().into_iter().flatten().map(read).collect()
}

/// Proxies a request for a path that the agent does not serve itself to a metrics adapter.
///
/// # Errors
/// 404 unless an adapter serves the path; 403 unless the user may read the whole API group, as the autoscaler may.
pub async fn proxy(api: &Api, call: Call) -> Result<Response<Body>, Status> {
    let path = call.head.uri.path_and_query().map_or("", |path| path.as_str());
    let found = [CUSTOM, EXTERNAL].into_iter().find_map(|group| {
        let version = path.strip_prefix(&format!("/apis/{group}/"))?.split(['/', '?']).next()?;
        Some((group, registered(api, group, version)?))
    });
    // The adapter would resolve `..` to a path outside the group and serve it with the autoscaler's permissions.
    let has_dot_dot = percent_decode_str(call.head.uri.path()).decode_utf8_lossy().split('/').any(|step| step == "..");
    let found = found.filter(|_| call.head.method == Method::GET && !has_dot_dot);
    let (group, adapter) = found.ok_or_else(Status::no_such_path)?;
    api.authorize(&call.identity, &RequestInfo { verb: "get".into(), group, resource: "*", ..RequestInfo::default() })?;
    let (status, body) = get(api, &adapter, path).await.map_err(Status::unavailable)?;
    Ok(respond::with_type(status, "application/json", body))
}

/// Returns an adapter's Service and the spec of its APIService.
fn registered(api: &Api, group: &str, version: &str) -> Option<(Key, Value)> {
    let mut object = api.handle.snapshot().get(&Key::cluster(&API_SERVICE, format!("{version}.{group}")))?.value();
    let Server::Adapter(service) = adapter::server(&object) else { return None };
    Some((service, object["spec"].take()))
}

async fn get(api: &Api, (service, spec): &(Key, Value), path: &str) -> Result<(StatusCode, Vec<u8>), String> {
    let port = spec["service"]["port"].as_u64().and_then(|port| port.try_into().ok()).unwrap_or(443);
    let stream = outbound::to_service(api, &service.namespace, &service.name, port).await?;
    let host = format!("{}.{}.svc", service.name, service.namespace);
    let stream = if spec["insecureSkipTLSVerify"] == true {
        tls_unverified(stream).await.map_err(|e| e.to_string())?
    } else {
        let ca_bundle = STANDARD.decode(spec["caBundle"].as_str().unwrap_or_default()).unwrap_or_default();
        outbound::verified(stream, &host, &ca_bundle).await?
    };
    let token = token(api).ok_or_else(|| format!("{} does not exist yet", adapter::account()))?;
    let request = Request::get(path)
        .header(HOST, host)
        .header(ACCEPT, "application/json")
        .header(AUTHORIZATION, format!("Bearer {token}"));
    outbound::send(stream, request.body(Default::default()).map_err(|e| e.to_string())?).await
}

fn token(api: &Api) -> Option<String> {
    let (issuer, account) = (&api.tokens.as_ref()?.issuer, adapter::account());
    let uid = api.handle.snapshot().get(&account)?.uid.to_string();
    let serviceaccount = BoundObject { name: account.name, uid };
    let identity =
        KubernetesClaims { namespace: account.namespace, node: None, pod: None, secret: None, serviceaccount };
    Some(issuer.sign(&Claims::new(issuer.id(), identity, vec![ISSUER.to_owned()], now(), Some(TOKEN_TTL))))
}
