//! The jobs that run at once. Each DNS provider has slots of its own, so a slow one holds up only its own orders.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use tokio::task::{Id, JoinSet};

use skein_gateway::certificates::Order;

use super::jobs::Outcome;

/// Maximum number of concurrent orders that use no DNS provider, and of concurrent removals of TXT records.
const MAX_JOBS: usize = 4;

/// A resource that a job needs while it runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Slot {
    Secret(String),
    /// A name without its wildcard label. A server may give two orders the same challenge for it.
    Name(String),
    Provider(String),
    Gateway,
    /// Signing may create the gateway CA, which must happen once.
    Signing,
    Cleanup,
    RenewalInfo,
}

/// The slots that a job needs, each with the number of jobs that may share it.
pub(super) struct Needs(BTreeSet<(Slot, usize)>);

impl Needs {
    pub fn order(order: &Order) -> Self {
        let mut slots = BTreeSet::from([(Slot::Secret(order.name()), 1)]);
        slots.extend(order.hosts.iter().map(|host| (Slot::Name(host.trim_start_matches("*.").to_owned()), 1)));
        slots.extend(order.providers.values().map(|it| (Slot::Provider(it.name.clone()), it.max_orders())));
        if order.providers.is_empty() {
            slots.insert(if order.acme.is_some() { (Slot::Gateway, MAX_JOBS) } else { (Slot::Signing, 1) });
        }
        Self(slots)
    }

    /// Returns the needs of removing the TXT records that the order `name` has left behind.
    pub fn cleanup(name: &str) -> Self {
        Self([(Slot::Secret(name.to_owned()), 1), (Slot::Cleanup, MAX_JOBS)].into())
    }

    pub fn renewal_info() -> Self {
        Self([(Slot::RenewalInfo, 1)].into())
    }
}

/// The running jobs. Dropping the pool aborts them.
#[derive(Default)]
pub(super) struct Pool {
    tasks: JoinSet<Outcome>,
    running: Vec<(Id, BTreeSet<Slot>)>,
}

impl Pool {
    pub fn has_room(&self, needs: &Needs) -> bool {
        needs.0.iter().all(|(slot, limit)| self.running.iter().filter(|(_, held)| held.contains(slot)).count() < *limit)
    }

    pub fn start(&mut self, needs: Needs, job: BoxFuture<'static, Outcome>) {
        self.running.push((self.tasks.spawn(job).id(), needs.0.into_iter().map(|(slot, _)| slot).collect()));
    }

    /// Returns whether a job runs that only one node may run. Reading renewal information is no such job.
    pub fn needs_lease(&self) -> bool {
        self.running.iter().any(|(_, held)| !held.contains(&Slot::RenewalInfo))
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Waits for a job to end. Cancel safe.
    pub async fn next(&mut self) -> Outcome {
        let Some(ended) = self.tasks.join_next_with_id().await else { return std::future::pending().await };
        let (id, outcome) = ended.unwrap_or_else(|error| (error.id(), Outcome::Nothing));
        self.running.retain(|(other, _)| *other != id);
        outcome
    }
}
