//! API priority and fairness (`flowcontrol.apiserver.k8s.io`).
//!
//! A [`FlowSchema`] assigns a request to a priority level and, within it, to a *flow*. Each level has a number of
//! *seats*, and a [`QueueSet`] that shares them fairly among its flows.

pub mod built_in;
mod queue_set;
mod schema;

use serde_json::Value;

pub use queue_set::{Arrival, Limits, QueueSet, Ticket};
pub use schema::{FlowSchema, RequestDigest};

/// The seats of one API server, divided among its priority levels. Same as upstream's default.
pub const TOTAL_SEATS: u64 = 600;

/// Returns the concurrency shares of the PriorityLevelConfiguration `spec`.
pub fn shares(spec: &Value) -> u64 {
    let part = if spec["type"] == "Exempt" { "exempt" } else { "limited" };
    spec[part]["nominalConcurrencyShares"].as_u64().unwrap_or_default()
}

/// Returns the limits of the PriorityLevelConfiguration `spec`, or `None` if it is exempt. `all_shares` is the sum of
/// the [`shares`] of all levels.
pub fn limits(spec: &Value, all_shares: u64) -> Option<Limits> {
    let queuing = &spec["limited"]["limitResponse"]["queuing"];
    let number = |name: &str| queuing[name].as_u64().unwrap_or_default();
    (spec["type"] != "Exempt").then(|| Limits {
        seats: TOTAL_SEATS.saturating_mul(shares(spec)).div_ceil(all_shares.max(1)),
        queues: number("queues"),
        hand_size: number("handSize"),
        queue_length: number("queueLengthLimit"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_levels_get_upstreams_seats() {
        let levels = built_in::priority_levels();
        let all_shares = levels.iter().map(|(_, spec)| shares(spec)).sum();
        let seats = |name| limits(&levels.iter().find(|level| level.0 == name).unwrap().1, all_shares).map(|l| l.seats);
        assert_eq!(["global-default", "workload-low", "catch-all"].map(seats), [Some(49), Some(245), Some(13)]);
        assert_eq!(seats("exempt"), None);
    }
}
