//! Connects sync threads to mesh streams. Syncs run at low priority, within the bandwidth limit, and only while the
//! volume's binding is unchanged.

use std::io::{self, Error, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until, timeout};

use skein_base::features::Feature;
use skein_base::ids::Uid;
use skein_io::{Call, Stream, VolumeOp};
use skein_object::NoteType::Warning;
use skein_runtime::{Users, Writers};
use skein_state::storage::replicas::FREEZE_FAILED;
use skein_state::storage::{self, Claim, Volume, VolumeBinding, actions};
use skein_update_policy::checkpoint::is_urgent;

use crate::precopy::Thaw;
use crate::replication::{self, Index, Replica, SyncJob, SyncReport};

use super::checkpoint::CheckpointDir;
use super::manager::{POLL_INTERVAL, VolumeManager};
use super::run_detached;
use super::volume_dir::{VolumeDir, is_mount_point};

/// The error kind of a sync that failed after it had frozen a pod.
pub(super) const FAILED_AFTER_FREEZE: ErrorKind = ErrorKind::ResourceBusy;
/// Niceness of sync threads, which also gives them the lowest best-effort I/O priority. The idle class would be lower
/// still, but a pod that needs a page under sync I/O would then wait as long as the sync.
pub(super) const SYNC_NICENESS: i32 = 19;
/// Maximum concurrent syncs per destination node. The limit is per node, so that one slow disk does not delay other
/// replicas.
const MAX_SYNCS_PER_NODE: usize = 2;
/// The most that a relay moves at once.
const CHUNK_BYTES: usize = 64 << 10;
/// Burst allowance of the bandwidth limiter.
const BANDWIDTH_BURST: Duration = Duration::from_millis(50);
/// A sync is aborted if the peer accepts no data for this long, since it holds the volume's lock and blocks its other
/// syncs. There is no read timeout: either end may be silent while it reads a large file.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

impl VolumeManager {
    /// Syncs a directory to a replica on this machine.
    pub(super) async fn sync_local(&self, dir: PathBuf, to: Replica) -> io::Result<SyncReport> {
        run_detached(self.sync_task(dir, None, None, move |job| job.copy_with(&to, &|bytes| _ = make_room(&to, bytes))))
            .await
    }

    /// Syncs a volume to its replica on another node.
    pub(super) async fn sync_to(
        &self,
        binding: &VolumeBinding,
        node: &str,
        index: Option<Arc<Index>>,
    ) -> io::Result<SyncReport> {
        // The worker waits for this sync, and has to restart a helper that dies meanwhile.
        let mut exited = std::pin::pin!(self.supervisors.exited(&binding.volume));
        let _permit = tokio::select! {
            permit = self.acquire_permit(binding, node) => permit,
            () = &mut exited => return Err(Error::other("the volume's helper has exited")),
        };
        // Yield to a pending move, which cannot start while a sync to another node is waiting or running.
        let predicate = |now: &VolumeBinding| is_unchanged(binding, now) && now.to.as_ref().is_none_or(|to| to == node);
        if !self.binding_satisfies(binding, &predicate) || self.successor(&binding.volume).is_some() {
            return Err(Error::other("the volume is about to move"));
        }
        let stream = self.call(binding, node, VolumeOp::Receive).await?;
        let data = self.volume_dir(&binding.volume)?.files(binding.generation);
        let end = async {
            tokio::select! {
                () = self.wait_while(binding, predicate) => {}
                () = self.handover_due(&binding.volume) => {}
                () = exited => {}
            }
        };
        self.send(binding, data, index, stream, end).await
    }

    /// Waits for a sync permit. Stops waiting once the volume is to move, because a pod is then waiting for it.
    pub(super) async fn acquire_permit(&self, binding: &VolumeBinding, node: &str) -> Option<OwnedSemaphorePermit> {
        let new = || Arc::new(Semaphore::new(MAX_SYNCS_PER_NODE));
        let permits = Arc::clone(self.sync_permits.lock().await.entry(node.to_owned()).or_insert_with(new));
        tokio::select! {
            permit = permits.acquire_owned() => permit.ok(),
            () = self.wait_while(binding, |now| is_unchanged(binding, now) && now.to.is_none()) => None,
            () = self.handover_due(&binding.volume) => None,
        }
    }

    /// Asks another node to delete its replica.
    pub(super) async fn discard_remote(&self, binding: &VolumeBinding, node: &str) -> io::Result<()> {
        let reply =
            timeout(POLL_INTERVAL, async { self.call(binding, node, VolumeOp::Discard).await?.read_u8().await })
                .await??;
        if reply == 1 { Ok(()) } else { Err(Error::other("the node did not delete its replica")) }
    }

    pub(super) async fn call(&self, binding: &VolumeBinding, node: &str, op: VolumeOp) -> io::Result<Stream> {
        let VolumeBinding { volume, primary, generation, .. } = binding.clone();
        self.calls.call(node, Call::Volume { volume, primary, generation, op }).await
    }

    /// Serves a peer's request for a volume, given the primary and generation that the peer believes it has.
    ///
    /// # Errors
    /// Fails if the request is refused or the sync fails. The peer is sent the reason too.
    pub async fn serve(
        &self,
        volume: &str,
        (primary, generation): (&str, u32),
        volume_op: VolumeOp,
        mut stream: Stream,
    ) -> io::Result<()> {
        match volume_op {
            VolumeOp::Import => return self.import(volume, stream).await,
            VolumeOp::Files => return self.serve_files(volume, stream).await,
            VolumeOp::Browse => return self.serve_browse(stream).await,
            VolumeOp::Capture => return self.serve_capture(volume, stream).await,
            VolumeOp::Trash => return self.serve_trash(stream).await,
            VolumeOp::Directory => return self.serve_directory(stream).await,
            VolumeOp::Receive | VolumeOp::Send | VolumeOp::Discard | VolumeOp::Checkpoint(_) | VolumeOp::Link => {}
            VolumeOp::CheckpointFile(_) | VolumeOp::Seed => {}
        }
        let (lock, volume_dir) = (self.locks.lock(volume).await, self.volume_dir(volume)?);
        let checked = {
            let view = self.handle.snapshot();
            let binding = VolumeBinding::of(&view, volume).ok_or("it does not know the volume");
            let binding = match volume_op {
                VolumeOp::Send => binding.and_then(|binding| {
                    (binding.primary == self.config.node).then_some(binding).ok_or("it is not the volume's primary")
                }),
                _ => actions::accepts(&view, volume, &volume_dir.local_state()?, primary, generation).and(binding),
            };
            binding.map(|binding| (binding, Volume::named(&view, volume).map(|volume| volume.entry.uid)))
        };
        match (checked, volume_op) {
            (checked, VolumeOp::Link) => self.serve_link(checked.map(|(binding, _)| binding), stream).await,
            (checked, VolumeOp::Seed) => self.serve_seed(checked.map(|(binding, _)| binding), lock, stream).await,
            (checked, VolumeOp::CheckpointFile(serial)) => {
                self.serve_checkpoint_file(checked.map(|(binding, _)| binding), serial, lock, stream).await
            }
            (Err(why), _) => refuse(stream, &format!("node {} refuses: {why}", self.config.node)).await,
            (Ok((binding, _)), VolumeOp::Send) => {
                let data = volume_dir.files(binding.generation);
                let changed = self.wait_while(&binding, |now| is_unchanged(&binding, now));
                self.send(&binding, data, None, stream, changed).await.map(drop)
            }
            (Ok((binding, _)), VolumeOp::Checkpoint(serial)) => self.receive_checkpoint(&binding, serial, stream).await,
            (Ok((binding, volume_uid)), VolumeOp::Receive) => {
                let checkpoints = CheckpointDir(volume_dir.clone());
                let prepared = async {
                    self.discard_file(&binding).await?;
                    self.prepare_replica(&binding, volume_dir, volume_uid).await
                };
                let replica = match prepared.await {
                    Ok(replica) => replica,
                    Err(why) => {
                        return refuse(stream, &format!("node {} failed to create a replica: {why}", self.config.node))
                            .await;
                    }
                };
                let (local_end, thread_end) = UnixStream::pair()?;
                let may_use_slot = Feature::Grants.is_enabled(self.handle.trust_state().level);
                let work = move || {
                    set_niceness(SYNC_NICENESS);
                    if may_use_slot {
                        // Without it, syncs only write more.
                        replica.create_slot().ok();
                    }
                    replica.receive(&thread_end, &|bytes| {
                        // A current replica matters more than a second copy of a checkpoint.
                        if !make_room(&replica, bytes) && checkpoints.delete_replicas().is_ok() {
                            make_room(&replica, bytes);
                        }
                    })
                };
                let changed = self.wait_while(&binding, |now| is_unchanged(&binding, now));
                self.relay(changed, local_end, stream, run_detached(work)).await
            }
            (Ok(_), VolumeOp::Import | VolumeOp::Files | VolumeOp::Browse) => Err(ErrorKind::Unsupported.into()),
            (Ok(_), VolumeOp::Capture | VolumeOp::Trash | VolumeOp::Directory) => Err(ErrorKind::Unsupported.into()),
            (Ok((binding, _)), VolumeOp::Discard) => {
                self.discard_file(&binding).await?;
                self.end_probation(&binding.volume).await?;
                // The volume lives on, and no pod has stayed ready on the data that a spare is a copy of.
                let checkpoints = CheckpointDir(volume_dir.clone());
                run_detached(move || checkpoints.set_spares_aside().and_then(|()| volume_dir.discard_replica()))
                    .await?;
                stream.write_u8(1).await?;
                stream.shutdown().await
            }
        }
    }

    /// Gives up a synchronous replica, unless the binding still relies on it.
    async fn discard_file(&self, binding: &VolumeBinding) -> io::Result<()> {
        if binding.sync.in_sync.as_ref() == Some(&self.config.node) {
            return Err(Error::other("its replica is still recorded as in sync"));
        }
        self.end_link(binding, None).await?;
        let replica = self.volume_dir(&binding.volume)?.replica();
        run_detached(move || replica.remove_file()).await
    }

    /// Creates a replica's directories. If the replica is incomplete, as on a new disk, corrects the claim's condition.
    /// Otherwise other replicas could be deleted on the strength of this one.
    pub(super) async fn prepare_replica(
        &self,
        binding: &VolumeBinding,
        volume_dir: VolumeDir,
        volume_uid: Option<Uid>,
    ) -> io::Result<Replica> {
        let cluster = self.cluster;
        let (set_aside, replica, state) = run_detached(move || {
            let is_foreign = volume_dir.belongs_to(cluster) == Some(false) && volume_dir.replica().state().is_some();
            let (set_aside, replica) = (
                is_foreign.then(|| volume_dir.set_replica_aside()).transpose()?,
                volume_dir.prepare_replica(volume_uid)?,
            );
            volume_dir.assign_to(cluster);
            Ok((set_aside, replica.clone(), replica.state()))
        })
        .await?;
        if let Some((set_aside, claim)) =
            set_aside.zip(binding.claim.and_then(|uid| Claim::by_uid(&self.handle.snapshot(), uid)))
        {
            let (me, set_aside) = (&self.config.node, set_aside.display());
            let message = format!(
                "Node {me} had a replica from before the restore: it is kept there in {set_aside} until you delete it"
            );
            self.emit_event(&claim.entry, Warning, "NewerDataKept", message);
        }
        if state.is_none() {
            // Wake the manager to start a worker: without volumes it rarely polls.
            self.changes.send_replace(());
            let me = &self.config.node;
            let is_reported = |claim: &Claim| {
                storage::replicas::known(claim).iter().any(|replica| replica.node == *me && replica.as_of.is_some())
            };
            self.write(|view| {
                storage::replicas::syncing(
                    &Claim::by_uid(view, binding.claim?).filter(is_reported)?,
                    me,
                    (self.clock)(),
                )
            })
            .await?;
        }
        Ok(replica)
    }

    /// Sends one sync of a directory of the volume, and aborts it at `end`.
    pub(super) async fn send(
        &self,
        binding: &VolumeBinding,
        dir: PathBuf,
        index: Option<Arc<Index>>,
        stream: Stream,
        end: impl Future<Output = ()>,
    ) -> io::Result<SyncReport> {
        let (local_end, thread_end) = UnixStream::pair()?;
        let volume_dir = self.volume_dir(&binding.volume)?;
        // The socket's directory is in memory. No pod writes during a move, so only the index goes there.
        let in_memory =
            self.config.socket.parent().filter(|_| index.is_none() && binding.to.is_some() && volume_dir.is_full());
        // The files of a checkpoint that is a volume file have no directory around them.
        let in_volume_dir = Some(&*volume_dir.0).filter(|own| !dir.starts_with(own));
        let spool = in_memory.or(in_volume_dir).map(PathBuf::from);
        let work = self.sync_task(dir, spool, index, move |job| job.send(&thread_end));
        self.relay(end, local_end, stream, run_detached(work)).await
    }

    /// Returns a closure that runs one sync of a directory on a thread. Temporary files go into `spool`, or else beside
    /// the directory.
    fn sync_task<F: FnOnce(&SyncJob<'_>) -> io::Result<SyncReport>>(
        &self,
        dir: PathBuf,
        spool: Option<PathBuf>,
        index: Option<Arc<Index>>,
        run: F,
    ) -> impl FnOnce() -> io::Result<SyncReport> + use<F> {
        let freeze = self.freezer(dir.clone(), SYNC_NICENESS);
        move || {
            set_niceness(SYNC_NICENESS);
            // A synchronous volume's own file system is the app's.
            let beside = dir.ancestors().skip(1).find(|it| !is_mount_point(it));
            let spool = spool.as_deref().or(beside).unwrap_or(&dir);
            let index = index.map_or_else(|| Index::temporary(spool).map(Arc::new), Ok)?;
            run(&SyncJob { dir: &dir, spool, index: &index, freeze: &freeze })
        }
    }

    /// Returns a closure with which a thread of the given niceness freezes the pods that use a directory.
    pub(super) fn freezer(&self, dir: PathBuf, niceness: i32) -> impl Fn() -> io::Result<Thaw> + use<> {
        let (writers, executor) = (Arc::clone(&self.writers), tokio::runtime::Handle::current());
        move || freeze(&*writers, &executor, Users::Of(dir.clone()), niceness)
    }

    /// Relays between a thread's socket and a stream until `end`. Returns only after the thread has finished, because
    /// it works under the caller's lock.
    pub(super) async fn relay<T>(
        &self,
        end: impl Future<Output = ()>,
        near: UnixStream,
        far: Stream,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        self.relay_within(self.config.bandwidth, end, near, far, work).await
    }

    /// Like [`Self::relay`], with a `bandwidth` of its own. 0 is no limit.
    pub(super) async fn relay_within<T>(
        &self,
        bandwidth: u64,
        end: impl Future<Output = ()>,
        near: UnixStream,
        far: Stream,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        near.set_nonblocking(true)?;
        let near = tokio::net::UnixStream::from_std(near)?;
        let forward = async move {
            let ((from_near, mut to_near), (from_far, to_far)) = (near.into_split(), tokio::io::split(far));
            let inward = async {
                tokio::io::copy_buf(&mut BufReader::with_capacity(CHUNK_BYTES, from_far), &mut to_near).await.ok();
                drop(to_near);
                std::future::pending::<()>().await;
            };
            tokio::select! {
                _ = self.copy_throttled(bandwidth, from_near, to_far) => {}
                () = inward => {}
                () = end => {}
            }
        };
        tokio::join!(work, forward).0.map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => {
                Error::other("the sync was interrupted")
            }
            _ => error,
        })
    }

    async fn copy_throttled(
        &self,
        bandwidth: u64,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let length = from.read(&mut chunk).await.unwrap_or_default();
            if length == 0 {
                return to.shutdown().await;
            }
            write_with_timeout(&chunk[..length], &mut to, WRITE_TIMEOUT).await?;
            if let Some(nanos) = (length as u64 * 1_000_000_000).checked_div(bandwidth) {
                let mut until = self.throttled_until.lock().await;
                *until = (*until).max(Instant::now()) + Duration::from_nanos(nanos);
                if *until > Instant::now() + BANDWIDTH_BURST {
                    sleep_until(*until - BANDWIDTH_BURST / 2).await;
                }
            }
        }
    }

    /// Waits until the volume's binding no longer satisfies the predicate.
    pub(super) async fn wait_while(&self, binding: &VolumeBinding, predicate: impl Fn(&VolumeBinding) -> bool) {
        let mut changes = self.changes.subscribe();
        while self.binding_satisfies(binding, &predicate) && changes.changed().await.is_ok() {}
    }

    pub(super) fn binding_satisfies(
        &self,
        binding: &VolumeBinding,
        predicate: &impl Fn(&VolumeBinding) -> bool,
    ) -> bool {
        VolumeBinding::of(&self.handle.snapshot(), &binding.volume).is_some_and(|now| predicate(&now))
    }
}

/// Freezes pods, from a thread of the given niceness.
pub(super) fn freeze(
    writers: &dyn Writers,
    executor: &tokio::runtime::Handle,
    users: Users,
    niceness: i32,
) -> io::Result<Thaw> {
    // Raise the priority, since a frozen pod now waits for this thread.
    set_niceness(0);
    let frozen = executor.block_on(async { writers.freeze(users).await });
    let frozen = frozen.map_err(|why| Error::other(format!("{FREEZE_FAILED}: {why}")))?;
    let executor = executor.clone();
    Ok(Box::new(move || {
        executor
            .block_on(frozen)
            .inspect(|_| set_niceness(niceness))
            .map_err(|why| Error::new(FAILED_AFTER_FREEZE, format!("{FREEZE_FAILED}: {why}")))
    }))
}

async fn write_with_timeout(chunk: &[u8], to: &mut (impl AsyncWrite + Unpin), limit: Duration) -> io::Result<()> {
    timeout(limit, to.write_all(chunk)).await??;
    timeout(limit, to.flush()).await?
}

/// Returns whether a volume still has the same generation and claim, no failover is pending, and no workload has
/// stopped since to wait for a checkpoint.
pub(super) fn is_unchanged(was: &VolumeBinding, now: &VolumeBinding) -> bool {
    (now.generation, now.claim) == (was.generation, was.claim) && !now.forced && (!is_urgent(now) || is_urgent(was))
}

/// Sends the peer the reason for refusing a sync, and returns it as an error.
async fn refuse(stream: Stream, why: &str) -> io::Result<()> {
    answer(stream, &replication::refusal(why)).await?;
    Err(Error::other(why.to_owned()))
}

/// Sends the last bytes of a stream, and waits for the peer to close it. Closing first could lose them in transit.
pub(super) async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) -> io::Result<()> {
    write_with_timeout(bytes, &mut stream, WRITE_TIMEOUT).await?;
    stream.shutdown().await?;
    timeout(POLL_INTERVAL, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await.ok();
    Ok(())
}

/// Sets the niceness of the current thread. On Linux it is per thread.
pub(super) fn set_niceness(niceness: i32) {
    rustix::process::setpriority_process(None, niceness).ok();
}

/// Purges the trash for a replica at `VOLUMES/VOLUME/NAME`. Returns whether there is room.
pub(super) fn make_room(replica: &Replica, bytes: u64) -> bool {
    replica.0.ancestors().nth(2).is_none_or(|volumes| crate::trash::make_room(volumes, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stalled_peer_times_out() {
        let ((mut near, _far), limit) = (tokio::io::duplex(8), Duration::from_millis(50));
        write_with_timeout(&[0; 8], &mut near, limit).await.unwrap();
        assert_eq!(write_with_timeout(&[0], &mut near, limit).await.unwrap_err().kind(), ErrorKind::TimedOut);
    }
}
