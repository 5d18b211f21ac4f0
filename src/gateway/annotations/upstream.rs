//! The annotations that control how requests are sent to backends.

use std::collections::BTreeSet;

use crate::builder::Builder;
use crate::names::Purpose;
use crate::rule::{BackendAddress, BackendTls, Filter, Roots, Upstream};
use crate::upstream::options::{MirrorTarget, NextUpstream, ProxyOptions};

use super::parser::{Parser, Phase, size};

/// Maximum number of attempts for one request. Stands in for nginx's "unlimited".
const MAX_TRIES: u32 = 16;
/// Size in bytes of the largest response head that every rule accepts.
const DEFAULT_HEAD_BYTES: u64 = 64 << 10;
/// Maximum size of a response head in bytes.
const MAX_HEAD_BYTES: u64 = 1 << 20;

pub(super) fn read(parser: &mut Parser, builder: &mut Builder) {
    if let Some(limit) = parser.read("proxy-body-size", size).filter(|size| *size > 0) {
        parser.add(Phase::BodySize, Filter::BodyLimit(limit));
    }
    let mut options = parser.effects.rule.options.take().unwrap_or_default();
    parser.effects.rule.idle_timeout = parser.seconds("proxy-read-timeout");
    parser.effects.rule.connect_timeout = parser.seconds("proxy-connect-timeout");
    options.send_timeout = parser.seconds("proxy-send-timeout");
    options.next_upstream = next_upstream(parser);
    options.connection = parser.read("connection-proxy-header", |value| {
        // The next gateway would remove a header named here, and so lose the count that ends a loop.
        let hides_loops = value.to_ascii_lowercase().contains("x-skein-");
        (!hides_loops && value.bytes().all(|b| b.is_ascii_alphanumeric() || b"-, ".contains(&b))).then(|| value.into())
    });
    options.http_10 =
        parser.read("proxy-http-version", |value| ["1.0", "1.1"].contains(&value).then_some(value)) == Some("1.0");
    options.mirror = mirror(parser, builder);
    buffers(parser, &mut options);
    // Only a rule with options can raise the proxy's own timeout for dialling.
    let is_needed = *options != ProxyOptions::default() || parser.effects.rule.connect_timeout.is_some();
    parser.effects.rule.options = is_needed.then_some(options);
}

/// Takes an annotation whose value is `on` or `off`.
pub(super) fn switch<'a>(parser: &mut Parser<'a>, name: &'a str) -> Option<bool> {
    parser.read(name, |value| match &*value.to_ascii_lowercase() {
        "on" => Some(true),
        "off" => Some(false),
        _ => None,
    })
}

fn buffers(parser: &mut Parser, options: &mut ProxyOptions) {
    options.buffers_request = switch(parser, "proxy-request-buffering") == Some(true);
    let head_bytes = parser.read("proxy-buffer-size", size).filter(|bytes| *bytes > DEFAULT_HEAD_BYTES);
    options.max_head_bytes = head_bytes.map_or(0, |bytes| bytes.min(MAX_HEAD_BYTES) as usize);
    // The others size nginx's buffers and temporary files. Responses are always streamed here.
    switch(parser, "proxy-buffering");
    parser.parsed::<u32>("proxy-buffers-number");
    for name in ["proxy-busy-buffers-size", "proxy-max-temp-file-size", "client-body-buffer-size"] {
        parser.read(name, size);
    }
}

fn next_upstream(parser: &mut Parser) -> Option<NextUpstream> {
    let conditions = parser.try_read("proxy-next-upstream", conditions);
    let (tries, timeout) =
        (parser.parsed::<u32>("proxy-next-upstream-tries"), parser.seconds("proxy-next-upstream-timeout"));
    if conditions.is_none() && tries.is_none() && timeout.is_none() {
        return None;
    }
    let default = || NextUpstream { errors: true, timeouts: true, ..NextUpstream::default() };
    let tries = tries.map_or(3, |tries| if tries == 0 { MAX_TRIES } else { tries.min(MAX_TRIES) });
    Some(NextUpstream { tries, timeout, ..conditions.unwrap_or_else(default) })
}

fn conditions(value: &str) -> Result<NextUpstream, String> {
    let words: BTreeSet<_> = value.split_whitespace().collect();
    let mut next = NextUpstream::default();
    for word in &words {
        match (*word, word.strip_prefix("http_").and_then(|status| status.parse().ok())) {
            ("error" | "invalid_header", _) => next.errors = true,
            ("timeout", _) => next.timeouts = true,
            ("non_idempotent", _) => next.non_idempotent = true,
            (_, Some(status @ (403 | 404 | 429 | 500 | 502 | 503 | 504))) => next.statuses.extend([status]),
            ("off", _) => {}
            _ => return Err(format!("unknown condition {word:?}")),
        }
    }
    Ok(if words.contains("off") { NextUpstream::default() } else { next })
}

fn mirror(parser: &mut Parser, builder: &mut Builder) -> Option<MirrorTarget> {
    let host = parser.read("mirror-host", |host| host.bytes().all(|b| b.is_ascii_graphic()).then(|| host.to_owned()));
    let with_body = switch(parser, "mirror-request-body") != Some(false);
    let target = parser.text("mirror-target")?;
    match mirror_target(parser, builder, &target) {
        Ok(mirror) => Some(MirrorTarget { host: host.unwrap_or(mirror.host), with_body, ..mirror }),
        Err(why) => {
            parser.reject("mirror-target", &why);
            None
        }
    }
}

/// Parses a URL whose server is fixed, so that no client can choose it.
fn mirror_target(parser: &Parser, builder: &mut Builder, target: &str) -> Result<MirrorTarget, String> {
    const EXPECTED: &str = "expected http:// or https://, a server without variables, and a path";
    let (scheme, rest) =
        target.split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme)).ok_or(EXPECTED)?;
    let (server, path) = rest.split_at(rest.find(['/', '?', '$']).unwrap_or(rest.len()));
    let is_path = |variable: &str| variable.starts_with("request_uri") || variable.starts_with("uri");
    if server.contains('@') || path.strip_prefix('$').is_some_and(|rest| !is_path(rest.trim_start_matches('{'))) {
        return Err(EXPECTED.into());
    }
    let url: url::Url = format!("{scheme}://{server}").parse().or(Err(EXPECTED))?;
    let (host, port) = url.host_str().zip(url.port_or_known_default()).ok_or(EXPECTED)?;
    let destination: BackendAddress = builder.resolve(parser.ingress.namespace(), host, port, Purpose::Auth)?;
    // Like nginx, does not verify the mirror's certificate.
    let tls = (scheme == "https").then(|| Box::new(BackendTls::new(host.into(), Roots::Any)));
    // nginx adds the client's query to a fixed path.
    let query = if path.contains(['$', '?']) { "" } else { "$is_args$args" };
    let path = parser.parse_template(&if path.is_empty() { "$request_uri".into() } else { [path, query].concat() })?;
    Ok(MirrorTarget { to: Upstream { destination, h2: false, tls }, host: host.into(), path, with_body: true })
}
