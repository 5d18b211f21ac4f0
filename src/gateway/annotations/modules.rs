//! The annotations for logs, and for nginx modules that the gateway has no equivalent of.

use crate::guards::NGINX;
use crate::rule::Filter;

use super::parser::{Parser, Phase};

/// Switches that need a missing feature when they are on, and what the user loses.
const SWITCHES: [(&str, &str); 5] = [
    ("enable-modsecurity", "requests are not inspected by a web application firewall"),
    ("enable-owasp-core-rules", "requests are not inspected by a web application firewall"),
    ("enable-opentelemetry", "the gateway sends no traces, but passes trace headers on"),
    ("enable-opentracing", "the gateway sends no traces, but passes trace headers on"),
    ("enable-influxdb", "the gateway has Prometheus metrics only"),
];

/// Annotations that only tune one of those switches, or that nginx itself ignores.
const WITHOUT_EFFECT: [&str; 5] = [
    "http2-push-preload",
    "modsecurity-transaction-id",
    "opentelemetry-operation-name",
    "opentelemetry-trust-incoming-span",
    "opentracing-trust-incoming-span",
];

pub(super) fn read(parser: &mut Parser) {
    if parser.flag("enable-access-log") == Some(false) {
        parser.add(Phase::Log, Filter::Unlogged);
    }
    for (name, loss) in SWITCHES {
        if parser.is_on(name) {
            parser.warn("UnsupportedAnnotation", format!("{NGINX}{name} is ignored: {loss}"));
        }
    }
    for name in WITHOUT_EFFECT {
        parser.take(name);
    }
}
