//! API discovery of groups, versions, resources and verbs, in plain and aggregated form.

pub mod builtin;
mod custom;

use axum::body::Body;
use axum::http::header::{HOST, VARY};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Response, StatusCode};
use serde_json::Value;

use skein_object::custom::Catalog;
use skein_object::json;

use super::negotiate::{DISCOVERY, FULL_ONLY, View, negotiate};
use super::respond;
use super::routes::Route;
use super::status::Status;

pub use builtin::verbs;

/// Serves a discovery route.
///
/// # Errors
/// 406 if the client accepts none of the offered formats.
pub fn discover(route: &Route, head: &Parts, crds: &Catalog) -> Result<Response<Body>, Status> {
    let aggregates = matches!(route, Route::CoreVersions | Route::Groups);
    let negotiated = negotiate(&head.headers, if aggregates { DISCOVERY } else { FULL_ONLY })?;
    let value: Value = match route {
        Route::CoreVersions | Route::Groups if negotiated.view == View::Aggregated => {
            let is_core = *route == Route::CoreVersions;
            let mut value = builtin::aggregated(is_core);
            if !is_core {
                custom::add_to_aggregated(&mut value, crds);
            }
            return Ok(aggregated(&value));
        }
        Route::CoreVersions => {
            let host = head.headers.get(HOST).and_then(|h| h.to_str().ok());
            builtin::core_versions(host.or(head.uri.authority().map(|a| a.as_str())).unwrap_or_default())
        }
        Route::Groups => with(builtin::groups(), |value| custom::add_to_groups(value, crds)),
        Route::Group(group) => custom::group(crds, group).unwrap_or_else(|| builtin::group(group)),
        Route::Resources { group, version } => {
            custom::resources(crds, group, version).unwrap_or_else(|| builtin::resources(group, version))
        }
        _ => with(builtin::root(), |value| custom::add_to_root(value, crds)),
    };
    let mut response = respond::document(negotiated.form, StatusCode::OK, json::write(&value));
    if aggregates {
        response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    }
    Ok(response)
}

fn with(mut value: Value, edit: impl FnOnce(&mut Value)) -> Value {
    edit(&mut value);
    value
}

/// Builds an aggregated discovery response. Without this media type, clients would parse it as plain discovery.
fn aggregated(value: &Value) -> Response<Body> {
    const MEDIA: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let mut text = json::write(value);
    text.push(b'\n');
    let mut response = respond::with_type(StatusCode::OK, MEDIA, text);
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    response
}
