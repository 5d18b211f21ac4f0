//! API discovery of groups, versions, resources and verbs, in plain and aggregated form.

pub mod builtin;
mod custom;
mod groups;
pub mod priority;

use axum::body::Body;
use axum::http::header::{ETAG, HOST, IF_NONE_MATCH, VARY};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Response, StatusCode};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use skein_base::order::Order as _;
use skein_object::custom::Catalog;
use skein_object::json;

use crate::extensions::servers::Aggregated;
use crate::serving::negotiate::{DISCOVERY, FULL_ONLY, View, negotiate};
use crate::serving::respond;
use crate::serving::routes::Route;
use crate::serving::status::Status;

use groups::Group;

pub use builtin::verbs;

/// Serves a discovery route.
///
/// # Errors
/// 406 if the client accepts none of the offered formats.
pub fn discover(
    route: &Route,
    head: &Parts,
    crds: &Catalog,
    extensions: &Aggregated,
) -> Result<Response<Body>, Status> {
    let aggregates = matches!(route, Route::CoreVersions | Route::Groups);
    let negotiated = negotiate(&head.headers, if aggregates { DISCOVERY } else { FULL_ONLY })?;
    let named = || groups::all(crds, extensions);
    let value = match route {
        Route::CoreVersions if negotiated.view == View::Aggregated => {
            let version = groups::aggregated_version("", "v1", Some(&builtin::entries("", "v1")));
            return Ok(aggregated(head, &[json!({"metadata": {}, "versions": [version]})]));
        }
        Route::Groups if negotiated.view == View::Aggregated => {
            return Ok(aggregated(head, &named().iter().map(|group| group.aggregated(crds)).collect::<Vec<_>>()));
        }
        Route::CoreVersions => core_versions(head),
        Route::Groups => {
            json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": named().iter().map(Group::plain).collect::<Vec<_>>()})
        }
        Route::Group(name) => group(&named(), name)?,
        Route::Resources { group, version } => match custom::resources(crds, group, version) {
            Some(entries) => builtin::resource_list(group, version, &entries),
            None => builtin::resources(group, version),
        },
        _ => root(&named()),
    };
    let mut response = respond::document(negotiated.form, StatusCode::OK, json::write(&value));
    if aggregates {
        response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    }
    Ok(response)
}

/// Serves `/apis/GROUP` for a group that has no route because only extension servers have it.
///
/// # Errors
/// 404 for any other request.
pub fn extension_group(head: &Parts, crds: &Catalog, extensions: &Aggregated) -> Result<Response<Body>, Status> {
    let name = head.uri.path().trim_end_matches('/').strip_prefix("/apis/");
    let name = name.filter(|name| head.method == Method::GET && !name.contains('/'));
    let document = group(&groups::all(crds, extensions), name.ok_or_else(Status::no_such_path)?)?;
    Ok(respond::document(negotiate(&head.headers, FULL_ONLY)?.form, StatusCode::OK, json::write(&document)))
}

fn root(groups: &[Group]) -> Value {
    let mut document = builtin::root();
    if let Some(paths) = document["paths"].as_array_mut() {
        paths.extend(groups.iter().flat_map(Group::paths).map(Value::from));
        paths.order_by(|a, b| a.as_str().cmp(&b.as_str()));
    }
    document
}

fn core_versions(head: &Parts) -> Value {
    let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
    let host = host.or(head.uri.authority().map(|authority| authority.as_str())).unwrap_or_default();
    json!({"kind": "APIVersions", "versions": ["v1"],
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": host}]})
}

fn group(groups: &[Group], name: &str) -> Result<Value, Status> {
    let mut document = groups.iter().find(|group| group.name == name).ok_or_else(Status::no_such_path)?.plain();
    (document["kind"], document["apiVersion"]) = ("APIGroup".into(), "v1".into());
    Ok(document)
}

/// Builds an aggregated discovery response. Without this media type, clients would parse it as plain discovery.
fn aggregated(head: &Parts, items: &[Value]) -> Response<Body> {
    const MEDIA: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let list = json!({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "metadata": {}, "items": items});
    let mut text = json::write(&list);
    text.push(b'\n');
    let etag = HeaderValue::try_from(format!("\"{}\"", hex::encode_upper(Sha256::digest(&text))));
    let etag = etag.expect("hexadecimal digits are ASCII");
    let mut response = if head.headers.get(IF_NONE_MATCH) == Some(&etag) {
        respond::with_type(StatusCode::NOT_MODIFIED, MEDIA, Body::empty())
    } else {
        respond::with_type(StatusCode::OK, MEDIA, text)
    };
    response.headers_mut().extend([(VARY, HeaderValue::from_static("Accept")), (ETAG, etag)]);
    response
}
