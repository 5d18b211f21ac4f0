//! Every member's side of volatile renewals: holds and publishes them, and fetches them again after a restart.

use skein_base::ids::{NodeId, Term};
use skein_base::time::{Now, Wall};

use crate::Node;
use crate::cluster::Cluster;
use crate::leases::record::{REGISTERS, Record, Version, key_of, register_of, uid_of, version_of};
use crate::ledger::Ledger;
use crate::message::Message;

use super::{RESEND_INTERVAL, RenewalMessage, rules};

/// Number of Leases that a node asks for at once, which keeps a worker within its rate limit.
const MAX_QUERIES: usize = 64;

impl Cluster {
    /// Withholds the marked Leases on disk from clients, who may have seen later renewals before the restart.
    pub(in crate::cluster::leases) fn withhold_marked_leases(&mut self, ledger: &mut Ledger) {
        // The disk may not say yet that a mark is committed.
        let registers = self.leadership.registers().iter().chain(self.leadership.election.held());
        for (name, register) in registers.filter(|(name, _)| name.starts_with(REGISTERS) && !rules::is_own(name)) {
            let marked = Record::read(&register.value).filter(|(record, _)| record.is_marked());
            if let Some(key) = marked.and_then(|(_, lease)| key_of(&lease)) {
                ledger.set_outdated(&key, true);
                self.leases.renewals.outdated.insert(name.clone(), (key, false));
            }
        }
    }
}

impl Node {
    pub(super) fn hold_renewal(&mut self, leader: NodeId, term: Term, id: u64, register: String, time: Wall) {
        if !self.cluster.leadership.vouches_for(term)
            || !self.cluster.leadership.election.held().contains_key(&register)
        {
            return;
        }
        let held = self.cluster.leases.renewals.held.entry(register).or_insert(time);
        *held = time.max(*held);
        self.ledger.out.send(leader, Message::Renewal(RenewalMessage::Held { term: term.0, id }));
    }

    /// Publishes a value from the leader if it builds on this node's register, whose next change then replaces it.
    pub(super) fn publish_renewal(&mut self, now: Now, term: Term, base: u64, record: &[u8]) {
        let Some((record, lease)) = Record::read(record) else { return };
        let Some((key, uid)) = key_of(&lease).zip(uid_of(&lease)) else { return };
        let Cluster { leadership, leases, .. } = &mut self.cluster;
        let register = register_of(&key);
        let durable = leadership.registers().get(&register).and_then(|register| version_of(&register.value));
        if term != leadership.term() || durable != Some(Version { uid, number: base }) {
            return;
        }
        if let Some((_, shown)) = leases.published.get_mut(&register).filter(|(_, it)| it.number < record.version) {
            shown.number = record.version;
            self.ledger.store.publish_decided(now, &key, Some(&lease));
        }
        if let Some((_, is_received)) = leases.renewals.outdated.get_mut(&register) {
            *is_received = true;
        }
    }

    /// Serves the withheld Leases that are current or deleted, and asks the leader for the others.
    pub(in crate::cluster::leases) fn refresh_outdated_leases(&mut self, now: Now) {
        let Cluster { leadership, leases, .. } = &mut self.cluster;
        leases.renewals.outdated.retain(|name, (key, is_received)| {
            let is_deleted = !leases.published.contains_key(name)
                && leadership.election.held().get(name).is_none_or(|register| register.value.is_empty());
            let is_current = (*is_received || is_deleted) && self.ledger.store.is_decided_published(key);
            if is_current {
                self.ledger.set_outdated(key, false);
            }
            !is_current
        });
        let is_due = !leases.renewals.outdated.is_empty() && now.mono >= leases.renewals.next_query;
        let me = self.ledger.store.node_id();
        let Some(leader) = leadership.leader(me).filter(|_| is_due) else { return };
        leases.renewals.next_query = now.mono + RESEND_INTERVAL;
        let wanted: Vec<String> = leases.renewals.outdated.keys().take(MAX_QUERIES).cloned().collect();
        for register in wanted {
            if leader == me {
                self.announce_lease(now, &register, Some(me));
            } else {
                self.ledger.out.send(leader, Message::Renewal(RenewalMessage::Query { register }));
            }
        }
    }
}
