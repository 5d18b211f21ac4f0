//! Hop-by-hop headers, and the forwarding headers that identify the client to pods.

use std::borrow::Cow;

use hyper::header::{
    self, CONNECTION, CONTENT_LENGTH, COOKIE, HOST, HeaderName, HeaderValue, TE, TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Version};

use skein_routing::http::{HeaderEdit, RequestInfo};

use super::connection_state::Connection;

/// Header counting how often a request was sent to a non-pod address, which may be a gateway of this cluster. Detects
/// loops.
pub(super) const HOPS: HeaderName = HeaderName::from_static("x-skein-hops");
const MAX_HOPS: usize = 8;

/// A request head, as the routing rules read it.
pub(super) struct RequestHead<'a>(pub &'a Parts);

impl RequestInfo for RequestHead<'_> {
    fn method(&self) -> &str {
        self.0.method.as_str()
    }

    fn query(&self) -> &str {
        self.0.uri.query().unwrap_or_default()
    }

    fn header(&self, name: &str) -> Option<Cow<'_, str>> {
        let all = self.0.headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes()));
        all.reduce(|all, next| format!("{all},{next}").into())
    }
}

/// Validates and normalizes a request head for forwarding, and returns its `Host`.
///
/// # Errors
/// Returns a status code if servers could interpret the head in different ways, or if the request is looping.
pub(super) fn receive(head: &mut Parts, connection: &Connection) -> Result<HeaderValue, u16> {
    let headers = &mut head.headers;
    let count = |name| headers.get_all(name).iter().count();
    let is_ambiguous = |coding: &HeaderValue| {
        !coding.as_bytes().eq_ignore_ascii_case(b"chunked") || count(TRANSFER_ENCODING) + count(CONTENT_LENGTH) > 1
    };
    if count(HOST) > 1 || headers.get(TRANSFER_ENCODING).is_some_and(is_ambiguous) || head.method == Method::CONNECT {
        return Err(400);
    }
    if count(HOPS) > MAX_HOPS {
        return Err(508);
    }
    let host = match head.uri.authority() {
        Some(authority) => authority.as_str().parse().ok(),
        None if head.version == Version::HTTP_10 && count(HOST) == 0 => connection.client.to.to_string().parse().ok(),
        None => headers.get(HOST).cloned(),
    };
    let host = host.filter(|host| is_host(host.as_bytes())).ok_or(400_u16)?;
    // After an upgrade to h2c, a client could reach every path of the pod regardless of the routes.
    let is_passed =
        |to: &&HeaderValue| head.version == Version::HTTP_11 && !tokens(to).any(|to| to.eq_ignore_ascii_case("h2c"));
    let upgrade = headers.get(UPGRADE).filter(is_passed).cloned();
    let trailers = headers.get(TE).is_some_and(|wanted| tokens(wanted).any(|token| token == "trailers"));
    if count(COOKIE) > 1 {
        let joined = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect::<Vec<_>>().join(&b"; "[..]);
        headers.insert(COOKIE, joined.try_into().or(Err(400_u16))?);
    }
    strip(headers);
    if let Some(upgrade) = upgrade {
        headers.extend([(UPGRADE, upgrade), (CONNECTION, HeaderValue::from_static("upgrade"))]);
    }
    if trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    set_forwarded(headers, &host, connection);
    Ok(host)
}

fn is_host(host: &[u8]) -> bool {
    let (name, port) =
        host.iter().position(|b| *b == b':').map_or((host, &[][..]), |at| (&host[..at], &host[at + 1..]));
    (1..=254).contains(&name.len())
        && name.iter().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(b))
        && port.iter().all(u8::is_ascii_digit)
}

/// Normalizes a `Host` value to the form that routes use.
pub(super) fn host_name(authority: &str) -> Cow<'_, str> {
    let name = authority.split(':').next().unwrap_or_default().trim_end_matches('.');
    if name.bytes().any(|b| b.is_ascii_uppercase()) { name.to_ascii_lowercase().into() } else { name.into() }
}

/// Sets the forwarding headers, replacing any that the client sent.
fn set_forwarded(headers: &mut HeaderMap, host: &HeaderValue, connection: &Connection) {
    // Many servers treat underscores as dashes, so a client could spoof these as `X_Real_IP`.
    let is_disguised = |name: &&HeaderName| {
        name.as_str().contains('_') && {
            let name = name.as_str().replace('_', "-");
            name == "x-real-ip" || name.starts_with("x-forwarded-")
        }
    };
    while let Some(name) = headers.keys().find(is_disguised).cloned() {
        headers.remove(name);
    }
    headers.reserve(6);
    headers.remove(header::FORWARDED);
    headers.insert(HOST, host.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-for") }, connection.address.clone());
    headers.insert(const { HeaderName::from_static("x-real-ip") }, connection.address.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-host") }, host.clone());
    headers.insert(const { HeaderName::from_static("x-forwarded-port") }, connection.port.clone());
    headers
        .insert(const { HeaderName::from_static("x-forwarded-proto") }, HeaderValue::from_static(connection.scheme()));
}

/// Removes hop-by-hop headers (RFC 9110, 7.6.1).
pub(super) fn strip(headers: &mut HeaderMap) {
    let is_hop_by_hop = |name: &&HeaderName| {
        matches!(
            name.as_str(),
            "connection" | "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade"
        )
    };
    while let Some(name) = headers.keys().find(is_hop_by_hop).cloned() {
        match headers.remove(&name) {
            Some(named) if name == CONNECTION => {
                // `Transfer-Encoding` is removed by its own branch, together with `Content-Length`.
                tokens(&named)
                    .filter(|name| !name.eq_ignore_ascii_case("transfer-encoding"))
                    .for_each(|name| drop(headers.remove(name)));
            }
            _ if name == TRANSFER_ENCODING => drop(headers.remove(CONTENT_LENGTH)),
            _ => {}
        }
    }
}

fn tokens(value: &HeaderValue) -> impl Iterator<Item = &str> {
    value.to_str().unwrap_or_default().split(',').map(str::trim)
}

pub(super) fn edit(headers: &mut HeaderMap, edit: &HeaderEdit) {
    let typed =
        |(name, value): &(String, String)| HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok());
    for name in edit.remove.iter().chain(edit.set.iter().map(|(name, _)| name)) {
        headers.remove(name);
    }
    for (name, value) in edit.set.iter().chain(&edit.add).filter_map(typed) {
        headers.append(name, value);
    }
}
