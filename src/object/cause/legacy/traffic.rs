//! Decodes the certificate and route errors of releases up to 0.2.0, which carry no typed cause.

use crate::cause::OrderStep;

/// Decodes the stored failure of a certificate order.
pub fn order_step(why: &str) -> OrderStep {
    match why.split_once(": ") {
        Some(("HTTP-01", _)) => OrderStep::GatewayChallenge,
        Some(("DNS-01", _)) => OrderStep::DnsChallenge,
        _ => OrderStep::Other,
    }
}

/// Returns whether a data path has refused a request because of its path expression, rather than its backend.
pub fn is_slow_expression(why: &str) -> bool {
    why.starts_with("a path expression needs too many steps")
}
