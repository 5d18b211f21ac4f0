//! The checkpoint of a synchronous volume: a copy of its file, made on the primary and on the replica's node at once.
//!
//! Both copies are equal and of one pair. So a rollback is a rename on each node, and the link has nothing to send.

use std::fs::{self, File};
use std::io::{self, Error, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use nix::libc::O_NOFOLLOW;
use tokio::time::{Instant, sleep};

use skein_io::VolumeOp;
use skein_object::NoteType::Warning;
use skein_state::storage::{Claim, VolumeBinding, synchronous};
use skein_update_policy::checkpoint::primary::{self, CheckpointKey, Stage};
use skein_volume_blockdev::{VolumeFile, ext4, open_noatime};
use skein_volume_mirror::{HEADER_BYTES, Header};

use crate::manager::VolumeManager;
use crate::replication::check_room;
use crate::run_detached;
use crate::synchronous::blocks::{Convergence, DraftFile, Outcome, Round, Tracker, Transfer, stored_bytes};
use crate::synchronous::is_mounted;
use crate::trash::make_room;

use super::CheckpointDir;

/// Time that the replica's copy may keep the app stopped, beyond that of the primary's. It is sent later otherwise.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(5);
/// The most rounds on a volume that no container uses. One more than the first finds what the kernel wrote late.
const MAX_IDLE_ROUNDS: usize = 20;

/// A checkpoint that is being made.
pub struct FileDraft {
    manager: Arc<VolumeManager>,
    binding: VolumeBinding,
    dir: CheckpointDir,
    key: CheckpointKey,
    tracker: Tracker,
    /// Whether the first round is done.
    has_begun: bool,
    /// The node of the synchronous replica, while its copy has had every round.
    replica: Option<String>,
}

impl FileDraft {
    /// Starts an empty draft, in place of one that a crash may have left.
    pub async fn begin(
        manager: &Arc<VolumeManager>,
        binding: &VolumeBinding,
        dir: &CheckpointDir,
        key: CheckpointKey,
    ) -> io::Result<Self> {
        let helper = manager.supervisors.get(&binding.volume).ok_or_else(|| Error::other("it is not mounted"))?;
        let tracker = Tracker::start(helper).await?;
        let own = dir.clone();
        run_detached(move || create(&own, key)).await?;
        let recovery = manager.handle.trust_state().recovery;
        let replica = binding.sync.in_sync.clone().filter(|node| synchronous::is_in_sync(binding, node, recovery));
        let (manager, binding, dir) = (Arc::clone(manager), binding.clone(), dir.clone());
        Ok(Self { manager, binding, dir, key, tracker, has_begun: false, replica })
    }

    /// Copies the volume while it is being written to, until little is left for [`Self::finish`].
    pub async fn catch_up(&mut self, cancelled: &Arc<AtomicBool>) -> io::Result<()> {
        let mut convergence = Convergence::default();
        loop {
            let round = self.copy_next(cancelled).await?;
            let is_last = matches!(&round, Round::Changed(all) if all.iter().all(|it| convergence.is_reached(it)));
            let sent = self.send(self.transfer(round), Duration::MAX).await;
            self.settle(sent, Outcome::Sent);
            if is_last {
                return Ok(());
            }
        }
    }

    /// Makes both copies equal to the volume, which must have no writers, and durable.
    pub async fn finish(&mut self, cancelled: &Arc<AtomicBool>) -> io::Result<()> {
        let started = Instant::now();
        let round = self.copy_rest(cancelled).await?;
        let live = self.dir.0.data(self.key.generation);
        let Header { is_unlimited, compared_at, .. } = run_detached(move || VolumeFile::header(&live)).await?;
        let header =
            Header { pair: self.tracker.id(), is_checkpoint: true, is_unlimited, compared_at, ..Header::default() };
        let transfer = Transfer { header: Some(header.clone()), ..self.transfer(round) };
        let (dir, key) = (self.dir.clone(), self.key);
        let saved = run_detached(move || open(&dir, key, &File::open(dir.data(key, Stage::Draft))?)?.save(header));
        let (saved, sent) = tokio::join!(saved, self.send(transfer, started.elapsed() + REPLICA_TIMEOUT));
        self.settle(sent, Outcome::Sent);
        saved
    }

    /// Tells the replica's node that the checkpoint is taken. Returns that node if it has its copy.
    pub async fn confirm(mut self) -> Option<String> {
        let transfer = Transfer {
            source: self.dir.data(self.key, Stage::Taken),
            checkpoint: Some(self.tracker.id()),
            ..self.transfer(Round::Changed(Vec::new()))
        };
        let sent = self.send(transfer, REPLICA_TIMEOUT).await;
        self.settle(sent, Outcome::HasIt);
        self.replica
    }

    /// Copies until a round finds no change, when the draft is the volume's file at one instant. Returns all the rounds.
    async fn copy_rest(&mut self, cancelled: &Arc<AtomicBool>) -> io::Result<Round> {
        let is_first = !self.has_begun;
        let mut all = Vec::new();
        for _ in 0..MAX_IDLE_ROUNDS {
            let Round::Changed(changes) = self.copy_next(cancelled).await? else { continue };
            if changes.iter().all(|it| it.is_empty()) {
                return Ok(if is_first { Round::First } else { Round::Changed(all) });
            }
            all.extend(changes);
        }
        Err(Error::other("something keeps writing to the volume"))
    }

    /// Writes the file system out, and copies the next round on this node.
    async fn copy_next(&mut self, cancelled: &Arc<AtomicBool>) -> io::Result<Round> {
        let mounted = self.dir.0.mount_point(self.key.generation);
        run_detached(move || write_out(&mounted)).await?;
        let changes = self.tracker.take().await?;
        let round = if self.has_begun { Round::Changed(vec![changes]) } else { Round::First };
        let (dir, key, cancelled) = (self.dir.clone(), self.key, Arc::clone(cancelled));
        let filled = run_detached(move || {
            let source = open_noatime(&dir.0.data(key.generation), O_NOFOLLOW)?;
            open(&dir, key, &source)?.fill(&source, &round, &cancelled).map(|()| round)
        });
        let round = filled.await?;
        self.has_begun = true;
        Ok(round)
    }

    fn transfer(&self, round: Round) -> Transfer {
        let source = self.dir.data(self.key, Stage::Draft);
        Transfer { source, id: self.tracker.id(), round, checkpoint: None, header: None }
    }

    /// Sends a round to the replica's node, for as long as that is in sync. `None` if it has no copy.
    async fn send(&self, transfer: Transfer, limit: Duration) -> Option<io::Result<Outcome>> {
        let node = self.replica.as_ref()?;
        let goes_on =
            |now: &VolumeBinding| primary::is_wanted(now, self.key) && now.sync.in_sync.as_ref() == Some(node);
        let end = async {
            tokio::select! {
                () = self.manager.wait_while(&self.binding, goes_on) => {}
                () = self.manager.supervisors.exited(&self.binding.volume) => {}
                () = self.manager.handover_due(&self.binding.volume) => {}
                () = sleep(limit) => {}
            }
        };
        let op = VolumeOp::CheckpointFile(self.key.serial);
        Some(self.manager.send_round(&self.binding, (node, op), transfer, end).await)
    }

    /// Goes on without the replica's copy unless a round has ended as `expected`, and says so.
    fn settle(&mut self, sent: Option<io::Result<Outcome>>, expected: Outcome) {
        let Some(Err(error)) = sent.map(|sent| sent?.require(expected)) else { return };
        let node = self.replica.take().unwrap_or_default();
        let is_wanted = self.manager.binding_satisfies(&self.binding, &|now| primary::is_wanted(now, self.key));
        let claim = self.binding.claim.and_then(|uid| Claim::by_uid(&self.manager.handle.snapshot(), uid));
        if let Some(claim) = claim.filter(|_| is_wanted) {
            let message = format!(
                "Failed to copy the checkpoint to node {node}: {error}. Until that has it, a failover would lose the data \
                 for a rollback, and after a rollback the replica would have to catch up"
            );
            self.manager.emit_event(&claim.entry, Warning, "CheckpointNotCopied", message);
        }
    }
}

fn create(dir: &CheckpointDir, key: CheckpointKey) -> io::Result<()> {
    dir.delete(key, Stage::Draft)?;
    let live = File::open(dir.0.data(key.generation))?;
    // Also where the copy shares its blocks: the app's overwrites then take room, and ext4 inside cannot refuse them.
    let needed = stored_bytes(&live)?;
    make_room(&volumes(dir), needed);
    check_room(&dir.0.0, needed)?;
    fs::DirBuilder::new().mode(0o700).create(dir.path(key, Stage::Draft))?;
    DraftFile::create(&dir.data(key, Stage::Draft))
}

/// Opens the draft, and makes it as long as `like`.
fn open(dir: &CheckpointDir, key: CheckpointKey, like: &File) -> io::Result<DraftFile> {
    let length = like.metadata()?.len().saturating_sub(HEADER_BYTES);
    let volumes = volumes(dir);
    let has_room = move |bytes| check_room(&volumes, bytes).is_ok() || make_room(&volumes, bytes);
    DraftFile::open(&dir.data(key, Stage::Draft), length, Box::new(has_room))
}

fn volumes(dir: &CheckpointDir) -> PathBuf {
    dir.0.0.with_file_name("")
}

/// Has the kernel write all that it holds of a file system. One with an error may have lost some of it.
fn write_out(mounted: &Path) -> io::Result<()> {
    if !is_mounted(mounted) {
        return Err(Error::new(ErrorKind::NotFound, "the volume is not mounted"));
    }
    rustix::fs::syncfs(File::open(mounted)?)?;
    if ext4::errors(mounted)? > 0 { Err(Error::other("the volume's file system has an error")) } else { Ok(()) }
}
