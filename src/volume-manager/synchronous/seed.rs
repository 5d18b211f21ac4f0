//! Fills the next synchronous replica beside the link, while the present one stays in sync.

use std::fs::File;
use std::io::{self, Error};

use tokio::sync::OwnedMutexGuard;

use skein_io::{Stream, VolumeOp};
use skein_state::storage::{Claim, VolumeBinding, replicas};
use skein_volume_blockdev::has_room;

use crate::manager::VolumeManager;
use crate::run_detached;

use super::blocks::{Begin, Convergence, Outcome, Receiver, Reply, Round, Tracker, Transfer};

/// The result of seeding that has not failed.
pub enum Seeding {
    /// The node has all blocks but those that are still tracked.
    Done(Tracker),
    /// The node has an older replica, and no room for a second file.
    NoRoomBeside,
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
        loop {
            let changes = tracker.take().await?;
            let is_last = convergence.is_reached(&changes);
            send(Round::Changed(vec![changes])).await?.require(Outcome::Sent)?;
            if is_last {
                return Ok(Seeding::Done(tracker));
            }
        }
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
