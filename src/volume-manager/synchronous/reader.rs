//! Reads the files in a volume file that no primary serves, without writing to it.

use std::fs::{self, File};
use std::io::{self, Error};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use skein_volume_blockdev::offline::Writes;
use skein_volume_blockdev::{VolumeFile, ext4};

use crate::directory::place::{inside, open};
use crate::{Config, run_detached};

use super::helper;
use super::served::is_mounted;

const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time for a helper that has failed to say why.
const LAST_WORDS_TIMEOUT: Duration = Duration::from_secs(1);

/// The app's files in a volume file, as a mount after a power cut would show them: the journal is replayed in memory.
///
/// The file system is attached to no path, so it goes with this value or this process. Its helper holds the file's lock,
/// and whoever is about to write to the file stops that first. Reads then fail, so they never see a mix of two states.
pub struct Reader(File);

impl Reader {
    /// Fails if a helper has the file, or it is a replica that is catching up.
    pub async fn open(config: &Config, file: &Path) -> io::Result<Self> {
        let on = config.socket.with_file_name(format!("read-{:08x}", rand::random::<u32>()));
        let device = on.with_extension("device");
        let mut helper = helper::start_offline(file, &device, Writes::Discarded)?;
        let deadline = Instant::now() + START_TIMEOUT;
        while !is_mounted(&device) && !helper.is_finished() && Instant::now() < deadline {
            sleep(START_POLL_INTERVAL).await;
        }
        let opened = run_detached(move || {
            let opened = open_data(&device, &on);
            let detached = ext4::unmount(&on).and(ext4::unmount(&device));
            fs::remove_dir(&on).ok();
            fs::remove_file(&device).ok();
            opened.and_then(|root| detached.map(|()| Self(root)))
        });
        let error = match opened.await {
            Ok(reader) => return Ok(reader),
            Err(error) => error,
        };
        let said = timeout(LAST_WORDS_TIMEOUT, &mut helper).await.ok().and_then(Result::ok);
        Err(said.filter(|said| !said.is_empty()).map_or(error, Error::other))
    }

    /// Returns the directory of the files, which is valid while this value lives.
    pub fn path(&self) -> PathBuf {
        inside(&self.0)
    }

    /// Waits until no helper has the `file` that it has read. No other may be using that.
    pub fn close(self, file: &Path) -> io::Result<()> {
        drop(self);
        VolumeFile::stop_helper(file)
    }
}

fn open_data(device: &Path, on: &Path) -> io::Result<File> {
    if !is_mounted(device) {
        return Err(Error::other("the volume's helper does not start"));
    }
    ext4::mount_device(device, on)?;
    // The file may come from a worker, whose link would lead into this host's files.
    let root = open(&on.join("data"))?;
    if !root.metadata()?.is_dir() || ext4::errors(on)? > 0 {
        return Err(Error::other("its file system has an error"));
    }
    Ok(root)
}
