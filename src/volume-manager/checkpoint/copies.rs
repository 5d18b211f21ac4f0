//! Sends checkpoints to the volume's replicas, and receives them there.
//!
//! A checkpoint is synced into a directory of its own, so the replica never goes back in time. That directory starts as a
//! local copy of the replica, so only the differences cross the network. One that is a volume file goes to a synchronous
//! replica as that, and to any other as its files.

use std::collections::BTreeMap;
use std::io::{self, Error, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::FusedFuture as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep_until, timeout};

use skein_base::features::Feature;
use skein_io::{Stream, VolumeOp};
use skein_object::NoteType::Warning;
use skein_state::storage::replicas::known;
use skein_state::storage::{Claim, VolumeBinding, disk};
use skein_state::store::Rejected;
use skein_update_policy::checkpoint::primary::{self, Answer, CheckpointKey, Stage};
use skein_update_policy::checkpoint::{is_urgent, replicas};
use skein_volume_blockdev::VolumeFile;

use crate::manager::VolumeManager;
use crate::replication::Replica;
use crate::run_detached;
use crate::synchronous::Reader;
use crate::synchronous::blocks::{Outcome, Round, Transfer};
use crate::transfer::{SYNC_NICENESS, answer, is_unchanged, set_niceness};

use super::CheckpointDir;

/// The first byte of a receiver's reply if it has the checkpoint. That of a refusal is 0.
pub(super) const HAS_IT: u8 = 1;
/// The first byte of a receiver's reply if it awaits a sync.
pub(super) const SEND_IT: u8 = 2;
/// The first byte of a receiver's reply if its disk is too full.
const NO_ROOM: u8 = 3;
/// Number of failures in a row that count like a full disk.
const MAX_FAILURES: u32 = 5;
/// Pause after giving up on a node.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// Time for a receiver's reply, before which it may copy its whole replica.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1_800);
/// Minimum time for a checkpoint during a move, so that a target which has it can say so.
const MIN_MOVE_WAIT: Duration = Duration::from_secs(2);

/// The sending of a volume's checkpoints to one node.
#[derive(Default)]
pub struct CheckpointSender {
    /// The number of failures in a row and the time of the next attempt, by serial number.
    failures: BTreeMap<i64, (u32, Instant)>,
}

impl CheckpointSender {
    /// Sends a replica the checkpoints that it is not known to have. With `verify` it is asked about the others too,
    /// since it may have deleted them for room or lost its disk.
    pub async fn update(&mut self, manager: &VolumeManager, binding: &VolumeBinding, node: &str, verify: bool) {
        // A move sends them itself, with a deadline.
        if binding.to.is_some() {
            return;
        }
        for key in self.wanted(manager, binding, node) {
            let is_due = self.failures.get(&key.serial).is_none_or(|(_, at)| *at <= Instant::now());
            if is_due && (verify || !replicas::holds(binding, key, node)) {
                self.send(manager, binding, key, node, None).await.ok();
            }
        }
    }

    /// Sends the target of a move the checkpoints, for which the pod has waited `since` then. Returns the binding with the
    /// new holders and no other change. Fails while waiting is worthwhile.
    pub async fn complete(
        &mut self,
        manager: &VolumeManager,
        binding: &VolumeBinding,
        node: &str,
        since: Instant,
    ) -> io::Result<VolumeBinding> {
        let mut binding = binding.clone();
        for key in self.wanted(manager, &binding, node) {
            let deadline = (since + replicas::max_move_wait(&binding, key)).max(Instant::now() + MIN_MOVE_WAIT);
            binding = self.send(manager, &binding, key, node, Some(deadline)).await?.unwrap_or(binding);
        }
        Ok(binding)
    }

    fn wanted(&mut self, manager: &VolumeManager, binding: &VolumeBinding, node: &str) -> Vec<CheckpointKey> {
        let wanted = replicas::wanted(binding);
        self.failures.retain(|serial, _| wanted.iter().any(|key| key.serial == *serial));
        let may_send = manager.can_send_checkpoints()
            && !is_urgent(binding)
            && !primary::awaits_adoption(binding)
            && disk::is_reachable(&manager.handle.snapshot(), node);
        if may_send { wanted } else { Vec::new() }
    }

    /// Sends one checkpoint, with the `deadline` of a move. Giving up is no error, and is reported.
    async fn send(
        &mut self,
        manager: &VolumeManager,
        binding: &VolumeBinding,
        key: CheckpointKey,
        node: &str,
        deadline: Option<Instant>,
    ) -> io::Result<Option<VolumeBinding>> {
        let before = self.failures.remove(&key.serial);
        // A holder that lacks it has most likely deleted it for room, and its next sync would do so again.
        let may_send = deadline.is_some() || before.is_some() || !replicas::holds(binding, key, node);
        let sent = async {
            manager.send_checkpoint(binding, key, node, may_send, deadline).await?;
            manager.record_holder(binding, key, node).await
        };
        let error = match sent.await {
            Ok(recorded) => return Ok(recorded),
            Err(error) => error,
        };
        if !manager.binding_satisfies(binding, &|now| may_go_on(binding, now, key)) {
            return Err(error);
        }
        let failures = before.map_or(1, |(failures, _)| failures.saturating_add(1));
        let is_late = deadline.is_some_and(|at| at <= Instant::now());
        if failures < MAX_FAILURES && !is_late && error.kind() != ErrorKind::StorageFull {
            self.failures.insert(key.serial, (failures, Instant::now() + Duration::from_secs(1 << failures)));
            return Err(error);
        }
        self.failures.insert(key.serial, (failures, Instant::now() + RETRY_INTERVAL));
        if let Some(claim) = binding.claim.and_then(|uid| Claim::by_uid(&manager.handle.snapshot(), uid)) {
            let consequence = deadline.map_or("a failover to it would lose", |_| "the volume moves there without");
            let error = if is_late { Error::other("the move cannot wait any longer") } else { error };
            let message = format!(
                "Failed to send a checkpoint to node {node}, so {consequence} the data for a rollback: {error}"
            );
            manager.emit_event(&claim.entry, Warning, "CheckpointNotCopied", message);
        }
        Ok(None)
    }
}

/// Returns whether a transfer is still wanted, and keeps neither a stopped workload nor a new move waiting.
fn may_go_on(was: &VolumeBinding, now: &VolumeBinding, key: CheckpointKey) -> bool {
    is_unchanged(was, now) && now.to == was.to && replicas::wanted(now).contains(&key)
}

impl VolumeManager {
    pub(super) fn can_send_checkpoints(&self) -> bool {
        Feature::Grants.is_enabled(self.handle.trust_state().level)
    }

    /// Records `node` as a holder. During a move, returns the resulting binding.
    async fn record_holder(
        &self,
        binding: &VolumeBinding,
        key: CheckpointKey,
        node: &str,
    ) -> io::Result<Option<VolumeBinding>> {
        let (copied, now) = (Answer::Copied(node.to_owned()), (self.clock)());
        if binding.to.is_none() {
            let written =
                self.write(|view| primary::answer(&VolumeBinding::of(view, &binding.volume)?, key, &copied, now));
            return written.await.map(|()| None);
        }
        // The final sync holds only for its own binding: in a later one, a pod may have run in between.
        let Some(change) = primary::answer(binding, key, &copied, now) else { return Ok(None) };
        match self.handle.commit(change, false).await {
            Ok(committed) => Ok(VolumeBinding::read(&committed.entry)),
            // The hand-over is stale too, so the move starts over.
            Err(Rejected::Stale { .. }) => Ok(None),
            Err(rejected) => Err(Error::other(rejected.to_string())),
        }
    }

    /// Ensures that `node` has a checkpoint. Unless it `may_send`, a node without it counts as full.
    async fn send_checkpoint(
        &self,
        binding: &VolumeBinding,
        key: CheckpointKey,
        node: &str,
        may_send: bool,
        deadline: Option<Instant>,
    ) -> io::Result<()> {
        let _permit = self.acquire_permit(binding, node).await;
        let end = || async move {
            tokio::select! {
                () = self.wait_while(binding, |now| may_go_on(binding, now, key)) => {}
                () = self.supervisors.exited(&binding.volume), if deadline.is_none() => {}
                () = self.handover_due(&binding.volume), if deadline.is_none() => {}
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            }
        };
        let dir = CheckpointDir(self.volume_dir(&binding.volume)?);
        let source = dir.data(key, Stage::Taken);
        if source.is_file() && self.has_synchronous_replica(binding, node) {
            return self.send_checkpoint_file(binding, (node, key), source, may_send, end()).await;
        }
        // The receiver renames the copy after the sync has ended, so only its next reply says that it has it.
        for is_first in [true, false] {
            let ask = async {
                let mut stream = self.call(binding, node, VolumeOp::Checkpoint(key.serial)).await?;
                stream.read_u8().await.map(|reply| (reply, stream))
            };
            let (reply, stream) = tokio::select! {
                asked = timeout(REPLY_TIMEOUT, ask) => asked??,
                () = end() => return Err(ErrorKind::Interrupted.into()),
            };
            match reply {
                HAS_IT => return Ok(()),
                SEND_IT if !may_send => return Err(deleted_for_room()),
                SEND_IT if is_first && source.is_file() => {
                    let files = Reader::open(&self.config, &source).await?;
                    let sent = self.send(binding, files.path(), None, stream, end()).await;
                    // Its helper has the file's lock, which a rollback needs next.
                    let source = source.clone();
                    run_detached(move || files.close(&source)).await.and(sent)?;
                }
                SEND_IT if is_first => {
                    self.send(binding, source.clone(), None, stream, end()).await?;
                }
                NO_ROOM => return Err(Error::new(ErrorKind::StorageFull, "its disk has no room for it")),
                _ => break,
            }
        }
        Err(Error::other(format!("node {node} has not accepted the checkpoint")))
    }

    fn has_synchronous_replica(&self, binding: &VolumeBinding, node: &str) -> bool {
        let claim = binding.claim.and_then(|uid| Claim::by_uid(&self.handle.snapshot(), uid));
        let is_reported = |claim: Claim| known(&claim).iter().any(|it| it.node == node && it.is_synchronous);
        binding.sync.in_sync.as_deref() == Some(node) || claim.is_some_and(is_reported)
    }

    /// Like [`Self::send_checkpoint`], for the volume file at `source`.
    async fn send_checkpoint_file(
        &self,
        binding: &VolumeBinding,
        (node, key): (&str, CheckpointKey),
        source: PathBuf,
        may_send: bool,
        end: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let file = source.clone();
        let header = run_detached(move || VolumeFile::header(&file)).await?;
        let id = rand::random::<u64>().max(1);
        let round = Round::Changed(Vec::new());
        let question = Transfer { source, id, round, checkpoint: Some(header.pair), header: None };
        let mut end = std::pin::pin!(end.fuse());
        let mut send = async |transfer| {
            if end.is_terminated() {
                return Err(ErrorKind::Interrupted.into());
            }
            self.send_round(binding, (node, VolumeOp::CheckpointFile(key.serial)), transfer, &mut end).await
        };
        match send(question.clone()).await? {
            Outcome::Lacks if may_send => {}
            Outcome::Lacks => return Err(deleted_for_room()),
            outcome => return outcome.require(Outcome::HasIt),
        }
        send(Transfer { round: Round::First, header: Some(header), ..question.clone() })
            .await?
            .require(Outcome::Sent)?;
        send(question).await?.require(Outcome::HasIt)
    }

    /// Serves [`VolumeOp::Checkpoint`] from the volume's primary. The caller holds the volume's lock.
    pub(crate) async fn receive_checkpoint(
        &self,
        binding: &VolumeBinding,
        serial: i64,
        mut stream: Stream,
    ) -> io::Result<()> {
        let key = CheckpointKey { generation: binding.generation, serial };
        let (dir, cancelled) = (CheckpointDir(self.volume_dir(&binding.volume)?), Arc::new(AtomicBool::new(false)));
        if !replicas::accepts(binding, key) {
            return Err(Error::other("the volume has no such checkpoint"));
        }
        let changed = || self.wait_while(binding, |now| is_unchanged(binding, now) && replicas::accepts(now, key));
        let (prepared, flag) = (dir.clone(), Arc::clone(&cancelled));
        let work = run_detached(move || {
            set_niceness(SYNC_NICENESS);
            prepare(&prepared, key, &flag)
        });
        // The thread works under the volume's lock, so it is awaited even after it is cancelled.
        let cancel = async {
            changed().await;
            cancelled.store(true, Ordering::Relaxed);
            std::future::pending().await
        };
        let reply = tokio::select! { done = work => done, never = cancel => never }?;
        if reply != SEND_IT {
            return answer(stream, &[reply]).await;
        }
        stream.write_u8(reply).await?;
        stream.flush().await?;
        let (local_end, thread_end) = UnixStream::pair()?;
        let work = move || {
            set_niceness(SYNC_NICENESS);
            receive(&dir, key, &thread_end)
        };
        self.relay(changed(), local_end, stream, run_detached(work)).await
    }
}

fn deleted_for_room() -> Error {
    Error::new(ErrorKind::StorageFull, "it has deleted its copy, probably for lack of room")
}

/// Returns the first byte of the reply, having prepared a draft if it is [`SEND_IT`].
pub(super) fn prepare(dir: &CheckpointDir, key: CheckpointKey, cancelled: &AtomicBool) -> io::Result<u8> {
    let (local, replica) = (dir.list()?, dir.0.replica());
    let has = |wanted| local.iter().any(|(of, stage)| of.serial == key.serial && *stage == wanted);
    if has(Stage::Taken) || replica.state().is_none() {
        return Err(Error::other("this node is not a replica of the volume yet"));
    }
    if has(Stage::Replica) {
        return dir.flush().map(|()| HAS_IT);
    }
    // A sync reads all of a draft, so whatever an interruption has left is a valid start.
    if local.get(&key) == Some(&Stage::Draft) && !dir.data(key, Stage::Draft).is_file() {
        return Ok(SEND_IT);
    }
    dir.delete(key, Stage::Draft)?;
    // A synchronous replica has no files to start from.
    if replica.file().is_some() {
        return Replica(dir.path(key, Stage::Draft)).prepare().map(|_| SEND_IT);
    }
    // A second copy of a checkpoint is no reason to purge the trash.
    match dir
        .begin_from(key, replica.data(), Box::new(|_| false), cancelled)
        .and_then(|mirror| mirror.finish(cancelled))
    {
        Err(error) if error.kind() == ErrorKind::StorageFull => dir.delete(key, Stage::Draft).map(|()| NO_ROOM),
        other => other.map(|()| SEND_IT),
    }
}

/// Receives a sync into a draft, and completes it.
pub(super) fn receive(dir: &CheckpointDir, key: CheckpointKey, stream: &UnixStream) -> io::Result<()> {
    let draft = Replica(dir.path(key, Stage::Draft));
    match draft.receive(stream, &|_| {}) {
        Ok(()) => dir.advance(key, Stage::Draft, Stage::Replica),
        Err(error) if error.kind() == ErrorKind::StorageFull => dir.delete(key, Stage::Draft).and(Err(error)),
        Err(error) => Err(error),
    }
}
