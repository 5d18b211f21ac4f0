//! The simulator's invariants, one per file. They are checked after every event, on every published snapshot, or after
//! convergence.

mod acknowledged;
mod bound;
mod clocks;
mod deleted;
mod displaced;
mod equal;
pub mod exclusive;
pub mod kept;
mod leaders;
mod level;
pub mod linearizable;
mod once;
mod replicas;
pub mod spurious;
mod tombstones;
mod versions;

use std::time::Duration;

use skein_base::ids::Term;
use skein_state::store::Snapshot;

use crate::host::Host;
use crate::ledger::Ledger;
use crate::world::Bug;

/// Each injected bug, with the invariant that must catch it and the seed to try first.
pub const PLANTED: &[(Bug, &str, u64)] = &[
    (Bug::IdleFencer, exclusive::NAME, 1),
    (Bug::ForgottenBallots, leaders::NAME, 4),
    (Bug::SecondScheduler, bound::NAME, 0),
    (Bug::DeafNode, equal::NAME, 0),
    (Bug::LostRemovals, replicas::NAME, 2),
    (Bug::WrongClock, kept::NAME, 27),
    (Bug::LostTombstones, deleted::NAME, 1),
    (Bug::OldDisk, tombstones::NAME, 0),
    (Bug::LyingDisk, acknowledged::NAME, 3),
    (Bug::DoubleStart, once::NAME, 0),
    (Bug::TidyUser, displaced::NAME, 6),
];

/// Like [`PLANTED`], for a single-node cluster.
pub const PLANTED_SINGLE_NODE: &[(Bug, &str, u64)] = &[
    (Bug::LyingDisk, acknowledged::NAME, 2),
    (Bug::LostTombstones, deleted::NAME, 0),
    (Bug::LostRemovals, replicas::NAME, 0),
    (Bug::DoubleStart, once::NAME, 0),
    (Bug::ForgottenCeiling, versions::NAME, 0),
];

/// Checks the invariants that hold after every event on a host.
pub fn always(host: &Host) -> Result<(), String> {
    once::check(&host.docker)
}

/// Records that an incarnation of a host leads `term`. Returns whether that is new.
pub fn leads(ledger: &mut Ledger, index: usize, host: &Host, term: Term) -> Result<bool, String> {
    leaders::check(ledger, index, host.incarnation, term)
}

/// Checks the invariants that are evaluated once per second.
pub fn periodic(hosts: &[Host], ledger: &Ledger) -> Result<(), String> {
    bound::check(ledger)?;
    // Skip stalled agents: their disk makes progress without them.
    let mut seeing = hosts.iter().enumerate().filter(|(_, host)| host.node.is_some() && host.stalled.is_none());
    seeing.try_for_each(|(i, h)| tombstones::check(ledger, i, h))
}

/// Checks a snapshot that a host publishes, before it replaces the previous one.
pub fn on_publish(now: Duration, host: &Host, ledger: &Ledger, view: &Snapshot, leads: bool) -> Result<(), String> {
    versions::check(view, host.newest)?;
    deleted::check(view, &host.users)?;
    deleted::check(view, &host.shared_users)?;
    acknowledged::check(view, &host.users)?;
    if leads { kept::check(now, ledger, host.id(), &host.view, view) } else { Ok(()) }
}

/// Checks that all hosts have converged on the same state.
pub fn converged(hosts: &[Host]) -> Result<(), String> {
    equal::check(hosts)
}

/// Checks the invariants that hold once faults have stopped and the cluster has settled.
pub fn at_rest(now: Duration, hosts: &[Host], ledger: &Ledger) -> Result<(), String> {
    equal::check(hosts)?;
    if hosts.len() % 2 == 1 {
        clocks::check(now, hosts)?;
    }
    level::check(hosts)?;
    for host in hosts {
        always(host)?;
        if let Some((id, what)) =
            host.users.in_flight.first_key_value().or(host.shared_users.in_flight.first_key_value())
        {
            return Err(format!("every request is answered: {} owes {id}, {what:?}", host.name()));
        }
        for other in hosts {
            deleted::check(&other.view, &host.users)?;
            deleted::check(&other.view, &host.shared_users)?;
            acknowledged::check(&other.view, &host.users).map_err(|b| format!("{b}, says {}", other.name()))?;
        }
    }
    tombstones::at_rest(ledger, hosts)?;
    displaced::check(ledger, hosts)?;
    replicas::check(hosts)
}
