//! Keeps a synchronous volume mounted on its primary, and takes it down.

use std::fs;
use std::io::{self, Error, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use skein_app::tie_breaker;
use skein_object::NoteType::{self, Warning};
use skein_state::storage::damage::Cause;
use skein_state::storage::replicas::{self, Synchrony};
use skein_state::storage::{Claim, Volume, VolumeBinding, growth, limits, synchronous};
use skein_state::store::Snapshot;
use skein_volume_blockdev::control::Command;
use skein_volume_blockdev::{VolumeFile, check, ext4};

use crate::manager::VolumeManager;
use crate::run_detached;
use crate::volume_dir::{self, VolumeDir};

use super::damage::Damage;
use super::room::limit_room;
use super::supervised::Supervised;
use super::{convert, helper};

const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Time for which a mount waits for a replica that is catching up, so that an app's first writes are safe too.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for the last writes of a volume that is taken down in order.
const SYNC_TIMEOUT: Duration = Duration::from_secs(120);
/// A volume counts as damaged after this number of failures, each within [`FAILURE_MEMORY`] of the last.
const MAX_FAILURES: u32 = 5;
const FAILURE_MEMORY: Duration = Duration::from_secs(40);
/// The voters that keep a quorum when one is lost.
const MIN_VOTERS: usize = 3;

/// The state of one volume's file on this node. Its methods run under the volume's lock.
pub struct Served {
    pub(super) manager: Arc<VolumeManager>,
    pub(super) dir: VolumeDir,
    /// The recent failures: their number, and the time and cause of the last.
    failures: Option<(u32, Instant, String)>,
    /// The error of the file system that keeps it from being mounted, and the earliest time of an automatic repair.
    pub(super) damage: Option<Damage>,
    pub(super) repair_at: Instant,
    /// The length to which growth was last tried.
    grown: u64,
    /// The result of that, unless it has yet to be tried.
    growth: Option<Result<(), String>>,
    /// The earliest time of the next conversion, and the last reason why none could be made.
    pub(super) convert_at: Instant,
    pub(super) obstacle: Option<String>,
}

/// Returns whether a file system is mounted on a directory.
pub fn is_mounted(path: &Path) -> bool {
    let device = |path: &Path| fs::symlink_metadata(path).map(|found| found.dev());
    match (device(path), device(path.parent().unwrap_or(path))) {
        (Ok(own), Ok(above)) => own != above,
        (Err(error), _) => error.kind() != ErrorKind::NotFound,
        _ => false,
    }
}

impl Served {
    pub fn new(manager: Arc<VolumeManager>, dir: VolumeDir) -> Self {
        Self {
            manager,
            dir,
            failures: None,
            damage: None,
            repair_at: Instant::now(),
            grown: 0,
            growth: None,
            convert_at: Instant::now(),
            obstacle: None,
        }
    }

    /// Gives the volume the form that its claim asks for, and mounts a file. Returns whether pods can use it.
    pub async fn maintain(&mut self, binding: &VolumeBinding) -> bool {
        let is_ready = self.mount_counting_failures(binding).await;
        if is_ready && self.convert(binding).await {
            return self.mount_counting_failures(binding).await;
        }
        is_ready
    }

    /// Returns the reason why the volume cannot be used, if that has lasted.
    pub fn fault(&self, volume: &str) -> Option<(Cause, String)> {
        if let Some(damage) = &self.damage {
            return Some((Cause::FileSystem, damage.message()));
        }
        let is_stalled = self.manager.supervisors.get(volume).is_some_and(|it| it.seen.borrow().is_stalled);
        let lasting =
            self.failures.as_ref().filter(|(count, at, _)| *count >= MAX_FAILURES && at.elapsed() < FAILURE_MEMORY);
        let stalled = is_stalled.then(|| "the volume's helper does not answer; its disk may be full or hung".into());
        stalled.or(lasting.map(|(.., why)| why.clone())).map(|why| (Cause::Volume, why))
    }

    /// Returns whether the volume is not mounted because its file system has an error.
    pub fn is_damaged(&self) -> bool {
        self.damage.is_some()
    }

    /// Returns whether the volume has the size that it should have, once that is known.
    pub fn growth(&self) -> Option<Result<(), &str>> {
        Some(self.growth.as_ref()?.as_ref().copied().map_err(String::as_str))
    }

    async fn mount_counting_failures(&mut self, binding: &VolumeBinding) -> bool {
        match self.mount(binding).await {
            Ok(is_ready) => is_ready,
            Err(error) => {
                self.count_failure(binding, &error.to_string());
                if self.failures.as_ref().is_some_and(|(count, ..)| count + 1 >= MAX_FAILURES)
                    && self.undo_conversion(binding).await.is_ok()
                    && self.dir.data(binding.generation).is_dir()
                {
                    self.failures = None;
                }
                false
            }
        }
    }

    fn count_failure(&mut self, binding: &VolumeBinding, why: &str) {
        let before = self.failures.as_ref().filter(|(_, at, _)| at.elapsed() < FAILURE_MEMORY).map_or(0, |it| it.0);
        self.failures = Some((before + 1, Instant::now(), why.to_owned()));
        if before < MAX_FAILURES {
            self.emit(binding, Warning, "VolumeFailed", format!("On node {}: {why}", binding.primary));
        }
    }

    async fn mount(&mut self, binding: &VolumeBinding) -> io::Result<bool> {
        let (file, mount_point) = (self.dir.data(binding.generation), self.dir.mount_point(binding.generation));
        let paths = (self.dir.clone(), file.clone(), mount_point.clone());
        let found = tokio::task::spawn_blocking(move || {
            let is_file = paths.1.is_file();
            (
                is_file,
                is_file && VolumeFile::helper(&paths.1).is_some(),
                is_mounted(&paths.2),
                convert::has_remains(&paths.0),
            )
        });
        let (is_file, is_running, is_mounted, has_remains) = found.await?;
        let known = self.manager.supervisors.get(&binding.volume).filter(|_| is_running);
        self.damage.take_if(|_| !is_file);
        if is_file && is_running && is_mounted {
            let supervised = known.map_or_else(|| self.manager.supervise(binding), Ok)?;
            self.grow(binding, &supervised).await;
        } else if is_file {
            let supervised = match known {
                Some(supervised) => supervised,
                None => {
                    self.manager.take_down(&binding.volume, binding.generation, false).await?;
                    // A conversion has just verified the file, and is undone if the mount fails.
                    let is_new = has_remains && VolumeFile::header(&file).is_ok_and(|header| header.pair == 0);
                    if !is_new && !self.is_sound(binding).await? {
                        return Ok(false);
                    }
                    self.damage = None;
                    if is_mounted {
                        self.count_failure(binding, "the volume's helper has died, so its pods restart");
                    }
                    self.start(binding).await?
                }
            };
            let mut seen = supervised.seen.clone();
            timeout(SETTLE_TIMEOUT, seen.wait_for(|seen| seen.is_settled)).await.ok();
            if !seen.borrow().report.status.can_flush() {
                return Ok(false);
            }
            let [device, _] = helper::paths(&self.manager.config, &binding.volume);
            let (dir, generation) = (self.dir.clone(), binding.generation);
            let mounted = run_detached(move || {
                ext4::mount_device(&device, &mount_point)?;
                limit_room(&dir, generation)
                    .inspect_err(|error| tracing::warn!(%error, "failed to limit a thin volume"))
                    .ok();
                Ok(())
            });
            if let Err(error) = mounted.await {
                return self.manager.take_down(&binding.volume, binding.generation, false).await.and(Err(error));
            }
            self.warn_of_few_voters(binding);
        } else {
            // A directory has no file system of its own.
            self.growth = Some(Ok(()));
        }
        if has_remains {
            let dir = self.dir.clone();
            run_detached(move || convert::remove_remains(&dir)).await?;
        }
        Ok(true)
    }

    async fn start(&mut self, binding: &VolumeBinding) -> io::Result<Supervised> {
        let (manager, file) = (&self.manager, self.dir.data(binding.generation));
        let helper = helper::start_primary(&manager.config, &binding.volume, &file, binding.generation)?;
        let deadline = Instant::now() + START_TIMEOUT;
        self.grown = 0;
        self.growth = None;
        loop {
            match manager.supervise(binding) {
                Err(_) if helper.is_finished() => {
                    return Err(Error::other(format!("the volume's helper has failed: {}", helper.await?)));
                }
                Err(_) if Instant::now() < deadline => sleep(START_POLL_INTERVAL).await,
                started => return started,
            }
        }
    }

    /// Grows the file system to its claim's size or, if that is not enforced, to the size of the disk.
    async fn grow(&mut self, binding: &VolumeBinding, supervised: &Supervised) {
        let (header, view) = (supervised.seen.borrow().report.header.clone(), self.manager.handle.snapshot());
        let Some((claim, volume)) = self.claim(binding).zip(Volume::named(&view, &binding.volume)) else { return };
        // Its size is that of the claim which is to get it.
        if limits::Staged::of(&claim).is_some() {
            return;
        }
        let limit = (claim.is_size_enforced(&view) && !header.is_unlimited).then(|| volume.size());
        drop(view);
        let length = super::size::grown_length(header.length, limit, volume_dir::capacity(&self.dir.0));
        if header.length == 0 || std::mem::replace(&mut self.grown, length) == length {
            return;
        }
        let (file, mount_point) = (self.dir.data(binding.generation), self.dir.mount_point(binding.generation));
        let grown = async {
            supervised.ask(Command::Grow(length)).await?;
            run_detached(move || if ext4::length(&file)? < length { ext4::grow(&mount_point, length) } else { Ok(()) })
                .await
        };
        let result = grown.await.map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => format!("{error}. The agent needs CAP_SYS_RESOURCE"),
            _ => error.to_string(),
        });
        if let Err(why) = &result {
            let message = format!("Failed to grow the file system on node {}: {why}", binding.primary);
            self.emit(binding, Warning, growth::FAILED, message);
        }
        self.growth = Some(result);
    }

    fn warn_of_few_voters(&self, binding: &VolumeBinding) {
        let has_tie_breaker = tie_breaker::status(&self.manager.handle.snapshot()).is_some();
        if self.manager.handle.trust_state().members.trusted().count() < MIN_VOTERS && !has_tie_breaker {
            let message = "With fewer than three trusted nodes, losing the leader's machine stops this volume's writes, or its \
                           failover, until you step in. A witness is enough as the third, and so is a tie-breaker";
            self.emit(binding, Warning, "TooFewVoters", message.into());
        }
    }

    /// Takes the volume down for a move to `to`. Returns the binding to hand over if the replica there has all writes.
    pub async fn finish(&self, binding: &VolumeBinding, to: &str) -> io::Result<Option<VolumeBinding>> {
        let manager = &self.manager;
        let current = || {
            let is_same =
                |now: &VolumeBinding| (now.generation, &now.to, now.forced) == (binding.generation, &binding.to, false);
            let now = VolumeBinding::of(&manager.handle.snapshot(), &binding.volume).filter(is_same);
            now.filter(|now| synchronous::is_in_sync(now, to, manager.handle.trust_state().recovery))
        };
        if current().is_none() {
            return Ok(None);
        }
        manager.take_down(&binding.volume, binding.generation, true).await?;
        let file = self.dir.data(binding.generation);
        let is_alone = run_detached(move || VolumeFile::header(&file)).await?.is_alone;
        Ok(current().filter(|_| !is_alone))
    }

    pub(super) fn claim(&self, binding: &VolumeBinding) -> Option<Claim> {
        Claim::by_uid(&self.manager.handle.snapshot(), binding.claim?)
    }

    pub(super) fn emit(&self, binding: &VolumeBinding, kind: NoteType, reason: &'static str, message: String) {
        if let Some(claim) = self.claim(binding) {
            self.manager.emit_event(&claim.entry, kind, reason, message);
        }
    }
}

impl VolumeManager {
    /// Unmounts a volume's file and stops its helper. If that is not `orderly`, its containers are killed, and writes
    /// that were not synced are lost.
    ///
    /// A file system that has an error is taken down too, but the call fails: a conversion may have missed files in it,
    /// and a handover would pass it off as sound. The caller's next attempt follows a trial.
    pub(crate) async fn take_down(&self, volume: &str, generation: u32, orderly: bool) -> io::Result<()> {
        let (dir, [device, socket]) = (self.volume_dir(volume)?, helper::paths(&self.config, volume));
        let (file, mount_point) = (dir.data(generation), dir.mount_point(generation));
        let is_intact =
            !orderly || timeout(SYNC_TIMEOUT, self.unmount_if_intact(volume, mount_point.clone())).await??;
        self.supervisors.end(volume).await;
        let mounted = mount_point.clone();
        let was_mounted = run_detached(move || VolumeFile::stop_helper(&file).map(|()| is_mounted(&mounted))).await?;
        // The mount stays until then, so that a crash here leads back to this point.
        if was_mounted {
            self.writers.stop(mount_point.join("data"), Duration::ZERO).await.map_err(Error::other)?;
        }
        let trial = helper::trial_path(&self.config, volume);
        run_detached(move || {
            [&mount_point, &trial, &device].into_iter().try_for_each(|path| ext4::unmount(path))?;
            [mount_point, trial].into_iter().for_each(|path| drop(fs::remove_dir(path)));
            [device, socket].into_iter().for_each(|path| drop(fs::remove_file(path)));
            Ok(())
        })
        .await?;
        if is_intact { Ok(()) } else { Err(Error::other("the volume's file system has an error")) }
    }

    /// Writes a file system out and unmounts it. Returns false if it has an error, after which it never writes again.
    async fn unmount_if_intact(&self, volume: &str, mount_point: PathBuf) -> io::Result<bool> {
        let mounted = mount_point.clone();
        if !run_detached(move || write_out(&mounted)).await? {
            return Ok(false);
        }
        // The next link compares each marked region while the app waits, and a busy database has marked them all.
        let helper = self.supervisors.get(volume).filter(|it| it.seen.borrow().report.status.can_track());
        if let Some(helper) = helper {
            helper.ask(Command::Clean).await.ok();
        }
        run_detached(move || ext4::unmount(&mount_point)).await.map(|()| true)
    }

    /// Takes down a volume's file that is about to be replaced, and withdraws the record of its replica.
    pub(crate) async fn give_up_file(&self, binding: &VolumeBinding) -> io::Result<()> {
        if !self.volume_dir(&binding.volume)?.data(binding.generation).is_file() {
            return Ok(());
        }
        self.take_down(&binding.volume, binding.generation, true).await?;
        let now = VolumeBinding::of(&self.handle.snapshot(), &binding.volume);
        let change = now
            .filter(|now| now.generation == binding.generation)
            .and_then(|now| synchronous::record(&now, None, None));
        if !self.commit(change.ok_or_else(changing)?).await? {
            return Err(changing());
        }
        let stale = |view: &Snapshot| {
            let claim = Claim::by_uid(view, binding.claim?)?;
            let replica = replicas::known(&claim).into_iter().find(|it| it.is_synchronous && it.is_healthy)?;
            replicas::synchronous(&claim, &replica.node, Synchrony::Stale, (self.clock)())
        };
        self.write(stale).await
    }
}

/// Has the kernel write all that it holds of a file system, if that is mounted. Returns false if it has an error.
fn write_out(mounted: &Path) -> io::Result<bool> {
    if !is_mounted(mounted) {
        return Ok(true);
    }
    match fs::File::open(mounted).and_then(|root| Ok(rustix::fs::syncfs(root)?)) {
        Err(error) if check::is_corrupt(&error) => return Ok(false),
        synced => synced?,
    }
    Ok(!ext4::errors(mounted).is_ok_and(|count| count > 0))
}

fn changing() -> Error {
    Error::other("the volume's binding is changing")
}
