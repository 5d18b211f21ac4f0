//! Proxies a client's request to an extension server.

use std::sync::Arc;

use axum::body::Body;
use axum::http::header::{CONNECTION, LOCATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use axum::http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::io::copy_bidirectional;

use skein_io::shares::SharePermit;
use skein_io::task;

use crate::extensions::servers::Extension;
use crate::serving::params::Params;
use crate::serving::request_info::{ExtensionResource, RequestInfo, collection_verb, named, object_verb};
use crate::serving::state::{Api, Call};
use crate::serving::status::Status;
use crate::{
    discovery::resources as discovery, extensions::adapters, extensions::front_proxy as client, serving::flow_control,
};

/// Derives the attributes of a request for `extension` from its path alone, as the server itself will.
pub fn request_info(extension: &Extension, method: &Method, path: &str, params: &Params) -> RequestInfo {
    let server = &extension.registration;
    let rest = percent_decode_str(path.strip_prefix(&server.root()).unwrap_or_default()).decode_utf8_lossy();
    let segments: Vec<&str> = rest.split('/').filter(|segment| !segment.is_empty()).collect();
    let (verb, segments) = match segments.as_slice() {
        [] => return RequestInfo::of(None, method, path, params),
        [verb @ ("watch" | "proxy"), rest @ ..] if !rest.is_empty() => (Some(*verb), rest),
        all => (None, all),
    };
    let (namespace, segments) = match segments {
        ["namespaces", namespace] | ["namespaces", namespace, "status" | "finalize", ..] => (*namespace, segments),
        ["namespaces", namespace, rest @ ..] => (*namespace, rest),
        _ => ("", segments),
    };
    let [resource, name, subresource] = [0, 1, 2].map(|at| segments.get(at).copied().unwrap_or_default().to_owned());
    let is_list = verb.is_none() && name.is_empty() && [Method::GET, Method::HEAD].contains(method);
    let usual_verb = if name.is_empty() { collection_verb(method, params) } else { object_verb(method) };
    RequestInfo {
        verb: verb.unwrap_or(usual_verb).to_owned(),
        namespace: namespace.to_owned(),
        name: if is_list { named(params) } else { name },
        subresource: if verb == Some("proxy") { String::new() } else { subresource },
        extension: Some(ExtensionResource { group: server.group.clone(), version: server.version.clone(), resource }),
        ..RequestInfo::default()
    }
}

/// Serves an authorized request that has no built-in route: one for `extension`, or for the discovery document of a
/// group that only extension servers have.
///
/// # Errors
/// 404 if it is neither, 503 if the server is unavailable. Any response from the server is passed through.
pub async fn serve(api: &Api, extension: Option<Arc<Extension>>, call: Call) -> Result<Response<Body>, Status> {
    let Some(extension) = extension else {
        return discovery::extension_group(&call.head, &api.crds().catalog, &api.aggregated);
    };
    // The server might resolve these to another path than the one that was authorized.
    let path = percent_decode_str(call.head.uri.path()).decode_utf8_lossy();
    if path.contains("//") || path.split('/').any(|segment| segment == "." || segment == "..") {
        return Err(Status::no_such_path());
    }
    if !extension.observed.load().is_available {
        return Err(Status::unavailable("service unavailable"));
    }
    let permit = extension.requests.try_acquire(call.identity.share()).ok_or_else(flow_control::too_many_requests)?;
    forward(api, &extension, call, Arc::new(permit)).await
}

async fn forward(
    api: &Api,
    Extension { registration: server, .. }: &Extension,
    mut call: Call,
    permit: Arc<SharePermit>,
) -> Result<Response<Body>, Status> {
    let mut headers = std::mem::take(&mut call.head.headers);
    let protocol = headers.get(UPGRADE).cloned();
    strip_hop_by_hop(&mut headers);
    let client_upgrade = call.head.extensions.remove::<OnUpgrade>().filter(|_| protocol.is_some());
    if let Some(protocol) = protocol {
        headers.extend([(UPGRADE, protocol), (CONNECTION, HeaderValue::from_static("Upgrade"))]);
    }
    let is_read = call.head.method == Method::GET && call.head.uri.path().starts_with(&server.root());
    let is_trusted = is_read && adapters::may_read_group(api, &call.identity, &server.group);
    let token = is_trusted.then(|| adapters::token(api)).flatten();
    client::identify(&mut headers, server, &call.identity, token).map_err(Status::bad_request)?;
    let mut request = Request::new(call.body);
    (*request.method_mut(), *request.headers_mut()) = (call.head.method, headers);
    *request.uri_mut() = call.head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();

    let stream = client::connect(api, server).await.map_err(unreachable)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(unreachable)?;
    let held = Arc::clone(&permit);
    task::spawn(
        api.shutdown.clone().run_until_cancelled_owned(async move { (connection.with_upgrades().await, held) }),
    );
    let mut response = sender.send_request(request).await.map_err(unreachable)?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let client = client_upgrade.ok_or_else(|| bad_gateway("the backend switched protocols without being asked"))?;
        let spliced = splice(client, hyper::upgrade::on(&mut response), permit);
        task::spawn(api.shutdown.clone().run_until_cancelled_owned(spliced));
        return Ok(response.map(|_| Body::empty()));
    }
    // A client would follow the redirect with its credentials.
    if response.status().is_redirection() && response.headers().contains_key(LOCATION) {
        return Err(bad_gateway("the backend attempted to redirect this request, which is not permitted"));
    }
    strip_hop_by_hop(response.headers_mut());
    *response.version_mut() = call.head.version;
    Ok(response.map(Body::new))
}

/// Copies bytes between two upgraded connections until one closes.
async fn splice(client: OnUpgrade, server: OnUpgrade, _permit: Arc<SharePermit>) {
    if let (Ok(client), Ok(server)) = (client.await, server.await) {
        // There is no one to report errors to.
        let _ = copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await;
    }
}

fn strip_hop_by_hop(headers: &mut HeaderMap) {
    for name in [CONNECTION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE] {
        headers.remove(name);
    }
    headers.remove("keep-alive");
}

fn unreachable(why: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("error trying to reach service: {why}"))
}

fn bad_gateway(message: &str) -> Status {
    Status::new(502, "InternalError", message)
}
