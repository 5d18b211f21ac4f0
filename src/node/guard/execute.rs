//! Leader only: executes orders and key rotation steps one at a time. Each writes a few registers.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use skein_auth::trust::{CaBundle, Declined, KeyRing};
use skein_base::features::Feature;
use skein_base::time::{Mono, Now};
use skein_consensus::election::{self, ProposalError, ProposalId};

use crate::Node;
use crate::sleep::Deadline;

use super::forward::{OrderRequester, no_leader};
use super::granting::Granting;
use super::{CaRotation, Order, PACE_REGISTER, Writes};

/// Maximum number of queued orders.
const MAX_QUEUED_ORDERS: usize = 64;
/// Interval between full reconciliations, needed because certificates expire without an event.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(600);
/// Pause in background proposals after the registers were full.
const FULL_BACKOFF: Duration = Duration::from_secs(10);

/// The plan for an order: the registers to write, and the response to send once they are committed.
pub(super) type OrderPlan = Result<(Writes, String), Declined>;

/// The order in progress and the queued ones.
#[derive(Default)]
pub(super) struct OrderExecutor {
    queue: VecDeque<(OrderRequester, Order)>,
    open: BTreeSet<ProposalId>,
    /// The open proposals that write workers' registers. Their failure fails nothing else.
    optional: BTreeSet<ProposalId>,
    /// The requester and the response to send once no proposal is open.
    response: Option<(OrderRequester, String)>,
    failed: Option<ProposalError>,
    /// Time of the next reconciliation of the registers.
    next_reconcile: Mono,
    backoff_until: Mono,
    /// Whether the workers' registers may be out of date.
    workers_stale: bool,
    /// End of the backoff after a failed write to a worker's register.
    workers_backoff_until: Mono,
}

impl OrderExecutor {
    pub fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    pub fn request_reconcile(&mut self) {
        self.next_reconcile = Mono::default();
    }

    pub fn enqueue(&mut self, requester: OrderRequester, order: Order) -> Result<(), Declined> {
        // Any client causes `Seen` by connecting, and must not crowd out a removal. Its next connection reports it again.
        let limit = if matches!(order, Order::Seen(_)) { MAX_QUEUED_ORDERS / 4 } else { MAX_QUEUED_ORDERS };
        if self.queue.len() >= limit {
            return Err(Declined::transient("the leader has too many pending requests"));
        }
        self.queue.push_back((requester, order));
        Ok(())
    }

    /// Returns the time of the next reconciliation.
    pub fn deadline(&self, now: Mono) -> Deadline {
        let is_busy = !self.is_idle() || !self.queue.is_empty() || self.workers_stale || now < self.backoff_until;
        Deadline(self.next_reconcile).or_now_if(is_busy)
    }
}

impl Node {
    /// Proposes the next writes if this node is the leader and nothing is in flight. Waits for pending joins, because a
    /// joining node is not a member yet and would be left out.
    pub(super) fn execute_next(&mut self, now: Now) {
        if !self.cluster.leadership.is_leader() {
            self.guard.executor.request_reconcile();
            self.guard.rotation.restart(now.mono);
            self.guard.granting = Granting::default();
            for (requester, _) in std::mem::take(&mut self.guard.executor.queue) {
                self.respond_to_order(requester, Err(no_leader()));
            }
            return;
        }
        let is_free = self.guard.executor.is_idle() && self.cluster.no_join_pending();
        if !is_free || !self.may_use(Feature::Guard) || self.is_removed() {
            return;
        }
        let ring = self.guard.ring.clone().unwrap_or_default();
        if ring.serial < self.guard.trust_state.summary.serial {
            // Distributing a replacement for a ring that this node cannot decrypt would make all Secrets unreadable.
            if let Some((requester, _)) = self.guard.executor.queue.pop_front() {
                self.respond_to_order(requester, Err(Declined::transient("the leader lacks the cluster's keys")));
            }
            return self.elect(now, election::Input::Resign);
        }
        self.grant_keys(now);
        let (writes, optional) = match self.guard.executor.queue.pop_front() {
            Some((requester, order)) => match self.plan_order(now, KeyRing::clone(&ring), order) {
                Ok((writes, text)) if !writes.is_empty() => {
                    self.guard.executor.response = Some((requester, text));
                    (writes, Writes::new())
                }
                verdict => return self.respond_to_order(requester, verdict.map(|(_, text)| text)),
            },
            None if now.mono < self.guard.executor.backoff_until => return,
            None => (self.background_writes(now, &ring), self.due_worker_registers(now, &ring)),
        };
        let required = self.with_evictions(now, writes);
        let (first_optional, writes) = (required.len(), required.into_iter().chain(optional));
        let numbered: Vec<_> = writes.map(|write| (self.cluster.leadership.next_proposal_id(), write)).collect();
        self.guard.executor.open.extend(numbered.iter().map(|(id, _)| *id));
        self.guard.executor.optional.extend(numbered[first_optional..].iter().map(|(id, _)| *id));
        for (id, (key, value)) in numbered {
            if self.guard.executor.failed.is_some() {
                // Later writes depend on the earlier ones.
                self.guard_decided(now, id, Err(ProposalError::NotLeader));
            } else {
                self.elect(now, election::Input::Propose { id, key, value });
            }
        }
    }

    fn background_writes(&mut self, now: Now, ring: &KeyRing) -> Writes {
        let mut writes = Writes::new();
        if now.mono >= self.guard.executor.next_reconcile {
            self.guard.executor.next_reconcile = now.mono + RECONCILE_INTERVAL;
            self.guard.executor.workers_stale = true;
            self.clean_up_removed(now);
            writes = self.envelope_writes(ring, None);
            writes.extend(self.expired_credentials(now));
        }
        if !writes.is_empty() {
            return writes;
        }
        self.next_rotation_step(now, ring).map(|ring| self.distribute(ring, None)).unwrap_or_default()
    }

    fn due_worker_registers(&mut self, now: Now, ring: &KeyRing) -> Writes {
        let executor = &mut self.guard.executor;
        executor.workers_stale |= self.guard.granting.take_changed();
        if now.mono < executor.workers_backoff_until || !std::mem::take(&mut executor.workers_stale) {
            return Writes::new();
        }
        self.worker_registers(now, ring)
    }

    fn plan_order(&mut self, now: Now, mut ring: KeyRing, order: Order) -> OrderPlan {
        let text = match order {
            Order::Remove { node, lost } => return self.remove(now, ring, &node, lost),
            Order::Revoke(serial) => return self.revoke(now, &serial),
            Order::RevokeUser(user) => return self.revoke_user(now, user),
            Order::Seen(credential) => return Ok((self.record_credential(now, credential), String::new())),
            Order::ForwardedWrite(_) => return Err(Declined::permanent("only workers forward writes")),
            Order::Pace { slow } => {
                let (value, text) = if slow { ("slow", "slow") } else { ("", "quick") };
                return Ok((vec![(PACE_REGISTER.into(), value.into())], format!("the cluster's pace is {text}")));
            }
            Order::ImportCa { .. } if ring.ca.is_some() => return Ok(Default::default()),
            Order::ImportCa { certificate, key } => {
                ring.ca = Some((CaBundle::first(certificate), key));
                String::new()
            }
            Order::RotateCa { rotation, overlap } => {
                rotate_ca(&mut ring, rotation, overlap, now)?;
                format!(
                    "the cluster has a new CA; certificates issued by former CAs are valid until {}",
                    now.wall + overlap
                )
            }
            Order::RotateKey => {
                self.guard.add_key(&mut ring, now);
                "Secrets have a new key. The previous key is dropped once every trusted member has synced".into()
            }
        };
        Ok((self.distribute(ring, None), text))
    }

    /// Handles the outcome of a proposal.
    pub(crate) fn guard_decided(&mut self, now: Now, id: ProposalId, result: Result<(), ProposalError>) {
        let executor = &mut self.guard.executor;
        if !executor.open.remove(&id) {
            return;
        }
        if !executor.optional.remove(&id) {
            executor.failed = executor.failed.or(result.err());
        } else if result == Err(ProposalError::OutOfBounds) {
            executor.workers_backoff_until = now.mono + FULL_BACKOFF;
        }
        if !executor.is_idle() {
            return;
        }
        let (failed, answer) = (executor.failed.take(), executor.response.take());
        if failed == Some(ProposalError::OutOfBounds) {
            tracing::error!("failed to store keys: the quorum registers are full");
            executor.backoff_until = now.mono + FULL_BACKOFF;
        }
        self.update_trust_state(now);
        if let Some((requester, text)) = answer {
            let done = failed.map_or(Ok(text), |why| Err(Declined::transient(format!("failed to commit: {why}"))));
            self.respond_to_order(requester, done);
        }
    }
}

/// Installs a new CA in the key ring.
pub(super) fn rotate_ca(ring: &mut KeyRing, rotation: CaRotation, overlap: Duration, now: Now) -> Result<(), Declined> {
    let CaRotation { replaces, certificate, key, cross_signed } = rotation;
    let former = match ring.ca.take() {
        Some((former, _)) if former.current != replaces => {
            return Err(Declined::transient("the CA has just changed"));
        }
        Some((former, _)) => former,
        None => CaBundle::first(replaces),
    };
    ring.ca = Some((former.rotated(certificate, cross_signed, now.wall + overlap, now.wall), key));
    Ok(())
}
