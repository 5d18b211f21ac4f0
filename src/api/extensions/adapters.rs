//! Client for metrics adapters, used by autoscalers.
//!
//! Besides the front proxy's headers, requests carry a token of the autoscaler's ServiceAccount, for adapters that
//! authenticate only by TokenReview.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::http::StatusCode;
use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use skein_auth::authorization::Attributes;
use skein_auth::trust::User;
use skein_auth::trust::service_account::{BoundObject, Claims, ISSUER, KubernetesClaims};
use skein_node::{MetricQuery, MetricResult};
use skein_object::adapter::{self, CUSTOM, EXTERNAL, Registration};
use skein_object::kinds::API_SERVICE;
use skein_object::{Key, Quantity};

use crate::serving::clock::now;
use crate::serving::request_info::RequestInfo;
use crate::serving::state::Api;
use crate::{extensions::front_proxy as client, extensions::outbound};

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

/// Returns whether `group` is an adapter's and `user` may get all of it, as the autoscaler may. That user's reads may
/// carry the autoscaler's token.
pub fn may_read_group(api: &Api, user: &User, group: &str) -> bool {
    [CUSTOM, EXTERNAL].contains(&group)
        && api.decide(user, &Attributes { verb: "get", group, resource: "*", ..Attributes::default() }).allowed
}

/// Returns whether a request lists metrics of an adapter whose whole group `user` may get. That needs no right to list.
pub fn may_list(api: &Api, user: &User, info: &RequestInfo) -> bool {
    info.verb == "list" && info.extension.as_ref().is_some_and(|target| may_read_group(api, user, &target.group))
}

fn registered(api: &Api, group: &str, version: &str) -> Option<Registration> {
    Registration::of(&api.handle.snapshot().get(&Key::cluster(&API_SERVICE, format!("{version}.{group}")))?.value())
}

async fn get(api: &Api, server: &Registration, path: &str) -> Result<(StatusCode, Vec<u8>), String> {
    let claims = claims(api).ok_or_else(|| format!("{} does not exist yet", adapter::account()))?;
    client::get(client::connect(api, server).await?, server, path, &claims.user(), token(api)).await
}

/// Returns a token of the autoscaler's ServiceAccount, if that exists.
pub fn token(api: &Api) -> Option<String> {
    Some(api.tokens.as_ref()?.issuer.sign(&claims(api)?))
}

fn claims(api: &Api) -> Option<Claims> {
    let (issuer, account) = (&api.tokens.as_ref()?.issuer, adapter::account());
    let uid = api.handle.snapshot().get(&account)?.uid.to_string();
    let serviceaccount = BoundObject { name: account.name, uid };
    let identity =
        KubernetesClaims { namespace: account.namespace, node: None, pod: None, secret: None, serviceaccount };
    Some(Claims::new(issuer.id(), identity, vec![ISSUER.to_owned()], now(), Some(TOKEN_TTL)))
}
