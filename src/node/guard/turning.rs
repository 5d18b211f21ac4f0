//! Turns the key of Secrets, and seals what was stored before there was one.
//!
//! ```text
//! a new key is handed out -> it seals -> every Secret carries its former key -> the former key goes, and logs are rewritten
//! ```
//!
//! Each arrow waits until every trusted member has been heard out since the one before. One that is away may have written
//! Secrets under the former key, and may be the only one that is left one day. Only after a member is lost does the new
//! key encrypt at once (`Node::replace_key_now`).

use std::time::Duration;

use skein_auth::trust::Ring;
use skein_base::features::Feature;
use skein_base::ids::{NodeId, Uid};
use skein_base::time::{Mono, Now};
use skein_state::store::Want;

use crate::Node;

use super::Guard;

/// How old a key gets.
const LIFE: Duration = Duration::from_secs(30 * 24 * 3600);
/// How often Secrets are gone through when nothing is known to be due.
const LOOK: Duration = Duration::from_secs(600);
/// How many of them in a tick: one may have a megabyte.
const AT_ONCE: usize = 8;

/// How far it is.
#[derive(Default)]
pub(super) struct Turning {
    /// Since when members have to be heard; `None`: from when that is next asked.
    since: Option<Mono>,
    /// The Secrets that are left of this pass, and whether none so far needed anything.
    pass: Option<(Vec<Uid>, bool)>,
    /// When the next pass begins, and how many in a row found something.
    next: Mono,
    passes: u32,
    /// Whether the last pass looked for annotations in clear.
    with_annotations: bool,
}

impl Turning {
    pub fn begin_anew(&mut self, now: Mono) {
        *self = Self { next: now, ..Self::default() };
    }

    /// The ring has changed.
    pub fn changed(&mut self) {
        *self = Self::default();
    }
}

impl Guard {
    /// Adds a key to a ring.
    pub(super) fn turn(&mut self, ring: &mut Ring, now: Now) {
        ring.seals.push(self.chance.of("a key"));
        ring.since = now.wall;
        // What is in memory later must not lead back to it.
        self.chance = self.chance.of("the next");
    }
}

impl Node {
    /// Does what is due for Secrets. Returns the ring if it is to change.
    pub(super) fn next_of_the_ring(&mut self, now: Now, mut ring: Ring) -> Option<Ring> {
        let newest = ring.seals.last().map(skein_base::crypto::Seal::id);
        let ends = |(_, until): &(String, _)| *until <= now.wall;
        if let Some((authorities, _)) =
            ring.authority.as_mut().filter(|(authorities, _)| authorities.former.iter().any(ends))
        {
            authorities.former.retain(|former| !ends(former));
        } else if newest.is_none() || ring.seals.len() == 1 && now.wall >= ring.since + LIFE {
            self.guard.turn(&mut ring, now);
        } else if ring.current != newest {
            ring.current = newest.filter(|_| self.all_are_heard(now));
            ring.current.as_ref()?;
        } else {
            return self.go_through_secrets(now, ring);
        }
        Some(ring)
    }

    fn go_through_secrets(&mut self, now: Now, mut ring: Ring) -> Option<Ring> {
        if self.may_use(Feature::PaddedSecrets) && !self.guard.turning.with_annotations {
            self.guard.turning = Turning { with_annotations: true, ..Turning::default() };
        }
        if self.guard.turning.pass.is_none() && now.mono < self.guard.turning.next {
            return None;
        }
        // With one key there is only something to do if a Secret stands in clear: looking for that disturbs nobody.
        let is_turning = ring.seals.len() > 1;
        if is_turning && !self.all_are_heard(now) {
            return None;
        }
        let (mut left, mut is_clean) =
            self.guard.turning.pass.take().unwrap_or_else(|| (self.ledger.store.secrets(), true));
        for uid in left.split_off(left.len().saturating_sub(AT_ONCE)) {
            match self.ledger.store.want_of(uid) {
                None => continue,
                // Logs are rewritten when a key goes.
                Some(Want::Sealing | Want::Cutting) if !is_turning => {
                    self.guard.turn(&mut ring, now);
                    return Some(ring);
                }
                Some(_) => self.ledger.store.tend_secret(now, self.ledger.term, uid),
            }
            is_clean = false;
        }
        let turning = &mut self.guard.turning;
        if !left.is_empty() {
            turning.pass = Some((left, is_clean));
            return None;
        }
        turning.passes = if is_clean { 0 } else { turning.passes + 1 };
        let soon = Duration::from_millis(100 << turning.passes.min(16));
        (turning.since, turning.next) = (None, now.mono + if is_clean { LOOK } else { soon.min(LOOK) });
        ring.seals.drain(..ring.seals.len() - 1);
        (is_clean && is_turning).then_some(ring)
    }

    /// Tells whether this node has all that every trusted member held after the last step, and asks for what it lacks.
    fn all_are_heard(&mut self, now: Now) -> bool {
        let (me, since) = (self.ledger.store.node_id(), *self.guard.turning.since.get_or_insert(now.mono));
        let peers = &self.cluster.peers;
        let others: Vec<NodeId> = peers.members.trusted().map(|member| member.id).filter(|id| *id != me).collect();
        if !others.iter().all(|id| peers.answers(id)) || !self.is_whole() {
            return false;
        }
        let unheard = peers.unheard_since(since);
        let behind: Vec<_> = others.into_iter().filter(|id| unheard.contains(id) || !peers.was_heard_out(id)).collect();
        behind.iter().for_each(|peer| self.cluster.exchange_soon(now, &mut self.ledger, *peer));
        behind.is_empty()
    }
}
