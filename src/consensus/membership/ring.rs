//! Ring monitoring: chooses the members that this node watches, and alerts the others when one falls silent.
//!
//! The live members of a site form a ring, in which each watches its successor. The sites form a second ring, in which
//! one *delegate* of each watches the delegate of the next. Any failure or partition thus breaks a watched link on each
//! surviving side. The watcher sends an alert, upon which every node probes the members that may be affected and judges
//! them by its own results.

use std::collections::BTreeMap;
use std::time::Duration;

use skein_base::ids::NodeId;
use skein_base::time::Mono;

use super::{Membership, Message, Output, State};

/// A node with at most this many peers at its site watches them all, which finds a single bad link sooner.
const MAX_WATCHED_NEIGHBOURS: u32 = 4;
/// Average interval between probes of unwatched members of the same site, taken together.
const SWEEP_INTERVAL: Duration = Duration::from_millis(700);
/// Interval between a delegate's probes of the next site.
const DELEGATE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between probes of any other remote member. They keep its round trip and its clock known.
const REMOTE_INTERVAL: Duration = Duration::from_secs(300);
/// Silence after which a watcher sends an alert, and the interval at which it repeats it: five ticks.
const ALERT_INTERVAL: Duration = Duration::from_millis(450);

impl Membership {
    /// Returns whether both members' sites are known, and differ.
    pub(super) fn are_apart(&self, one: &NodeId, other: &NodeId) -> bool {
        self.sites.get(one).zip(self.sites.get(other)).is_some_and(|(one, other)| one != other)
    }

    /// Returns whether the members are at more than one site.
    pub fn has_several_sites(&self) -> bool {
        self.has_several_sites
    }

    /// Sets each peer's probe interval from the sites and from who is alive.
    pub(super) fn assign_watches(&mut self) {
        let home = self.sites.get(&self.me);
        let neighbours = || self.peers.iter().filter(|(id, _)| self.sites.get(id) == home);
        let count = u32::try_from(neighbours().count()).unwrap_or(u32::MAX);
        let alive = neighbours().filter(|(_, peer)| peer.state == State::Alive).map(|(id, _)| *id);
        let (successor, delegate) = (alive.min_by_key(|id| (*id < self.me, *id)), self.watched_delegate());
        for (id, peer) in &mut self.peers {
            let site = self.sites.get(id);
            peer.is_remote = site.is_some() && home.is_some() && site != home;
            (peer.is_watched, peer.idle_interval) = if Some(*id) == delegate {
                (true, Some(DELEGATE_INTERVAL))
            } else if peer.is_remote {
                (false, Some(REMOTE_INTERVAL))
            } else if Some(*id) == successor {
                (true, None)
            } else {
                (false, (site == home && count > MAX_WATCHED_NEIGHBOURS).then(|| SWEEP_INTERVAL * count))
            };
        }
    }

    /// Returns the delegate of the next site, if this node is the delegate of its own. A site's delegate is its live
    /// member with the lowest ID, and a worker only if there is no other.
    fn watched_delegate(&self) -> Option<NodeId> {
        let home = self.sites.get(&self.me).filter(|_| self.has_several_sites)?;
        let alive = || self.sites.iter().filter(|(id, _)| **id == self.me || self.state(id) == State::Alive);
        let delegate = |of: &String| {
            alive().filter(|(_, site)| *site == of).map(|(id, _)| *id).min_by_key(|id| (self.swim.is_worker(id), *id))
        };
        let next =
            alive().map(|(_, site)| site).filter(|site| *site != home).min_by_key(|site| (*site < home, *site))?;
        delegate(next).filter(|_| delegate(home) == Some(self.me))
    }

    /// Alerts the other members while a peer is overdue.
    pub(super) fn send_alerts(&mut self, now: Mono, outputs: &mut Vec<Output>) {
        if now < self.next_alert {
            return;
        }
        // One alert covers this site, and one all the others.
        for is_remote in [false, true] {
            let overdue = self.peers.iter().filter(|(_, peer)| peer.is_remote == is_remote).find(|(_, peer)| {
                let timeout = self.config.unreachable_after + peer.slack();
                // A node that is not the watcher speaks up late, in case the watcher has failed to.
                let delay = if peer.is_watched { ALERT_INTERVAL + peer.rto * 4 } else { timeout - ALERT_INTERVAL };
                (peer.is_watched || !peer.was_alerted()) && (delay..timeout).contains(&peer.silence(now))
            });
            let Some((&about, silent)) = overdue else { continue };
            // A machine that is briefly busy should cost no traffic between sites.
            let is_brief = silent.silence(now) < ALERT_INTERVAL * 2;
            let recipients = self.peers.iter().filter(|(id, peer)| **id != about && !(is_brief && peer.is_remote));
            outputs.extend(recipients.map(|(to, _)| Output::Send { to: *to, message: Message::Alert { about } }));
            self.next_alert = now + ALERT_INTERVAL;
            self.on_alert(now, self.me, about);
        }
    }

    /// Probes every member that may have failed together with `about`, whose own watches have ended with it: its site,
    /// or all other sites if `from` misses it across an uplink.
    pub(super) fn on_alert(&mut self, now: Mono, from: NodeId, about: NodeId) {
        let is_between_sites = self.are_apart(&from, &about);
        let is_limited = self.swim.is_worker(&from) && (is_between_sites || self.are_apart(&self.me, &about));
        let is_deferred = is_limited && self.peers.get_mut(&from).is_some_and(|peer| !peer.alert_budget.admit(now));
        for (id, peer) in self.peers.iter_mut().filter(|(_, peer)| !(is_deferred && peer.is_remote)) {
            if self.sites.get(id) == self.sites.get(&about) || is_between_sites && peer.is_remote {
                peer.alert(now);
            }
        }
    }

    /// Probes all other sites once a worker's deferred alerts are due.
    pub(super) fn release_alerts(&mut self, now: Mono) {
        if self.peers.values_mut().any(|peer| peer.alert_budget.release(now)) {
            self.peers.values_mut().filter(|peer| peer.is_remote).for_each(|peer| peer.alert(now));
        }
    }

    /// Handles a closed connection. If the member's host has `reset` it, tells the other sites, which get no refused
    /// connections through NAT.
    pub(super) fn on_disconnected(&mut self, now: Mono, about: NodeId, reset: bool) -> Vec<Output> {
        let Some(peer) = self.peers.get_mut(&about) else { return Vec::new() };
        peer.request_probes(1);
        if !reset || peer.state == State::Lost {
            return Vec::new();
        }
        peer.stopped(now);
        let recipients = self.peers.keys().filter(|to| self.are_apart(to, &about));
        recipients.map(|to| Output::Send { to: *to, message: Message::Stopped { about } }).collect()
    }

    /// Turns on ring monitoring, which all members must support, and sets the members' sites as far as they are known.
    pub fn use_rings(&mut self, now: Mono, sites: BTreeMap<NodeId, String>) {
        let had_several = self.has_several_sites();
        self.has_several_sites = sites.values().min() != sites.values().max();
        (self.uses_rings, self.sites) = (true, sites);
        if self.has_several_sites() != had_several {
            let members = self.peers.keys().chain(self.swim.members()).copied().collect();
            self.set_members(now, &members);
        }
    }
}
