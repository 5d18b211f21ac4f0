//! Decides which working connections are no longer needed.

use std::sync::Arc;
use std::time::Instant;

use super::limits;
use super::link::Link;
use super::member::Member;

/// Returns why an unknown peer's connection should be closed now.
pub(super) fn of_unknown_peer(link: &Link, now: Instant) -> Option<&'static str> {
    if !link.has_calls() && link.silent_for() >= limits::UNKNOWN_PEER_IDLE_TIMEOUT {
        return Some("unknown peer is idle");
    }
    let is_late = !link.dialled && now.duration_since(link.since) >= limits::UNKNOWN_PEER_LIFETIME;
    is_late.then_some("unknown peer reached its time limit")
}

/// Returns a member's spare connections, once the one in use has proved to work.
///
/// Among connections of one kind only the node with the lower id chooses, so the two never close each other's choice.
pub(super) fn spare(member: &Member, has_lower_id: bool, now: Instant) -> Vec<Arc<Link>> {
    let mut links = member.links();
    let Some(used) = links.pop().filter(|used| !used.health().is_overdue()) else { return Vec::new() };
    links.retain(|link| {
        let both_since = link.since.max(used.since);
        let grace = match (link.relay, used.relay) {
            (Some(_), None) if link.has_calls() => limits::RELAY_DRAIN_TIMEOUT,
            (Some(_), Some(_)) => limits::SPARE_CIRCUIT_LIFETIME,
            _ => limits::DUPLICATE_GRACE,
        };
        // Its answer shows whether frames were lost on it.
        if link.relay.is_some() && link.health().awaits_answer() {
            return false;
        }
        let overlap = now.duration_since(both_since);
        (has_lower_id || link.path() != used.path()) && overlap >= grace && used.silent_for() < overlap
    });
    links
}
