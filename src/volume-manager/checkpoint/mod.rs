//! Executes the actions of [`skein_update_policy::checkpoint::primary`] for one volume, under that volume's lock.

mod copies;
mod dir;
mod file;
mod file_replica;
mod spare;

#[cfg(test)]
mod tests;

use std::io::{self, Error, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use skein_base::features::Feature;
use skein_object::NoteType::{self, Normal, Warning};
use skein_state::storage::{Claim, VolumeBinding};
use skein_update_policy::checkpoint::primary::{self, Answer, CheckpointAction, CheckpointKey, Host, Stage};
use skein_update_policy::checkpoint::{is_urgent, replicas};

use super::manager::VolumeManager;
use super::replication::Mirror;
use super::run_detached;
use super::volume_dir::VolumeDir;

use file::FileDraft;

pub use copies::CheckpointSender;
pub use dir::{CheckpointDir, SPARE};

/// Poll interval while pods stop, which is no storage event. It adds to the workload's downtime.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time after which a pod that still uses the volume is reported, and syncs resume.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum interval between Events about an action that cannot proceed.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Time for which a failing adoption holds up a move.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Time in which a replica's node hears of a request that its primary has begun to serve.
const REQUEST_LAG: Duration = Duration::from_secs(2);

/// A checkpoint that is being made.
enum Draft {
    Directory(Box<Mirror>),
    File(Box<FileDraft>),
}

/// The part of the copy to make.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Most of it, while the volume is in use.
    Live,
    /// The rest, while it is not.
    Final,
}

/// The result of [`Checkpointer::step`].
pub enum Progress {
    /// There is nothing to do.
    Idle,
    /// Call again after this time, and leave the volume alone until then.
    Again(Duration),
    /// The volume's data has been replaced. Call again.
    Restored,
    /// The action cannot proceed for now. Maintain the volume meanwhile.
    Blocked,
}

/// The checkpoint state of one volume on this node.
pub struct Checkpointer {
    manager: Arc<VolumeManager>,
    volume: String,
    dir: CheckpointDir,
    /// The prepared copy. A draft without it, as after a restart, is started over.
    draft: Option<(CheckpointKey, Draft)>,
    /// The node that has got the checkpoint that was just taken, until that is answered.
    holder: Option<(CheckpointKey, String)>,
    /// Whether the disk is known to hold no checkpoint.
    is_clean: bool,
    /// The start of the wait for pods to stop.
    waiting_since: Option<Instant>,
    warned_at: Option<Instant>,
    /// The time since which every step has been [`Progress::Blocked`].
    blocked_since: Option<Instant>,
}

impl Checkpointer {
    pub fn new(manager: Arc<VolumeManager>, volume: String, volume_dir: VolumeDir) -> Self {
        let dir = CheckpointDir(volume_dir);
        Self {
            manager,
            volume,
            dir,
            draft: None,
            holder: None,
            is_clean: false,
            waiting_since: None,
            warned_at: None,
            blocked_since: None,
        }
    }

    /// Executes the next action, if any. `served` is the binding if this node is the primary and has the data.
    pub async fn step(&mut self, served: Option<&VolumeBinding>) -> Progress {
        let blocked_since = self.blocked_since.take().unwrap_or_else(Instant::now);
        // A replica's node receives checkpoints between two steps.
        if self.is_clean && served.is_some_and(|binding| !primary::has_checkpoints(binding)) {
            return Progress::Idle;
        }
        let Some(binding) = served.cloned().or_else(|| self.binding()) else { return Progress::Idle };
        let progress = match self.try_step(&binding, served.is_some()).await {
            Ok(progress) => progress,
            // The volume's own health check reports a failed disk.
            Err(_) if !primary::has_checkpoints(&binding) => Progress::Idle,
            Err(error) => self.blocked(&error.to_string()),
        };
        self.blocked_since = matches!(progress, Progress::Blocked).then_some(blocked_since);
        progress
    }

    /// Returns whether a move must wait for the blocked action, because it would leave the checkpoint behind.
    pub fn holds_up_move(&self, binding: &VolumeBinding) -> bool {
        if primary::awaits_adoption(binding) {
            return self.blocked_since.is_none_or(|since| since.elapsed() < ADOPTION_TIMEOUT);
        }
        is_urgent(binding)
    }

    async fn try_step(&mut self, binding: &VolumeBinding, is_primary: bool) -> io::Result<Progress> {
        let is_over = !is_urgent(binding);
        let list = move |dir: &CheckpointDir| {
            let local = dir.list()?;
            if is_over && dir.is_busy() && local.values().all(|stage| *stage != Stage::Restoring) {
                dir.set_busy(false)?;
            }
            if is_over {
                spare::delete_unfinished(dir).ok();
            }
            Ok((dir.linkable(&local), local))
        };
        let (linkable, local) = self.with_dir(list).await?;
        self.draft.take_if(|(key, _)| local.get(key) != Some(&Stage::Draft));
        let can_send = self.manager.can_send_checkpoints();
        let host = Host { name: &self.manager.config.node, is_primary, can_send, linkable: &linkable };
        let next = primary::next(&self.manager.handle.snapshot(), binding, host, &local, (self.manager.clock)());
        self.is_clean = is_over && local.is_empty() && next.is_none();
        let waiting_since = self.waiting_since.take().unwrap_or_else(Instant::now);
        let Some((key, action)) = next else { return Ok(Progress::Idle) };
        match action {
            CheckpointAction::Take | CheckpointAction::Restore if !self.block_mounts(binding).await? => {
                self.waiting_since = Some(waiting_since);
                if waiting_since.elapsed() < STOP_TIMEOUT {
                    return Ok(Progress::Again(STOP_POLL_INTERVAL));
                }
                return self.report_user(binding, key, action == CheckpointAction::Take).await;
            }
            CheckpointAction::Prepare => match self.copy(binding, key, Pass::Live).await {
                Ok(()) => self.answer(key, &Answer::Prepared).await?,
                Err(error) => self.fail(key, &error).await?,
            },
            CheckpointAction::Take => {
                if let Err(error) = self.take(binding, key).await {
                    self.fail(key, &error).await?;
                }
            }
            CheckpointAction::Restore => {
                self.restore(binding, key).await?;
                // The worker would mount a file first, and its replica's node links only once it has this answer.
                return self.report_restored(binding, key).await;
            }
            CheckpointAction::FinishRestore => {
                self.manager.give_up_file(binding).await?;
                self.with_dir(move |dir| dir.finish_restore(key)).await?;
            }
            CheckpointAction::ReportRestored => return self.report_restored(binding, key).await,
            CheckpointAction::Report(Answer::Taken) if linkable.contains(&key) => {
                let holder = self.holder.clone().filter(|(of, _)| *of == key).map(|(_, node)| node);
                self.answer(key, &Answer::TakenAsFile(holder)).await?;
            }
            CheckpointAction::Report(Answer::Adopted)
                if !linkable.contains(&key) && replicas::is_file(binding, key) =>
            {
                self.answer(key, &Answer::AdoptedAsDirectory).await?;
            }
            CheckpointAction::Report(answer) => self.answer(key, &answer).await?,
            CheckpointAction::Adopt => {
                let generation = binding.generation;
                self.with_dir(move |dir| dir.adopt(key, local[&key], generation)).await?;
            }
            CheckpointAction::Demote => {
                self.with_dir(move |dir| dir.advance(key, Stage::Taken, Stage::Replica)).await?;
            }
            CheckpointAction::SetAside => self.set_aside(key, local[&key]).await?,
            CheckpointAction::Delete => self.with_dir(move |dir| dir.delete(key, local[&key])).await?,
        }
        Ok(Progress::Again(Duration::ZERO))
    }

    /// Blocks new mounts if the volume is unused, and returns whether it is.
    async fn block_mounts(&self, binding: &VolumeBinding) -> io::Result<bool> {
        let has_user = || primary::user(&self.manager.handle.snapshot(), binding).is_some();
        if !has_user() {
            // Check after blocking: a pod that has mounted the volume by now may not have a container yet.
            self.with_dir(|dir| dir.set_busy(true)).await?;
            if !self.has_container(binding).await? && !has_user() {
                return Ok(true);
            }
        }
        self.with_dir(|dir| dir.set_busy(false)).await.map(|()| false)
    }

    async fn has_container(&self, binding: &VolumeBinding) -> io::Result<bool> {
        self.manager.writers.is_in_use(self.dir.0.files(binding.generation)).await.map_err(Error::other)
    }

    /// Names the pod that keeps using the volume. If it is not stopping, the request fails if it `may_fail`.
    async fn report_user(
        &mut self,
        binding: &VolumeBinding,
        key: CheckpointKey,
        may_fail: bool,
    ) -> io::Result<Progress> {
        let user = primary::user(&self.manager.handle.snapshot(), binding);
        let Some(pod) = user else { return Ok(self.blocked("a container still uses the volume")) };
        let why = format!("pod {} still uses the volume", pod.key.name);
        if pod.terminating || !may_fail {
            return Ok(self.blocked(&why));
        }
        self.fail(key, &Error::other(why)).await.map(|()| Progress::Again(Duration::ZERO))
    }

    async fn take(&mut self, binding: &VolumeBinding, key: CheckpointKey) -> io::Result<()> {
        let started = Instant::now();
        self.copy(binding, key, Pass::Final).await?;
        if self.has_container(binding).await? {
            return Err(Error::other("a container started during the copy"));
        }
        self.with_dir(move |dir| dir.advance(key, Stage::Draft, Stage::Taken)).await?;
        if let Some((_, Draft::File(draft))) = self.draft.take() {
            self.holder = draft.confirm().await.map(|node| (key, node));
        }
        let (millis, path) = (started.elapsed().as_millis(), self.dir.path(key, Stage::Taken));
        let message = format!("Took a checkpoint in {millis} ms: {} on node {}", path.display(), binding.primary);
        self.emit_event(Normal, "CheckpointTaken", message);
        Ok(())
    }

    async fn restore(&self, binding: &VolumeBinding, key: CheckpointKey) -> io::Result<()> {
        let spared = spare::make(&self.dir, key).await;
        // A full disk may have had no room for the marker that blocks mounts.
        if self.has_container(binding).await? {
            return Err(Error::other("a container started before the restore"));
        }
        self.manager.give_up_file(binding).await?;
        let quota_bytes = self.quota_bytes().unwrap_or_default();
        let was_copied = replicas::was_copied(binding, key);
        let restore = move |dir: &CheckpointDir| {
            if !was_copied {
                // This only spares the replica some work, which must not hold up a rollback.
                dir.unpair(key).ok();
            }
            dir.restore(key, quota_bytes)
        };
        self.with_dir(restore).await?;
        if let Err(why) = spared {
            let message = format!("The restored checkpoint is the volume, and no untouched copy of it is kept: {why}");
            self.emit_event(Normal, "CheckpointUsedUp", message);
        }
        Ok(())
    }

    async fn report_restored(&self, binding: &VolumeBinding, key: CheckpointKey) -> io::Result<Progress> {
        let kept = format!("{} on node {}", self.dir.kept(key).display(), binding.primary);
        self.answer(key, &Answer::Restored(kept)).await?;
        if self.binding().is_some_and(|now| !is_urgent(&now)) {
            // The next step would do this only after the mount, for which a pod waits longer than for this marker.
            self.with_dir(|dir| dir.set_busy(false)).await?;
        }
        Ok(Progress::Restored)
    }

    /// Updates the draft. Fails with [`ErrorKind::Interrupted`] once the copy is no longer wanted.
    async fn copy(&mut self, binding: &VolumeBinding, key: CheckpointKey, pass: Pass) -> io::Result<()> {
        let draft = self.draft.take().filter(|(of, _)| *of == key).map(|(_, draft)| draft);
        let cancelled = Arc::new(AtomicBool::new(false));
        // The thread works under the volume's lock, so it is awaited even after it is cancelled.
        let cancel = async {
            let is_wanted = |now: &VolumeBinding| now.claim == binding.claim && primary::is_wanted(now, key);
            tokio::select! {
                () = self.manager.wait_while(binding, is_wanted) => {}
                // The app is down until the worker has mounted the volume again.
                () = self.manager.supervisors.exited(&self.volume) => {}
            }
            cancelled.store(true, Ordering::Relaxed);
            std::future::pending().await
        };
        let work = self.update(binding, key, draft, pass, &cancelled);
        let draft = tokio::select! { done = work => done, never = cancel => never }?;
        self.draft = Some((key, draft));
        Ok(())
    }

    async fn update(
        &self,
        binding: &VolumeBinding,
        key: CheckpointKey,
        draft: Option<Draft>,
        pass: Pass,
        cancelled: &Arc<AtomicBool>,
    ) -> io::Result<Draft> {
        let (mirror, file) = match draft {
            Some(Draft::Directory(mirror)) => (Some(mirror), None),
            Some(Draft::File(file)) => (None, Some(file)),
            None => (None, self.begin_file(binding, key).await),
        };
        if let Some(mut file) = file {
            match pass {
                Pass::Live => file.catch_up(cancelled).await?,
                Pass::Final => file.finish(cancelled).await?,
            }
            return Ok(Draft::File(file));
        }
        let cancelled = Arc::clone(cancelled);
        self.with_dir(move |dir| {
            let mirror = mirror.map_or_else(|| dir.begin(key, &cancelled).map(Box::new), Ok)?;
            match pass {
                Pass::Live => mirror.catch_up(&cancelled)?,
                Pass::Final => mirror.finish(&cancelled)?,
            }
            Ok(Draft::Directory(mirror))
        })
        .await
    }

    /// Starts the checkpoint of a synchronous volume as a file. If it cannot, says that it becomes a directory.
    async fn begin_file(&self, binding: &VolumeBinding, key: CheckpointKey) -> Option<Box<FileDraft>> {
        if !self.dir.0.data(binding.generation).is_file() {
            return None;
        }
        let begun = match Feature::BlockCopies.is_enabled(self.manager.handle.trust_state().level) {
            true => FileDraft::begin(&self.manager, binding, &self.dir, key).await,
            false => Err(Error::other("that needs a newer Skein on every node")),
        };
        let report = |error: &Error| {
            let message = format!(
                "Failed to copy the volume's file: {error}. Its files are copied instead, so a rollback would keep the app \
                 stopped while it copies them back"
            );
            self.emit_event(Normal, "CheckpointAsDirectory", message);
        };
        begun.inspect_err(report).ok().map(Box::new)
    }

    async fn fail(&self, key: CheckpointKey, error: &Error) -> io::Result<()> {
        if error.kind() == ErrorKind::Interrupted {
            return Ok(());
        }
        let (volume, node) = (&self.volume, &self.manager.config.node);
        let mut why = format!("failed to take a checkpoint of volume {volume} on node {node}: {error}");
        if error.kind() == ErrorKind::StorageFull {
            let local = self.with_dir(CheckpointDir::list).await?;
            if let Some((last, stage)) = local.into_iter().find(|(_, stage)| *stage == Stage::Taken) {
                why = format!("{why}; you may delete the last update's, {}", self.dir.path(last, stage).display());
            }
        }
        self.answer(key, &Answer::Failed(why)).await
    }

    async fn answer(&self, key: CheckpointKey, answer: &Answer) -> io::Result<()> {
        use Answer::{Adopted, AdoptedAsDirectory, Restored, Taken, TakenAsFile};
        if matches!(answer, Taken | TakenAsFile(_) | Adopted | AdoptedAsDirectory | Restored(_)) {
            self.with_dir(CheckpointDir::flush).await?;
        }
        let (volume, now) = (&self.volume, (self.manager.clock)());
        self.manager.write(|view| primary::answer(&VolumeBinding::of(view, volume)?, key, answer, now)).await?;
        match answer {
            Answer::Failed(why) => self.emit_event(Warning, "CheckpointFailed", why.clone()),
            Answer::Restored(kept) => {
                let message = format!(
                    "Restored the data from before the update. The newer data is kept in {kept} until you delete it"
                );
                self.emit_event(Warning, "CheckpointRestored", message);
            }
            Answer::Missing => {
                let message = format!("The checkpoint {} is gone", self.dir.path(key, Stage::Taken).display());
                self.emit_event(Warning, "CheckpointLost", message);
            }
            Answer::Prepared | Answer::Taken | Answer::TakenAsFile(_) => {}
            Answer::Copied(_) | Answer::Adopted | Answer::AdoptedAsDirectory | Answer::Expired => {}
        }
        Ok(())
    }

    async fn set_aside(&self, key: CheckpointKey, stage: Stage) -> io::Result<()> {
        let kept = self.with_dir(move |dir| dir.set_aside(key, stage)).await?;
        // Wake the report of kept data, which rarely polls while there is none.
        self.manager.changes.send_replace(());
        let (me, kept) = (&self.manager.config.node, kept.display());
        let (reason, cause) = match stage {
            Stage::Spare(_) => ("CheckpointKept", "No pod has stayed ready on the restored data"),
            _ => ("CheckpointLost", "The volume has moved without its checkpoint"),
        };
        let message =
            format!("{cause}: the data from before the update is kept in {kept} on node {me} until you delete it");
        self.emit_event(Warning, reason, message);
        Ok(())
    }

    fn blocked(&mut self, why: &str) -> Progress {
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            self.emit_event(Warning, "CheckpointWaiting", format!("On node {}: {why}", self.manager.config.node));
        }
        Progress::Blocked
    }

    fn quota_bytes(&self) -> Option<u64> {
        let view = self.manager.handle.snapshot();
        Some(self.claim().filter(|claim| claim.is_size_enforced(&view))?.volume(&view)?.size().unsigned_abs())
    }

    async fn with_dir<T: Send + 'static>(
        &self,
        work: impl FnOnce(&CheckpointDir) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let dir = self.dir.clone();
        // Boxed, so that the code which spawns a thread exists once for each result type.
        let work: Box<dyn FnOnce() -> io::Result<T> + Send> = Box::new(move || work(&dir));
        run_detached(work).await
    }

    fn binding(&self) -> Option<VolumeBinding> {
        VolumeBinding::of(&self.manager.handle.snapshot(), &self.volume)
    }

    fn claim(&self) -> Option<Claim> {
        Claim::by_uid(&self.manager.handle.snapshot(), self.binding()?.claim?)
    }

    fn emit_event(&self, kind: NoteType, reason: &'static str, message: String) {
        if let Some(claim) = self.claim() {
            self.manager.emit_event(&claim.entry, kind, reason, message);
        }
    }
}
