//! The copy of a synchronous volume's checkpoint on its replica's node: receives it, and makes it the replica.

use std::fs::{self, File};
use std::io::{self, Error};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::Path;

use tokio::sync::OwnedMutexGuard;

use skein_io::{Stream, safe_fs};
use skein_state::storage::VolumeBinding;
use skein_update_policy::checkpoint::primary::{CheckpointKey, LocalCheckpoints, Stage};
use skein_update_policy::checkpoint::replicas;
use skein_volume_blockdev::VolumeFile;
use skein_volume_mirror::Header;

use crate::manager::VolumeManager;
use crate::replication::check_room;
use crate::run_detached;
use crate::synchronous::blocks::{Begin, Receiver, Reply};

use super::CheckpointDir;

impl VolumeManager {
    /// Serves [`VolumeOp::CheckpointFile`](skein_io::VolumeOp::CheckpointFile), or says why not.
    pub(crate) async fn serve_checkpoint_file(
        &self,
        binding: Result<VolumeBinding, &str>,
        serial: i64,
        lock: OwnedMutexGuard<()>,
        mut stream: Stream,
    ) -> io::Result<()> {
        let begin = Begin::read(&mut stream).await?;
        let accepted = async {
            let binding = binding.as_ref().map_err(|why| Error::other(*why))?;
            let key = CheckpointKey { generation: binding.generation, serial };
            // The primary hears of the request first, and has made only a local copy since.
            let heard = self.wait_while(binding, |now| !replicas::accepts(now, key));
            tokio::time::timeout(super::REQUEST_LAG, heard)
                .await
                .map_err(|_| Error::other("it knows no such checkpoint"))?;
            // It keeps the checkpoint that a rollback has restored until it has caught up, and must not collect more.
            if replicas::is_outdated(binding, &self.config.node) {
                return Err(Error::other("its replica has not caught up since the last rollback"));
            }
            let dir = CheckpointDir(self.volume_dir(&binding.volume)?);
            run_detached(move || dir.accept(key, &begin)).await
        };
        let accepted = accepted.await;
        self.receive_round(accepted, lock, stream, self.loss_of_primary(binding.ok())).await
    }
}

impl CheckpointDir {
    /// Opens the draft for a round. One that is complete becomes a [`Stage::Replica`] once the primary has taken its own.
    pub(super) fn accept(&self, key: CheckpointKey, begin: &Begin) -> io::Result<Result<Receiver, Reply>> {
        let replica = self.0.replica().file().ok_or_else(|| Error::other("it has no synchronous replica"))?;
        let is_same = |key, stage| self.pair(key, stage).is_some_and(|pair| Some(pair) == begin.checkpoint);
        for (own, stage) in self.list()?.into_iter().filter(|(own, _)| own.serial == key.serial) {
            match stage {
                Stage::Draft if own == key && is_same(own, stage) => self.advance(key, Stage::Draft, Stage::Replica)?,
                Stage::Draft => continue,
                Stage::Replica if is_same(own, stage) || self.data(own, stage).is_dir() => {}
                _ => return Err(Error::other("it has another checkpoint of this update")),
            }
            return self.flush().map(|()| Err(Reply::HasIt));
        }
        if begin.is_first {
            self.delete(key, Stage::Draft)?;
            fs::DirBuilder::new().mode(0o700).create(self.path(key, Stage::Draft))?;
            self.flush()?;
        }
        // A second copy of a checkpoint is no reason to purge the trash.
        let dir = self.0.0.clone();
        let has_room = Box::new(move |bytes| check_room(&dir, bytes).is_ok());
        Receiver::open(begin, &self.data(key, Stage::Draft), Some(&replica), has_room)
    }

    /// Returns the pair of a checkpoint that is a complete volume file.
    pub fn pair(&self, key: CheckpointKey, stage: Stage) -> Option<u64> {
        let header = VolumeFile::header(&self.data(key, stage)).ok();
        header.filter(|header| header.is_checkpoint && !header.is_torn).map(|header| header.pair)
    }

    /// Lists those of the `local` checkpoints that are volume files, if this node has a copy of the volume to replace.
    pub fn linkable(&self, local: &LocalCheckpoints) -> Vec<CheckpointKey> {
        let is_file = |(key, stage): &(&CheckpointKey, &Stage)| {
            matches!(stage, Stage::Taken | Stage::Replica) && self.data(**key, **stage).is_file()
        };
        let mut files = Vec::from_iter(local.iter().filter(is_file).map(|(key, _)| *key));
        let has_volume = || self.0.local_state().is_ok_and(|local| !local.generations.is_empty());
        if !files.is_empty() && self.0.replica().file().is_none() && !has_volume() {
            files.clear();
        }
        files
    }

    /// Makes a checkpoint that no other node has a new volume file, which overwrites a replica without saving its blocks.
    pub fn unpair(&self, key: CheckpointKey) -> io::Result<()> {
        if self.pair(key, Stage::Taken).is_none() {
            return Ok(());
        }
        edit_header(&self.data(key, Stage::Taken), |header| Header { pair: 0, is_checkpoint: false, ..header })
    }

    /// Puts the checkpoint of `pair` in the place of the replica, whose helper has ended, if this node has it.
    ///
    /// # Errors
    /// Fails until `binding` shows the restore. A failover would have to repeat that, and need the checkpoint for it.
    pub fn become_replica(&self, binding: &VolumeBinding, pair: u64) -> io::Result<()> {
        let is_offered = |(key, stage): &(CheckpointKey, Stage)| {
            matches!(stage, Stage::Replica | Stage::Taken) && self.pair(*key, *stage) == Some(pair)
        };
        let Some((key, stage)) = self.list()?.into_iter().find(is_offered) else { return Ok(()) };
        if replicas::is_needed(binding, key.serial) {
            return Err(Error::other("it has not heard of the rollback yet"));
        }
        // From here on a crash leaves a draft, which is deleted.
        self.delete(key, Stage::Draft)?;
        self.advance(key, stage, Stage::Draft)?;
        let copy = self.data(key, Stage::Draft);
        edit_header(&copy, |header| Header { generation: binding.generation, ..header })?;
        // Deleting a large file takes time, which the app should not wait for.
        let replica = self.0.replica();
        let place = replica.file_place();
        safe_fs::ignore_not_found(safe_fs::rename(&place, &self.path(key, Stage::Draft).join("replaced")))?;
        safe_fs::rename(&copy, &place)
    }
}

fn edit_header(path: &Path, edit: impl FnOnce(Header) -> Header) -> io::Result<()> {
    let header = edit(VolumeFile::header(path)?);
    let file = File::options().write(true).open(path)?;
    file.write_all_at(&header.encode(), 0)?;
    file.sync_data()
}
