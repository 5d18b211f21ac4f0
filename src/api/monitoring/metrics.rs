//! The `metrics.k8s.io` API: node and pod usage for `kubectl top` and autoscalers.
//!
//! Nothing is stored. Each request queries the relevant nodes. A node that does not respond is omitted, as upstream
//! omits nodes that it could not scrape.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, Response, StatusCode};
use futures_util::future::join_all;
use serde_json::{Value, json};

use skein_io::{ResourceUsage, Usage};
use skein_node::{CollectedMetrics, MetricsRequest, PodUsage};
use skein_object::fit::Resources;
use skein_object::kinds::{NODE, POD};
use skein_object::time::KubeTime;
use skein_object::{Key, Kind, Quantity, json as text};
use skein_state::store::Entry;

use crate::discovery::unstored::NODE_METRICS;
use crate::serving::clock::now;
use crate::serving::negotiate::{OBJECTS, View, negotiate};
use crate::serving::params::Params;
use crate::serving::respond;
use crate::serving::state::Api;
use crate::serving::status::Status;
use crate::serving::table::{self, Include};
use crate::verbs::filter::Filter;

/// Handles a get or list of node or pod metrics.
///
/// # Errors
/// 404 if the named object does not exist or has no metrics, 400 for an invalid selector.
pub async fn metrics(
    api: &Api,
    kind: &'static Kind,
    namespace: Option<&str>,
    name: Option<&str>,
    head: &Parts,
    params: &Params,
) -> Result<Response<Body>, Status> {
    if head.method != Method::GET || params.flag("watch") {
        return Err(Status::method_not_allowed());
    }
    let negotiated = negotiate(&head.headers, OBJECTS)?;
    let include = Include::parse(params)?;
    let filter = Filter::parse(kind, params)?;
    let of = if *kind == NODE_METRICS { &NODE } else { &POD };
    let snapshot = api.handle.snapshot();
    let named = |entry: &&Arc<Entry>| name.is_none_or(|name| entry.key.name == name);
    let entries: Vec<_> = filter.select(&snapshot, of, namespace).filter(named).cloned().collect();
    let nodes =
        entries.iter().filter_map(|entry| if *of == NODE { Some(entry.key.name.clone()) } else { entry.node.clone() });
    let usages = node_usage(api, nodes.filter(|node| !node.is_empty()).collect()).await;
    let objects: Vec<Value> = entries.iter().filter_map(|entry| object(kind, entry, &usages)).collect();
    let document = match (name, objects.first(), negotiated.view) {
        (Some(name), None, _) => return Err(Status::not_found(&Key::new(kind, namespace.unwrap_or_default(), name))),
        (_, _, View::Table) => {
            let rows: Vec<Value> = objects.iter().map(|o| table::row(kind, o, include, now())).collect();
            table::document(kind, &json!({}), &rows, true)
        }
        (Some(_), Some(object), View::Metadata) => table::partial_metadata(object),
        (Some(_), Some(object), _) => object.clone(),
        (None, _, View::Metadata) => {
            let items: Vec<Value> = objects.iter().map(table::partial_metadata).collect();
            json!({"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1", "metadata": {}, "items": items})
        }
        (None, ..) => {
            json!({"kind": format!("{}List", kind.kind), "apiVersion": kind.api_version(), "metadata": {}, "items": objects})
        }
    };
    Ok(respond::document(negotiated.form, StatusCode::OK, text::write(&document)))
}

impl Api {
    /// Collects the autoscalers' metrics from nodes and adapters. A node that does not respond is omitted.
    pub async fn collect_metrics(
        &self,
        MetricsRequest { nodes, queries, conflicts }: MetricsRequest,
    ) -> CollectedMetrics {
        let (nodes, responses) =
            tokio::join!(node_usage(self, nodes), crate::extensions::adapters::query_all(self, queries));
        let mut pods = BTreeMap::new();
        for usage in nodes.into_values() {
            let (at, window) = (usage.at, usage.window);
            for container in usage.containers {
                let nothing = || PodUsage { at, window, containers: BTreeMap::new() };
                let pod = pods.entry((container.namespace, container.pod)).or_insert_with(nothing);
                pod.containers.insert(container.name, resources(container.amounts));
            }
        }
        CollectedMetrics { pods, responses, conflicts }
    }
}

fn resources(amounts: ResourceUsage) -> Resources {
    let signed = |amount: u64| i64::try_from(amount).unwrap_or(i64::MAX);
    let cpu = Quantity::nanos(signed(amounts.nano_cores));
    Resources::from([("cpu".to_owned(), cpu), ("memory".to_owned(), Quantity::binary(signed(amounts.bytes)))])
}

/// Queries the usage of `nodes` concurrently.
async fn node_usage(api: &Api, nodes: BTreeSet<String>) -> BTreeMap<String, Usage> {
    let queries = nodes.into_iter().map(|node| async move {
        match api.containers.usage(&node).await {
            Ok(usage) => Some((node, usage)),
            Err(error) => {
                tracing::debug!(node, error, "failed to get the node's resource usage");
                None
            }
        }
    });
    join_all(queries).await.into_iter().flatten().collect()
}

/// Builds the metrics object of a node or pod, or returns `None` if there is no measurement.
fn object(kind: &'static Kind, entry: &Entry, usages: &BTreeMap<String, Usage>) -> Option<Value> {
    let name = &entry.key.name;
    let usage = if *kind == NODE_METRICS { usages.get(&**name) } else { usages.get(entry.node.as_deref()?) }?;
    let mut metadata = json!({"name": name, "creationTimestamp": usage.at.time()});
    if kind.namespaced {
        metadata["namespace"] = json!(entry.key.namespace);
    }
    if !entry.labels.is_empty() {
        metadata["labels"] = json!(*entry.labels);
    }
    let mut object = json!({
        "kind": kind.kind,
        "apiVersion": kind.api_version(),
        "metadata": metadata,
        "timestamp": usage.at.time(),
        "window": format!("{:.3}s", usage.window.as_secs_f64()),
    });
    if *kind == NODE_METRICS {
        object["usage"] = amounts(usage.node);
        return Some(object);
    }
    let own = usage.containers.iter().filter(|c| (&*c.namespace, &*c.pod) == (&*entry.key.namespace, &**name));
    let containers: Vec<Value> = own.map(|c| json!({"name": c.name, "usage": amounts(c.amounts)})).collect();
    object["containers"] = json!(containers);
    (!containers.is_empty()).then_some(object)
}

/// Formats amounts as upstream does: `1234567n` and `1234Ki`.
fn amounts(amounts: ResourceUsage) -> Value {
    json!({"cpu": format!("{}n", amounts.nano_cores), "memory": format!("{}Ki", amounts.bytes / 1024)})
}
