//! The agent's handle of the changes that a primary helper tracks for one copy.

use std::fs::File;
use std::io::{self, Error, Read as _, Seek as _};

use rustix::fs::MemfdFlags;
use tokio::time::timeout;

use skein_volume_blockdev::control::Command;
use skein_volume_mirror::Changes;

use crate::synchronous::supervised::{STALL_TIMEOUT, Supervised};

/// The tracking for one copy. It ends when this is dropped, or when the helper or the agent restarts.
pub struct Tracker {
    id: u64,
    helper: Supervised,
}

impl Tracker {
    /// Starts tracking. Whatever is read from the volume's file afterwards is current, or among the next changes.
    pub async fn start(helper: Supervised) -> io::Result<Self> {
        // A new supervisor has no report yet.
        let mut seen = helper.seen.clone();
        let reported = async { seen.wait_for(|it| it.report.header.length != 0).await.map(|it| it.report.status) };
        let status =
            timeout(STALL_TIMEOUT, reported).await?.map_err(|_| Error::other("the volume's helper has exited"))?;
        if !status.can_track() {
            return Err(Error::other("an older Skein has mounted it, which lasts until its next move or reboot"));
        }
        let tracker = Self { id: rand::random::<u64>().max(1), helper };
        tracker.helper.ask(Command::Track(tracker.id)).await.map(|()| tracker)
    }

    /// Returns a random number, which is not 0.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the blocks that were written since the last call.
    pub async fn take(&self) -> io::Result<Changes> {
        let mut file = File::from(rustix::fs::memfd_create("changes", MemfdFlags::CLOEXEC)?);
        self.helper.ask_with(Command::TakeChanges(self.id), Some(file.try_clone()?.into())).await?;
        let mut encoded = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut encoded)?;
        minicbor::decode(&encoded).map_err(|_| Error::other("the volume has changed too much during the copy"))
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.helper.notify(Command::Untrack(self.id));
    }
}
