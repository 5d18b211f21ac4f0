//! Fills the next synchronous replica beside the link, while the present one stays in sync.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Error};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::sleep;

use skein_io::{Stream, VolumeOp};
use skein_state::storage::pins::Group;
use skein_state::storage::{Claim, VolumeBinding, replicas};
use skein_volume_blockdev::has_room;

use crate::manager::VolumeManager;
use crate::run_detached;

use super::blocks::{Begin, Convergence, Outcome, Receiver, Reply, Round, Tracker, Transfer};

/// The pause between the rounds of a seed that waits for the other volumes of its pods.
const GROUP_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The result of seeding that has not failed.
pub enum Seeding {
    /// The node has all blocks but those that are still tracked.
    Done(Tracker),
    /// The node has an older replica, and no room for a second file.
    NoRoomBeside,
}

/// The volumes whose seeds have caught up.
#[derive(Default)]
pub struct Seeded(Mutex<BTreeMap<String, Weak<()>>>);

impl Seeded {
    /// Adds a volume for as long as the result lives.
    fn mark(&self, volume: &str) -> Arc<()> {
        let mark = Arc::new(());
        self.lock().insert(volume.to_owned(), Arc::downgrade(&mark));
        mark
    }

    fn contains(&self, volume: &str) -> bool {
        self.lock().contains_key(volume)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Weak<()>>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, mark| mark.strong_count() > 0);
        all
    }
}

impl VolumeManager {
    /// Copies the volume to `node`, in rounds until little is left for the link.
    pub(super) async fn seed(&self, binding: &VolumeBinding, node: &str) -> io::Result<Seeding> {
        let helper =
            self.supervisors.get(&binding.volume).ok_or_else(|| Error::other("the volume's helper has exited"));
        let tracker = Tracker::start(helper?).await?;
        // If the node is no longer wanted later, its condition has the seed deleted.
        let reported = self.write(|view| {
            let claim = Claim::by_uid(view, binding.claim?)?;
            let is_new = replicas::known(&claim).iter().all(|it| it.node != node);
            replicas::syncing(&claim, node, (self.clock)()).filter(|_| is_new)
        });
        reported.await?;
        let source = self.volume_dir(&binding.volume)?.data(binding.generation);
        let send = |round| {
            let transfer = Transfer { source: source.clone(), id: tracker.id(), round, checkpoint: None, header: None };
            self.send_round(binding, (node, VolumeOp::Seed), transfer, std::future::pending())
        };
        match send(Round::First).await? {
            Outcome::NoRoom { has_replica: true } => return Ok(Seeding::NoRoomBeside),
            outcome => outcome.require(Outcome::Sent)?,
        }
        let mut convergence = Convergence::default();
        let mut mark = None;
        loop {
            let changes = tracker.take().await?;
            let is_last = convergence.is_reached(&changes);
            if !changes.is_empty() {
                send(Round::Changed(vec![changes])).await?.require(Outcome::Sent)?;
            }
            if is_last {
                mark.get_or_insert_with(|| self.seeded.mark(&binding.volume));
                if !self.awaits_other_seeds(binding, node) {
                    return Ok(Seeding::Done(tracker));
                }
                sleep(GROUP_POLL_INTERVAL).await;
            }
        }
    }

    /// Returns whether another volume of the same pods is still being seeded on `node`. If their replicas were on different
    /// nodes meanwhile, a failover would part them, and the pods would wait for a whole copy.
    fn awaits_other_seeds(&self, binding: &VolumeBinding, node: &str) -> bool {
        let view = self.handle.snapshot();
        let Some(claim) = binding.claim.and_then(|uid| Claim::by_uid(&view, uid)) else { return false };
        Group::of(&view, &claim).others.iter().any(|(claim, other)| {
            let is_failing = replicas::known(claim).iter().any(|it| it.node == node && it.is_failing);
            other.primary == binding.primary
                && other.sync.in_sync.as_ref().is_some_and(|present| present != node)
                && replicas::wanted_synchronous(&view, claim, other, (self.clock)()).as_deref() == Some(node)
                && !is_failing
                && !self.seeded.contains(&other.volume)
        })
    }

    /// Serves [`VolumeOp::Seed`], or says why not.
    pub(crate) async fn serve_seed(
        &self,
        binding: Result<VolumeBinding, &str>,
        lock: OwnedMutexGuard<()>,
        mut stream: Stream,
    ) -> io::Result<()> {
        let begin = Begin::read(&mut stream).await?;
        let accepted = async { self.accept_seed(binding.as_ref().map_err(|why| Error::other(*why))?, begin).await };
        let accepted = accepted.await;
        self.receive_round(accepted, lock, stream, self.loss_of_primary(binding.ok())).await
    }

    /// Waits until the volume has another primary, or is about to get one.
    pub(crate) async fn loss_of_primary(&self, binding: Option<VolumeBinding>) {
        if let Some(binding) = binding {
            self.wait_while(&binding, |now| now.generation == binding.generation && !now.forced).await;
        }
    }

    async fn accept_seed(&self, binding: &VolumeBinding, begin: Begin) -> io::Result<Result<Receiver, Reply>> {
        self.check_support(binding).await?;
        let replica = self.prepare_linked_replica(binding).await?;
        run_detached(move || {
            let dir = File::open(&replica.0)?;
            let has_room = Box::new(move |bytes| has_room(&dir, bytes).unwrap_or(false));
            Receiver::open(&begin, &replica.seed(), replica.file().as_deref(), has_room)
        })
        .await
    }
}
