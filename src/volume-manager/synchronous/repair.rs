//! Repairs the file system of a synchronous volume, by itself or for `agent volume repair`.
//!
//! 1. The repair is rehearsed on an overlay. Unless that ends in a clean mount, nothing changes.
//! 2. The replica's record is withdrawn.
//! 3. The file is copied to `VOLUME/kept-damaged-N`, unless the rehearsal had nothing to correct.
//! 4. The file leaves its pair, and is repaired. It is linked only after a trial, and all of it is then compared.

use std::fs::{self, File};
use std::io::{self, Error, Read as _, Seek as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::SeekFrom;
use rustix::io::Errno;
use tokio::time::{Instant, sleep, timeout};

use skein_io::safe_fs::{self, ignore_not_found};
use skein_object::NoteType::Warning;
use skein_state::storage::damage::{self, Cause};
use skein_state::storage::{Claim, VolumeBinding};
use skein_volume_blockdev::check::{self, Depth, LOST_AND_FOUND, Repaired, Verdict};
use skein_volume_blockdev::offline::{self, Writes};
use skein_volume_blockdev::{VolumeFile, ext4};

use crate::manager::VolumeManager;
use crate::run_detached;
use crate::transfer::answer;
use crate::trash::make_room;
use crate::volume_dir::{PARTIAL_COPY, VolumeDir};

use super::helper;
use super::served::is_mounted;

/// The start of the line with which a client of the volume socket asks for a repair. The volume's name follows.
pub const REPAIR_COMMAND: &str = "repair ";
/// The end of that line if no copy is to be kept.
const NO_COPY: &str = " no-copy";
/// The start of the answer after a repair. Any other answer is a refusal.
const REPAIRED: &str = "\n";
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time for a helper that has failed to say why.
const LAST_WORDS_TIMEOUT: Duration = Duration::from_secs(1);
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// The changes that a repair may make.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Permit {
    /// It only clears the record of errors, if it finds none.
    Nothing,
    /// Those of `e2fsck -p`.
    Preen,
    /// All, as a person has asked.
    Full { keeps_copy: bool },
}

/// Has the agent at `socket` repair a damaged volume. Returns what it has done.
///
/// # Errors
/// Fails if that agent has no such damaged volume, or cannot repair it.
pub fn repair(socket: &Path, volume: &str, keeps_copy: bool) -> io::Result<String> {
    let option = if keeps_copy { "" } else { NO_COPY };
    let mut text = String::new();
    crate::socket::connect(socket, &format!("{REPAIR_COMMAND}{volume}{option}"))?.read_to_string(&mut text)?;
    match text.strip_prefix(REPAIRED) {
        Some(done) => Ok(done.to_owned()),
        None if text.is_empty() => Err(Error::other("the agent has stopped; run this again once it is back")),
        None => Err(Error::other(text)),
    }
}

impl VolumeManager {
    /// Serves [`REPAIR_COMMAND`], given the rest of its line.
    pub(crate) async fn serve_repair(&self, rest: &str, stream: tokio::net::UnixStream) -> io::Result<()> {
        let volume = rest.strip_suffix(NO_COPY).unwrap_or(rest);
        let permit = Permit::Full { keeps_copy: volume == rest };
        let repaired = async {
            let _lock = self.locks.lock(volume).await;
            self.repair(&self.damaged_binding(volume).await?, permit).await
        };
        let text = match repaired.await {
            Ok(Ok(done)) => format!("{REPAIRED}{done}"),
            Ok(Err(why)) => why,
            Err(error) => error.to_string(),
        };
        answer(stream, text.as_bytes()).await
    }

    async fn damaged_binding(&self, volume: &str) -> io::Result<VolumeBinding> {
        let view = self.handle.snapshot();
        let binding = VolumeBinding::of(&view, volume).ok_or_else(|| Error::other("the volume has no node"))?;
        if binding.primary != self.config.node {
            return Err(Error::other(format!("run this on node {}, which has the volume", binding.primary)));
        }
        let claim = binding.claim.and_then(|uid| Claim::by_uid(&view, uid));
        drop(view);
        let damage = claim.and_then(|claim| damage::reported(&claim, &binding.primary));
        // The condition outlasts a repair for a moment.
        let file = self.volume_dir(volume)?.data(binding.generation);
        let is_down = run_detached(move || Ok(file.is_file() && VolumeFile::helper(&file).is_none())).await?;
        if is_down && damage.is_some_and(|it| it.cause == Cause::FileSystem) {
            Ok(binding)
        } else {
            Err(Error::other("it is no synchronous volume whose file system has an error"))
        }
    }

    /// Repairs a file that no helper serves, and returns what it has done. The inner error needs a person. The caller
    /// holds the volume's lock.
    pub(super) async fn repair(&self, binding: &VolumeBinding, permit: Permit) -> io::Result<Verdict<String>> {
        let dir = self.volume_dir(&binding.volume)?;
        let generation = binding.generation;
        let depth = if matches!(permit, Permit::Full { .. }) { Depth::Full } else { Depth::Preen };
        let run = move |device: &Path, on: &Path| check::repair(device, on, depth);
        let rehearsed = match self.check(binding, Writes::Discarded, run).await? {
            Ok(rehearsed) => rehearsed,
            Err(why) if depth == Depth::Full => {
                return Ok(Err(format!("nothing was changed, since a repair would not help: {why}")));
            }
            Err(why) => return Ok(Err(format!("the repairs of `e2fsck -p` are not enough ({why})"))),
        };
        if rehearsed.has_changed && permit == Permit::Nothing {
            return Ok(Err("that would overwrite the replica, which was in sync and may be undamaged".into()));
        }
        let keeps_copy = rehearsed.has_changed && permit != Permit::Full { keeps_copy: false };
        let of = dir.clone();
        if keeps_copy && !run_detached(move || has_room_for_copy(&of, generation)).await? {
            let why = "the disk has no room to keep a copy of the volume. Make room, or repair it with --no-copy";
            return Ok(Err(why.into()));
        }
        // This fails without a quorum, so it comes first: each attempt would leave a copy.
        self.give_up_file(binding).await?;
        let of = dir.clone();
        let kept = run_detached(move || keeps_copy.then(|| keep_copy(&of, generation)).transpose()).await?;
        // Wake the report of kept data, which rarely polls while there is none.
        self.changes.send_replace(());
        let file = dir.data(generation);
        run_detached(move || offline::leave_pair(&file, true)).await?;
        let repaired = self.check(binding, Writes::Applied, run).await?.map_err(Error::other)?;
        let done = describe(repaired, kept, &dir.mount_point(generation), &binding.primary);
        if let Some(claim) = binding.claim.and_then(|uid| Claim::by_uid(&self.handle.snapshot(), uid)) {
            self.emit_event(&claim.entry, Warning, "FileSystemRepaired", done.clone());
        }
        Ok(Ok(done))
    }

    /// Runs `work` on a device with the volume's blocks, and on a place to mount that.
    pub(super) async fn check<T: Send + 'static>(
        &self,
        binding: &VolumeBinding,
        writes: Writes,
        work: impl FnOnce(&Path, &Path) -> io::Result<Verdict<T>> + Send + 'static,
    ) -> io::Result<Verdict<T>> {
        let file = self.volume_dir(&binding.volume)?.data(binding.generation);
        let [device, _] = helper::paths(&self.config, &binding.volume);
        let on = helper::trial_path(&self.config, &binding.volume);
        let mut helper = helper::start_offline(&file, &device, writes)?;
        let deadline = Instant::now() + START_TIMEOUT;
        while !is_mounted(&device) && !helper.is_finished() && Instant::now() < deadline {
            sleep(START_POLL_INTERVAL).await;
        }
        let verdict = run_detached(move || {
            if !is_mounted(&device) {
                return Err(Error::other("the volume's helper does not start"));
            }
            let verdict = work(&device, &on);
            ext4::unmount(&device).and(verdict)
        });
        let verdict = verdict.await;
        // A failure of the host's disk looks like damage from above.
        let said = match &verdict {
            Ok(Ok(_)) => None,
            _ => timeout(LAST_WORDS_TIMEOUT, &mut helper).await.ok().and_then(Result::ok),
        };
        self.take_down(&binding.volume, binding.generation, false).await?;
        match said.filter(|said| !said.is_empty()) {
            Some(said) => Err(Error::other(format!("the volume's helper has failed: {said}"))),
            None => verdict,
        }
    }
}

fn has_room_for_copy(dir: &VolumeDir, generation: u32) -> io::Result<bool> {
    ignore_not_found(fs::remove_file(dir.0.join(PARTIAL_COPY)))?;
    Ok(make_room(&dir.0.with_file_name(""), fs::metadata(dir.data(generation))?.blocks() * BLOCK_BYTES))
}

/// Copies the volume's file to kept data, and returns its path.
fn keep_copy(dir: &VolumeDir, generation: u32) -> io::Result<PathBuf> {
    let partial = dir.0.join(PARTIAL_COPY);
    let kept = dir.unused(&format!("kept-damaged-{generation}"));
    let copied = copy_sparse(&dir.data(generation), &partial).and_then(|()| safe_fs::rename(&partial, &kept));
    copied.map(|()| kept).inspect_err(|_| drop(fs::remove_file(partial)))
}

/// Copies a file durably, with its holes.
pub fn copy_sparse(from: &Path, to: &Path) -> io::Result<()> {
    let mut from = File::open(from)?;
    let mut to = File::options().write(true).create_new(true).mode(0o600).open(to)?;
    to.set_len(from.metadata()?.len())?;
    let mut end = 0;
    loop {
        let start = match rustix::fs::seek(&from, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return to.sync_all(),
            found => found?,
        };
        end = rustix::fs::seek(&from, SeekFrom::Hole(start))?;
        from.seek(io::SeekFrom::Start(start))?;
        to.seek(io::SeekFrom::Start(start))?;
        io::copy(&mut (&from).take(end - start), &mut to)?;
    }
}

fn describe(repaired: Repaired, kept: Option<PathBuf>, mount_point: &Path, node: &str) -> String {
    if !repaired.has_changed {
        return format!("e2fsck found nothing to correct in the file system on node {node}, which is used again");
    }
    let mut text = format!("e2fsck has repaired the file system on node {node}. Check the app's data");
    if repaired.nameless > 0 {
        let place = mount_point.join(LOST_AND_FOUND);
        text += &format!(". Files that lost their names: {}, in {}", repaired.nameless, place.display());
    }
    if let Some(kept) = kept {
        text += &format!(". The volume from before the repair is kept in {} until you delete it", kept.display());
    }
    text
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn the_kept_copy_is_equal_and_as_sparse() {
        let top = tempfile::tempdir().unwrap();
        let dir = VolumeDir(top.path().to_owned());
        let file = File::create(dir.data(3)).unwrap();
        file.set_len(32 << 20).unwrap();
        for offset in [0, 5_000, 20 << 20] {
            file.write_all_at(b"data", offset).unwrap();
        }
        let kept = keep_copy(&dir, 3).unwrap();
        assert_eq!(dir.kept(), ["kept-damaged-3"]);
        assert!(fs::read(&kept).unwrap() == fs::read(dir.data(3)).unwrap());
        assert!(fs::metadata(kept).unwrap().blocks() * BLOCK_BYTES < 1 << 20);
    }
}
