//! Downloads an extension server's discovery and OpenAPI documents. Clients parse the merged documents as a whole, so
//! only what is well-formed and belongs to the server's own group version is kept.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use skein_auth::trust::{ADMINS, User};
use skein_base::order::IntoMap as _;
use skein_object::adapter::Registration;

use crate::extensions::front_proxy as client;
use crate::extensions::servers::{Extension, Observed};
use crate::serving::state::Api;

/// Timeout for one document. Same as upstream's for discovery.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum bytes that inlining shared parameters may add to a document.
const MAX_INLINED_BYTES: usize = 8 << 20;

/// Returns the user that upstream's aggregator sends its own requests as.
fn aggregator() -> User {
    User { name: "system:kube-aggregator".into(), groups: vec![ADMINS.into()], ..User::default() }
}

/// Requests the discovery document. Returns its resources, or `None` if the server answers with something else.
///
/// # Errors
/// The message for the `Available` condition.
pub async fn discover(api: &Api, server: &Registration) -> Result<Option<Vec<Value>>, String> {
    let url = format!("https://{}:{}{}", server.host(), server.port, server.root());
    let request = || async {
        let stream = client::connect(api, server).await?;
        match client::get(stream, server, &server.root(), &aggregator(), None).await {
            Ok((status, body)) if status.is_success() => Ok(resources(server, &body)),
            // Autoscalers need no discovery, so there are adapters without it.
            _ if server.is_adapter() => Ok(None),
            Ok((status, _)) => Err(format!("bad status from {url}: {}", status.as_u16())),
            Err(why) => Err(why),
        }
    };
    // One lost connection, or one bad endpoint of several, should not make the API unavailable.
    let result = timeout(DOWNLOAD_TIMEOUT, request().or_else(|_| request())).await;
    let result = result.unwrap_or_else(|_| Err(format!("Get {url:?}: context deadline exceeded")));
    result.map_err(|why| format!("failing or missing response from {url}: {why}"))
}

fn resources(server: &Registration, body: &[u8]) -> Option<Vec<Value>> {
    let list: Value = serde_json::from_slice(body).ok()?;
    let is_optional_text = |value: &Value| value.is_null() || value.is_string();
    let is_text_list =
        |value: &Value| value.is_null() || value.as_array().is_some_and(|all| all.iter().all(Value::is_string));
    let is_valid = |resource: &Value| {
        resource["name"].is_string()
            && ["singularName", "group", "version", "kind"].iter().all(|name| is_optional_text(&resource[name]))
            && ["verbs", "shortNames", "categories"].iter().all(|name| is_text_list(&resource[name]))
    };
    let resources = list["resources"].as_array().cloned().unwrap_or_default();
    (list["groupVersion"] == format!("{}/{}", server.group, server.version) && resources.iter().all(is_valid))
        .then_some(resources)
}

/// Downloads the OpenAPI documents and publishes them on this node.
pub async fn refresh_openapi(api: &Api, extension: &Extension) {
    let server = &extension.registration;
    if extension.observed.load().resources.is_none() {
        return;
    }
    let (index, v2) = tokio::join!(download(api, server, "/openapi/v3"), download(api, server, "/openapi/v2"));
    let observed = Observed {
        has_openapi_v3: index.is_some_and(|index| index["paths"][&server.root()[1..]].is_object()),
        openapi_v2: v2.and_then(|document| own_part(server, &document)).map(|part| part.to_string().into()),
        ..Observed::clone(&extension.observed.load())
    };
    extension.observed.store(Arc::new(observed));
}

async fn download(api: &Api, server: &Registration, path: &str) -> Option<Value> {
    let request = async { client::get(client::connect(api, server).await?, server, path, &aggregator(), None).await };
    let (status, body) = timeout(DOWNLOAD_TIMEOUT, request).await.ok()?.ok()?;
    serde_json::from_slice(&body).ok().filter(|_| status.is_success())
}

/// Returns the paths of the server's group version and the definitions that they need, or `None` if one is unusable.
fn own_part(server: &Registration, document: &Value) -> Option<Value> {
    let prefix = format!("{}/", server.root());
    let own =
        document["paths"].as_object()?.iter().filter(|(path, item)| path.starts_with(&prefix) && item.is_object());
    let mut paths = Value::Object(own.map(|(path, item)| (path.clone(), item.clone())).into_map());
    let (mut open, mut definitions, mut budget) = (Vec::new(), Map::new(), MAX_INLINED_BYTES);
    resolve(&mut paths, &document["parameters"], &mut open, &mut budget)?;
    while let Some(name) = open.pop() {
        if !definitions.contains_key(&name) {
            let mut definition = document["definitions"].get(&name).filter(|schema| is_readable(schema))?.clone();
            resolve(&mut definition, &Value::Null, &mut open, &mut budget)?;
            keep_own_kinds(&mut definition, server);
            definitions.insert(name, definition);
        }
    }
    Some(json!({"paths": paths, "definitions": definitions}))
}

/// Inlines the references to shared `parameters`, and collects the names of referenced definitions in `names`.
fn resolve(value: &mut Value, parameters: &Value, names: &mut Vec<String>, budget: &mut usize) -> Option<()> {
    if let Some(reference) = value["$ref"].as_str() {
        let Some(name) = reference.strip_prefix("#/parameters/") else {
            names.push(reference.strip_prefix("#/definitions/")?.to_owned());
            return Some(());
        };
        *value = parameters.get(name)?.clone();
        *budget = budget.checked_sub(value.to_string().len())?;
        return resolve(value, &Value::Null, names, budget);
    }
    match value {
        Value::Object(members) => members.values_mut().try_for_each(|inner| resolve(inner, parameters, names, budget)),
        Value::Array(items) => items.iter_mut().try_for_each(|inner| resolve(inner, parameters, names, budget)),
        _ => Some(()),
    }
}

/// Returns whether kubectl can read `schema`. It gives up on the whole document otherwise.
fn is_readable(schema: &Value) -> bool {
    let is_known_type = match &schema["type"] {
        Value::Null => schema.is_object(),
        kind if kind == "array" => is_readable(&schema["items"]),
        kind => ["object", "string", "number", "integer", "boolean"].iter().any(|known| kind == known),
    };
    let values = Some(&schema["additionalProperties"]).filter(|values| values.is_object());
    is_known_type && schema["properties"].as_object().into_iter().flat_map(Map::values).chain(values).all(is_readable)
}

/// Removes a definition's claims to describe kinds of other groups.
fn keep_own_kinds(definition: &mut Value, server: &Registration) {
    const KINDS: &str = "x-kubernetes-group-version-kind";
    let Some(members) = definition.as_object_mut() else { return };
    if let Some(Value::Array(mut kinds)) = members.remove(KINDS) {
        kinds.retain(|kind| kind["group"] == *server.group && kind["version"].is_string() && kind["kind"].is_string());
        members.extend((!kinds.is_empty()).then(|| (KINDS.to_owned(), kinds.into())));
    }
}
