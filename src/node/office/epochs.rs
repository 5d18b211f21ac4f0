//! Cuts histories that have grown long: the elected leader decides, one at a time, on what it held when it last
//! exchanged everything with each member that is there.

use std::time::Duration;

use skein_base::features::Feature;
use skein_base::time::{Mono, Now};
use skein_state::store::Overgrown;

use crate::cluster::Cluster;
use crate::ledger::Ledger;

/// How often long histories are looked for.
const LOOK: Duration = Duration::from_secs(60);
/// How soon long ones are looked for after a cut, since what it leaves may be cut once more, and how often members are asked to
/// exchange what they hold.
const SOON: Duration = Duration::from_secs(5);
/// How often it is looked whether those that were found can be cut, and for long ones while large records are written: ten
/// writes of 1 MB are as much as a year of small ones, and take twenty times as much memory until they are cut.
const AT_ONCE: Duration = Duration::from_secs(1);
/// How long members may take to exchange what they hold; after that all is looked at anew.
const PATIENCE: Duration = Duration::from_secs(600);
/// The most histories that are found at once. Each is cut in a turn of its own, since that may take 10 ms.
const MOST: usize = 64;

/// Histories that are long.
#[derive(Debug)]
struct Found {
    since: Mono,
    /// When members were last asked to exchange what they hold.
    asked: Option<Mono>,
    histories: Vec<Overgrown>,
}

/// Histories that are to be cut.
#[derive(Debug, Default)]
pub(super) struct Epochs {
    next: Mono,
    /// When it was last looked, and how many large records there were.
    looked: (Mono, u64),
    /// What was found.
    found: Option<Found>,
    /// The horizon for which former documents were last let go.
    horizon: u64,
}

impl Epochs {
    /// Decides what is to be decided about histories. Quiet as long as none is long.
    pub fn cut_histories(&mut self, now: Now, ledger: &mut Ledger, cluster: &mut Cluster) {
        let (looked, large) = self.looked;
        let soon = ledger.store.large_records() != large && now.mono.since(looked) >= AT_ONCE;
        if now.mono < self.next && !soon {
            return;
        }
        self.looked = (now.mono, ledger.store.large_records());
        self.next = now.mono + LOOK;
        if self.horizon != ledger.store.horizon() {
            self.horizon = ledger.store.horizon();
            ledger.store.forget_former_documents();
        }
        if !cluster.leading.may_use(Feature::Epochs) {
            return;
        }
        for at in ledger.store.misled() {
            tracing::warn!(uid = %at.uid, "a wrong decision about an object's history is put right");
            ledger.store.cut(now, at);
        }
        if !cluster.leading.is_leader() {
            self.found = None;
            return;
        }
        let found = self.found.take().or_else(|| {
            let histories = ledger.store.overgrown(MOST);
            (!histories.is_empty()).then_some(Found { since: now.mono, asked: None, histories })
        });
        if let Some(found) = found {
            self.cut_if_held(now, ledger, cluster, found);
        }
    }

    /// Cuts one of what was found, once all members that are there have exchanged all they hold with this node since.
    fn cut_if_held(&mut self, now: Now, ledger: &mut Ledger, cluster: &mut Cluster, mut found: Found) {
        let behind = cluster.peers.unheard_since(found.since);
        if behind.is_empty() {
            self.next = now.mono + SOON;
            if let Some(at) = found.histories.pop() {
                let cut = ledger.store.cut(now, at);
                let joined = !cut && ledger.store.join(at.uid);
                tracing::debug!(uid = %at.uid, epoch = at.epoch, cut, joined, "a long history");
            }
            if !found.histories.is_empty() {
                self.next = now.mono;
                self.found = Some(found);
            }
            return;
        }
        self.next = now.mono + AT_ONCE;
        if now.mono.since(found.since) >= PATIENCE {
            return;
        }
        if found.asked.is_none_or(|asked| now.mono.since(asked) >= SOON) {
            found.asked = Some(now.mono);
            for peer in behind {
                cluster.exchange(now, ledger, peer);
            }
        }
        self.found = Some(found);
    }
}
