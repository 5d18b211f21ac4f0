//! The `proxy` subresource of Pods, Services and Nodes.
//!
//! A pod is reached in the same way as by port-forward, so from any node. For a Service, one of the ready endpoints is
//! chosen. A node is reached at its address, and only with an explicit port; `kubelet` serves the kubelet's paths.

pub mod backend;
mod links;
mod stream;

pub use backend::find;

use axum::body::Body;
use axum::http::header::{AUTHORIZATION, CONNECTION, HOST, LOCATION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use axum::http::request::Parts;
use axum::http::uri::{Authority, PathAndQuery};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional;

use skein_io::task;
use skein_object::Key;

use crate::serving::respond;
use crate::serving::state::Api;
use crate::serving::status::Status;

use links::Links;

/// Headers that are not forwarded: hop-by-hop headers and the client's credentials.
const STRIPPED_HEADERS: [HeaderName; 6] = [CONNECTION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE, AUTHORIZATION];

/// Proxies a request. The key's name may include a scheme and a port, as in `https:web:443`.
///
/// # Errors
/// 404 if the object does not exist, 400 or 503 if it cannot be reached. Any response from the backend is passed
/// through.
pub async fn proxy(api: &Api, key: &Key, head: Parts, body: Body) -> Result<Response<Body>, Status> {
    let rest = rest(head.uri.path(), key.kind.namespaced);
    if rest.is_empty() && [Method::GET, Method::HEAD].contains(&head.method) {
        return Ok(redirect_with_slash(&head.uri));
    }
    let backend = backend::find(&api.handle.snapshot(), key)?;
    let failed = |why: &dyn std::fmt::Display| Status::unavailable(format!("error trying to reach service: {why}"));
    let stream = backend.connect(&api.containers).await.map_err(|why| failed(&why))?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|why| failed(&why))?;
    task::spawn(api.shutdown.clone().run_until_cancelled_owned(connection.with_upgrades()));
    let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let target = format!("{}{query}", if rest.is_empty() { "/" } else { rest });
    let path = target.parse::<PathAndQuery>().map_err(|why| Status::bad_request(why.to_string()))?;
    let mut request = Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.uri_mut() = Uri::from(path);
    *request.headers_mut() = forwarded_headers(&head.headers);
    request.headers_mut().insert(HOST, HeaderValue::from_str(&backend.host).map_err(Status::internal)?);
    request.headers_mut().insert("x-forwarded-uri", HeaderValue::from_str(head.uri.path()).map_err(Status::internal)?);
    let upgrade = head.headers.get(UPGRADE).cloned();
    if let Some(wanted) = &upgrade {
        request.headers_mut().insert(UPGRADE, wanted.clone());
        request.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    let response = sender.send_request(request).await.map_err(|why| failed(&why))?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        return Ok(switch(head, response.map(Body::new)));
    }
    let (mut answer, body) = response.into_parts();
    answer.headers = forwarded_headers(&answer.headers);
    let prefix = head.uri.path().strip_suffix(rest).unwrap_or_default();
    Ok(Links::new(prefix, &backend.host, addressed_host(&head)).rewrite(Response::from_parts(answer, Body::new(body))))
}

/// Returns the host and port that the client addressed.
fn addressed_host(head: &Parts) -> &str {
    let header = head.headers.get(HOST).and_then(|host| host.to_str().ok());
    header.or(head.uri.authority().map(Authority::as_str)).unwrap_or_default()
}

/// Completes a protocol upgrade and splices the two connections together.
fn switch(head: Parts, response: Response<Body>) -> Response<Body> {
    let mut answer = Response::new(Body::empty());
    *answer.status_mut() = response.status();
    *answer.headers_mut() = response.headers().clone();
    let client = hyper::upgrade::on(Request::from_parts(head, ()));
    let server = hyper::upgrade::on(response);
    task::spawn(async move {
        if let (Ok(client), Ok(server)) = (client.await, server.await) {
            // Closing either side closes the other, and there is no one to report errors to.
            let _ = copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(server)).await;
        }
    });
    answer
}

/// Redirects to the path with a trailing slash, without which relative links would break.
fn redirect_with_slash(uri: &Uri) -> Response<Body> {
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = respond::with_type(StatusCode::MOVED_PERMANENTLY, "text/plain", Body::empty());
    if let Ok(location) = HeaderValue::from_str(&format!("{}/{query}", uri.path())) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// Returns the raw part of the path after `proxy`.
pub fn rest(path: &str, namespaced: bool) -> &str {
    // /api/v1/namespaces/NAMESPACE/pods/NAME/proxy or /api/v1/nodes/NAME/proxy. As in `routes`, repeated slashes count
    // once.
    let parts = if namespaced { 7 } else { 5 };
    (0..parts).fold(path, |rest, _| {
        let part = rest.trim_start_matches('/');
        &part[part.find('/').unwrap_or(part.len())..]
    })
}

fn forwarded_headers(headers: &HeaderMap) -> HeaderMap {
    let own = |name: &HeaderName| STRIPPED_HEADERS.contains(name) || name.as_str().starts_with("impersonate-");
    headers.iter().filter(|(name, _)| !own(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_after_proxy_is_preserved() {
        for (path, namespaced, expected) in [
            ("/api/v1/namespaces/a/pods/web:80/proxy", true, ""),
            ("/api/v1/namespaces/a/pods/web:80/proxy/", true, "/"),
            ("/api/v1/namespaces/a/services/web/proxy/a%2Fb//c/", true, "/a%2Fb//c/"),
            ("/api/v1/nodes/n1:9100/proxy/metrics", false, "/metrics"),
            ("/api/v1//nodes/n1:9100/proxy//x", false, "//x"),
        ] {
            assert_eq!(rest(path, namespaced), expected);
        }
    }

    #[test]
    fn credentials_are_not_forwarded() {
        let mut headers = HeaderMap::new();
        for name in ["authorization", "impersonate-user", "connection", "accept"] {
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static("x"));
        }
        assert_eq!(forwarded_headers(&headers).keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["accept"]);
    }
}
