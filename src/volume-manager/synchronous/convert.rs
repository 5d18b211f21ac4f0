//! Converts a volume between a directory and a volume file, with one restart of its containers.
//!
//! ```text
//! VOLUME/converting/data     the new form; after the exchange, the old one, until the new one is mounted
//! VOLUME/converting/mount/   a new volume file, mounted without a helper
//! VOLUME/converting/busy     present while no container may start
//! VOLUME/converting/undo-N   present while `data` may be the whole directory of generation N
//! ```
//!
//! The copy is made and verified while the app runs, and completed while it is stopped. One rename then exchanges the
//! two forms, so after a crash `converting` can always be deleted.
//!
//! Whatever can be tried before the stop is tried then, and again every minute. A failure after the stop is final, since
//! each further attempt would restart the app.

use std::fs::{self, File};
use std::io::{self, Error, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::fs::{CWD, RenameFlags};
use tokio::time::Instant;

use skein_base::features::Feature;
use skein_io::safe_fs;
use skein_object::NoteType::{Normal, Warning};
use skein_object::typed::{Object, Pod};
use skein_state::storage::conversion::{self, Obstacle, Stage};
use skein_state::storage::{Claim, VolumeBinding, limits, synchronous};
use skein_state::store::Snapshot;
use skein_volume_blockdev::{VolumeFile, ext4};
use skein_volume_mirror::Header;

use crate::precopy::scanner;
use crate::replication::Mirror;
use crate::transfer::is_unchanged;
use crate::trash::make_room;
use crate::volume_dir::{self, VolumeDir};
use crate::{quota, run_detached};

use super::served::Served;
use super::verify::verify;
use super::{probe, size};

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a final failure, in case the claim's condition could not be written.
const FINAL_RETRY_INTERVAL: Duration = Duration::from_hours(24);
const DEFAULT_GRACE_SECONDS: i64 = 30;
/// The margin for a coarse ctime.
const CLOCK_MARGIN_SECONDS: i64 = 2;

/// The reason why an attempt has not converted the volume.
enum Setback {
    /// The app's pods may not stop now.
    Wait(Obstacle),
    /// It has failed before the app was stopped, or without an app.
    Early(Error),
    /// It has failed, and has restarted the app for nothing.
    Final(Error),
}

impl From<Error> for Setback {
    fn from(error: Error) -> Self {
        Self::Early(error)
    }
}

impl From<Obstacle> for Setback {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::BudgetForbids(_) => Self::Early(Error::other(obstacle.to_string())),
            _ => Self::Wait(obstacle),
        }
    }
}

/// The limit on the size of a new volume file.
#[derive(Clone, Copy)]
enum Limit {
    None,
    /// The claim's size, which the data may never have been under.
    Claimed(i64),
    /// The data has been under it before, although the directory is not.
    Held(i64),
    /// The volume that the data comes from had none, so a claim that gets it later enforces none either.
    Lifted,
}

impl Limit {
    fn of(view: &Snapshot, claim: &Claim) -> Self {
        match limits::Staged::of(claim) {
            Some(limits::Staged(limit)) => limit.map_or(Self::Lifted, Self::Held),
            None if !claim.is_size_enforced(view) => Self::None,
            None if limits::is_used_to_its_size(&claim.object) => Self::Held(claim.size()),
            None => Self::Claimed(claim.size()),
        }
    }
}

fn form(is_file: bool) -> &'static str {
    if is_file { "synchronous" } else { "a plain directory" }
}

fn scratch(dir: &VolumeDir) -> PathBuf {
    dir.0.join("converting")
}

fn undo_marker(dir: &VolumeDir, generation: u32) -> PathBuf {
    scratch(dir).join(format!("undo-{generation}"))
}

/// Returns whether the directory that a volume file was made from can take its place again. A conversion in the other
/// direction has a directory there too, which is only a part of the data.
fn can_undo(dir: &VolumeDir, generation: u32) -> bool {
    is_converting(dir) && undo_marker(dir, generation).exists() && scratch(dir).join("data").is_dir()
}

/// Returns whether containers must wait for a conversion.
pub fn is_converting(dir: &VolumeDir) -> bool {
    scratch(dir).join("busy").exists()
}

pub fn has_remains(dir: &VolumeDir) -> bool {
    scratch(dir).exists()
}

pub fn remove_remains(dir: &VolumeDir) -> io::Result<()> {
    let scratch = scratch(dir);
    safe_fs::ignore_not_found(fs::remove_file(scratch.join("busy")))?;
    // The app writes to the new form from here on, so no power cut may bring the undo back.
    safe_fs::ignore_not_found(File::open(&scratch).and_then(|it| it.sync_all()))?;
    ext4::unmount(&scratch.join("mount"))?;
    safe_fs::delete(&scratch, &dir.0.join("heap"))
}

impl Served {
    /// Converts the volume if its claim asks for the other form. Returns whether it has tried.
    pub async fn convert(&mut self, binding: &VolumeBinding) -> bool {
        let Some(claim) = self.claim(binding).filter(|_| binding.to.is_none()) else { return false };
        let to_file = synchronous::is_wanted(&self.manager.handle.snapshot(), &claim);
        if to_file == self.dir.data(binding.generation).is_file() {
            // This is also how a user asks for another attempt after a final failure.
            self.convert_at = Instant::now();
            self.obstacle = None;
            if Object::of(&claim.object).condition(conversion::CONDITION).is_some() {
                self.report_stage(binding, None).await.ok();
            }
            return false;
        }
        let has_failed = matches!(conversion::reported(&claim, &binding.primary), Some((Stage::Failed, _)));
        if has_failed || Instant::now() < self.convert_at {
            return false;
        }
        let started = Instant::now();
        match self.try_convert(binding, &claim, to_file).await {
            Ok(()) => self.report_success(binding, &claim, to_file, started.elapsed()).await,
            Err(setback) => self.report_setback(binding, to_file, setback).await,
        }
        true
    }

    async fn report_success(&self, binding: &VolumeBinding, claim: &Claim, to_file: bool, took: Duration) {
        let message = format!("The volume is {}, after {:.1} s", form(to_file), took.as_secs_f32());
        self.emit(binding, Normal, "Converted", message);
        let file = self.dir.data(binding.generation);
        if claim.is_size_enforced(&self.manager.handle.snapshot())
            && run_detached(move || VolumeFile::header(&file)).await.is_ok_and(|header| header.is_unlimited)
        {
            let message = "The volume can grow beyond its claim, since its data comes from a directory without a limit";
            self.emit(binding, Normal, "SizeNotEnforced", message.into());
        }
    }

    /// Gives up the turn, says why, and sets the time of the next attempt.
    async fn report_setback(&mut self, binding: &VolumeBinding, to_file: bool, setback: Setback) {
        let node = &binding.primary;
        let form = form(to_file);
        let risk = if to_file { ". Its replicas stay asynchronous, so a failover would lose writes" } else { "" };
        let failure = |error: &Error| format!("The volume on node {node} cannot be made {form}: {error}{risk}");
        let (stage, pause, message) = match &setback {
            Setback::Early(error) | Setback::Final(error) if error.kind() == ErrorKind::Interrupted => {
                self.report_stage(binding, None).await.ok();
                return;
            }
            Setback::Wait(obstacle) => {
                (Stage::Waiting, Duration::ZERO, format!("The volume waits to be made {form}, because {obstacle}"))
            }
            Setback::Early(error) => (Stage::Failing, RETRY_INTERVAL, failure(error)),
            Setback::Final(error) => {
                let remedy = "Another attempt would restart the app again. For one, change copy-mode back and forth";
                (Stage::Failed, FINAL_RETRY_INTERVAL, format!("{}. {remedy}", failure(error)))
            }
        };
        self.convert_at = Instant::now() + pause;
        self.report_stage(binding, Some((stage, &message))).await.ok();
        if self.obstacle.replace(message.clone()).as_ref() != Some(&message) {
            match setback {
                Setback::Wait(_) => self.emit(binding, Normal, "ConversionWaiting", message),
                Setback::Early(_) | Setback::Final(_) => self.emit(binding, Warning, "ConversionFailed", message),
            }
        }
    }

    async fn try_convert(&self, binding: &VolumeBinding, claim: &Claim, to_file: bool) -> Result<(), Setback> {
        let (manager, source) = (&self.manager, self.dir.files(binding.generation));
        if !Feature::Grants.is_enabled(manager.handle.trust_state().level) {
            return Err(Error::other("this needs a newer Skein on every node").into());
        }
        self.grace(claim)?;
        // After a reboot the pods' statuses still say that they are ready.
        let is_idle = !manager.writers.is_in_use(source.clone()).await.map_err(Error::other)?;
        if let Some(obstacle) = self.obstacle(claim).filter(|_| !is_idle) {
            return Err(obstacle.into());
        }
        let dir = self.dir.clone();
        run_detached(move || prepare(&dir, to_file, is_idle)).await?;
        if !is_idle && let Some(obstacle) = self.take_turn(binding).await? {
            return Err(obstacle.into());
        }
        let began = (manager.clock)().0 / 1_000_000;
        let copy = self.copy_live(binding, claim, to_file, began).await?;

        // The copy may have taken hours.
        if self.claim(binding).is_none_or(|now| synchronous::is_wanted(&manager.handle.snapshot(), &now) != to_file) {
            return Err(Error::from(ErrorKind::Interrupted).into());
        }
        if !is_idle && let Some(obstacle) = self.take_turn(binding).await? {
            return Err(obstacle.into());
        }
        let grace = self.grace(claim)?;
        File::create(scratch(&self.dir).join("busy"))?;
        let completed = async {
            manager.writers.stop(source, grace).await.map_err(Error::other)?;
            self.complete(binding, copy, to_file, began).await
        };
        completed.await.map_err(if is_idle { Setback::Early } else { Setback::Final })
    }

    /// Makes and verifies a copy while the app runs. Returns it with its directory.
    async fn copy_live(
        &self,
        binding: &VolumeBinding,
        claim: &Claim,
        to_file: bool,
        began: i64,
    ) -> io::Result<(Mirror, PathBuf)> {
        let (dir, from) = (self.dir.clone(), self.dir.files(binding.generation));
        let limit = Limit::of(&self.manager.handle.snapshot(), claim);
        self.cancellable(binding, move |cancelled| {
            let target = if to_file { create_file(&dir, &from, limit, began)? } else { create_directory(&dir)? };
            let volumes = dir.0.with_file_name("");
            let mirror =
                Mirror::new(from.clone(), target.clone(), Box::new(move |it| make_room(&volumes, it)), cancelled)?;
            mirror.catch_up(cancelled)?;
            verify(&from, &target, false, &|changed| changed < began - CLOCK_MARGIN_SECONDS, cancelled)?;
            Ok((mirror, target))
        })
        .await
    }

    /// Completes the copy while the app is stopped, and makes it the volume.
    async fn complete(
        &self,
        binding: &VolumeBinding,
        (mirror, target): (Mirror, PathBuf),
        to_file: bool,
        began: i64,
    ) -> io::Result<()> {
        let source = self.dir.files(binding.generation);
        let (from, mounted) = (source.clone(), scratch(&self.dir).join("mount"));
        self.cancellable(binding, move |cancelled| {
            mirror.finish(cancelled)?;
            drop(mirror);
            verify(&from, &target, true, &|changed| changed >= began - CLOCK_MARGIN_SECONDS, cancelled)?;
            if to_file { ext4::unmount_file(&mounted.with_file_name("data"), &mounted) } else { Ok(()) }
        })
        .await?;
        if self.manager.writers.stop(source, Duration::ZERO).await.map_err(Error::other)? {
            return Err(Error::other("a container started during the copy"));
        }
        to_file.then(|| File::create(undo_marker(&self.dir, binding.generation))).transpose()?;
        self.exchange(binding).await
    }

    /// Goes back to the directory if the file that it was converted to has never been mounted.
    pub(super) async fn undo_conversion(&mut self, binding: &VolumeBinding) -> io::Result<()> {
        if !can_undo(&self.dir, binding.generation) {
            return Ok(());
        }
        self.convert_at = Instant::now() + FINAL_RETRY_INTERVAL;
        self.exchange(binding).await?;
        let error = Error::other("its new file cannot be mounted, so it is a plain directory again");
        self.report_setback(binding, true, Setback::Final(error)).await;
        Ok(())
    }

    async fn exchange(&self, binding: &VolumeBinding) -> io::Result<()> {
        self.manager.give_up_file(binding).await?;
        let (new, data) = (scratch(&self.dir).join("data"), self.dir.data(binding.generation));
        run_detached(move || {
            File::open(&new)?.sync_all()?;
            rustix::fs::renameat_with(CWD, &new, CWD, &data, RenameFlags::EXCHANGE)?;
            crate::trash::sync_parents(&new)
        })
        .await
    }

    /// Returns the time that the claim's pods get to stop, unless one of them would not start again.
    fn grace(&self, claim: &Claim) -> io::Result<Duration> {
        let view = self.manager.handle.snapshot();
        // With none at all the containers would be killed.
        let mut seconds = 1;
        for (pod, _) in claim.users(&view) {
            let object = pod.value();
            let spec = Pod::of(&object).spec();
            if spec.restart_policy() != "Always" && pod.phase.as_deref() != Some("Pending") {
                return Err(Error::other(format!("pod {} uses it, and would not restart", pod.key.name)));
            }
            seconds = seconds.max(spec.termination_grace_period_seconds().unwrap_or(DEFAULT_GRACE_SECONDS));
        }
        Ok(Duration::from_secs(seconds.unsigned_abs()))
    }

    /// Runs work on a thread, and asks it to stop once a move or a checkpoint waits. It is awaited even then, since it
    /// works under the volume's lock.
    async fn cancellable<T: Send + 'static>(
        &self,
        binding: &VolumeBinding,
        work: impl FnOnce(&AtomicBool) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let cancelled = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&cancelled);
        let cancel = async {
            self.manager.wait_while(binding, |now| is_unchanged(binding, now) && now.to.is_none()).await;
            cancelled.store(true, Ordering::Relaxed);
            std::future::pending().await
        };
        tokio::select! { done = run_detached(move || work(&flag)) => done, never = cancel => never }
    }
}

/// Creates the scratch directory, and checks the host.
fn prepare(dir: &VolumeDir, to_file: bool, is_idle: bool) -> io::Result<()> {
    remove_remains(dir)?;
    fs::create_dir_all(scratch(dir))?;
    // A pod that is about to start would only have to restart.
    is_idle.then(|| File::create(scratch(dir).join("busy"))).transpose()?;
    if to_file && let Some(why) = ext4::missing_support() {
        return Err(Error::other(why));
    }
    probe::check(&scratch(dir), to_file)
}

/// Creates and mounts an empty volume file that `source` fits into. Returns the directory for its files.
fn create_file(dir: &VolumeDir, source: &std::path::Path, limit: Limit, now: i64) -> io::Result<PathBuf> {
    use std::os::unix::fs::MetadataExt as _;
    let sizes = scanner::inodes(walkdir::WalkDir::new(source)).map(|found| found.blocks() * 512);
    let (entries, bytes) = sizes.fold((0, 0), |(entries, bytes), size| (entries + 1, bytes + size));
    if !make_room(&dir.0.with_file_name(""), bytes) {
        return Err(Error::new(
            ErrorKind::StorageFull,
            format!("its disk has no room for a copy of {} MiB", bytes >> 20),
        ));
    }
    // An app that has never met its claim's size must not meet it here.
    let is_empty = entries <= 1;
    let (limit, is_unlimited) = match limit {
        Limit::Held(bytes) => (Some(bytes), false),
        Limit::Claimed(bytes) if is_empty || quota::set_limit(source, bytes.unsigned_abs()).is_ok() => {
            (Some(bytes), false)
        }
        Limit::None => (None, !is_empty),
        Limit::Claimed(_) | Limit::Lifted => (None, true),
    };
    let length = size::length(limit, volume_dir::capacity(&dir.0)).max(size::length_for(entries, bytes));
    let (file, mounted) = (scratch(dir).join("data"), scratch(dir).join("mount"));
    VolumeFile::create(&file, &Header { length, is_unlimited, compared_at: now, ..Header::default() })?;
    ext4::format(&file, length)?;
    ext4::mount_file(&file, &mounted)?;
    fs::create_dir(mounted.join("data")).map(|()| mounted.join("data"))
}

fn create_directory(dir: &VolumeDir) -> io::Result<PathBuf> {
    let data = scratch(dir).join("data");
    fs::create_dir(&data)?;
    quota::create_project(&data).ok();
    Ok(data)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_directory_of_this_generation_can_come_back() {
        let top = tempfile::tempdir().unwrap();
        let dir = VolumeDir::of(top.path(), "pvc-1").unwrap();
        fs::create_dir_all(scratch(&dir).join("data")).unwrap();
        File::create(scratch(&dir).join("busy")).unwrap();
        assert!(!can_undo(&dir, 0), "this is the start of a copy into a directory");
        File::create(undo_marker(&dir, 0)).unwrap();
        assert_eq!([0, 2].map(|generation| can_undo(&dir, generation)), [true, false]);
        remove_remains(&dir).unwrap();
        assert!(!can_undo(&dir, 0));
    }
}
