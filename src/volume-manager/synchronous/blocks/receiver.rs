//! Receives one round of a copy.

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::libc::O_NOFOLLOW;
use tokio::io::AsyncReadExt as _;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use skein_io::Stream;
use skein_volume_blockdev::{VolumeFile, open_noatime};
use skein_volume_mirror::Header;

use crate::manager::{POLL_INTERVAL, VolumeManager};
use crate::replication::MakeRoom;
use crate::run_detached;
use crate::transfer::answer;

use super::draft::DraftFile;
use super::sender::IDLE_TIMEOUT;
use super::wire::{self, Begin, Offered, Reply, Request};

const READ_BUFFER_BYTES: usize = 64 << 10;

/// A round that has been accepted.
pub struct Receiver {
    id: u64,
    path: PathBuf,
    draft: DraftFile,
    /// This node's replica, if it has ever had data.
    replica: Option<File>,
}

impl Receiver {
    /// Opens the copy at `path` for a round, or returns the refusal.
    pub fn open(
        begin: &Begin,
        path: &Path,
        replica: Option<&Path>,
        has_room: MakeRoom,
    ) -> io::Result<Result<Self, Reply>> {
        let replica = replica.filter(|file| VolumeFile::header(file).is_ok_and(|header| header.pair != 0));
        let replica = replica.map(|file| open_noatime(file, O_NOFOLLOW)).transpose()?;
        if begin.is_first {
            DraftFile::create(path)?;
            if !has_room(begin.stored_bytes) {
                return fs::remove_file(path).map(|()| Err(Reply::NoRoom(replica.is_some())));
            }
        } else if !VolumeFile::header(path).is_ok_and(|it| it.is_torn && it.pair != 0 && it.pair == begin.id) {
            return Ok(Err(Reply::Lacks));
        }
        let draft = DraftFile::open(path, begin.length, has_room)?;
        Ok(Ok(Self { id: begin.id, path: path.to_owned(), draft, replica }))
    }

    /// Receives the round. After a failure the copy is gone, since no round can continue it.
    pub(super) fn receive(mut self, mut stream: &UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        let received = self.run_protocol(stream);
        let reply = match &received {
            Ok(()) => Reply::Done,
            Err(error) if error.kind() == ErrorKind::StorageFull => Reply::NoRoom(self.replica.is_some()),
            Err(error) => Reply::Failed(error.to_string()),
        };
        if received.is_err() {
            self.delete().ok();
        }
        // Wait for the sender to close after reading the reply. Closing first could lose it in transit.
        wire::write(&mut stream, &reply).and_then(|()| io::copy(&mut stream, &mut io::sink())).ok();
        received
    }

    fn run_protocol(&mut self, mut stream: &UnixStream) -> io::Result<()> {
        wire::write(&mut stream, &Reply::Ready(self.replica.is_some()))?;
        let mut input = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        loop {
            let body = wire::read(&mut input)?;
            match wire::decode(&body)? {
                Request::Offer(offered) => {
                    wire::write(&mut stream, &Reply::Missing(self.take_from_replica(&offered)?))?;
                }
                Request::Write(offset, data) => self.draft.write(offset, data)?,
                Request::Discard(range) => self.draft.discard(&range)?,
                Request::End(None) => {
                    return self.draft.save(Header { pair: self.id, is_torn: true, ..Header::default() });
                }
                Request::End(Some(Header { pair, is_unlimited, compared_at, .. })) => {
                    let header = Header { pair, is_unlimited, compared_at, is_checkpoint: true, ..Header::default() };
                    return self.draft.save(header);
                }
            }
        }
    }

    /// Copies the offered ranges from the replica. Returns the positions of those that turn out wrong.
    fn take_from_replica(&mut self, offered: &[Offered]) -> io::Result<Vec<u32>> {
        let mut missing = Vec::new();
        let mut buffer = Vec::new();
        for (at, Offered { range, hash }) in (0..).zip(offered) {
            self.draft.copy(self.replica.as_ref().ok_or_else(wire::invalid)?, range)?;
            // The replica keeps changing, so only the copy itself can be judged.
            wire::read_range(self.draft.file(), range, &mut buffer)?;
            missing.extend((wire::hash(&buffer) != *hash).then_some(at));
        }
        Ok(missing)
    }

    /// A later attempt may have taken the path. If one does so just now, its next round is refused.
    fn delete(&self) -> io::Result<()> {
        let is_own = fs::symlink_metadata(&self.path)?.ino() == self.draft.file().metadata()?.ino();
        if is_own { fs::remove_file(&self.path) } else { Ok(()) }
    }
}

impl Begin {
    /// Reads the first message of a round.
    pub async fn read(stream: &mut Stream) -> io::Result<Self> {
        let read = async {
            let mut body = wire::buffer(stream.read_u32().await?)?;
            stream.read_exact(&mut body).await?;
            wire::decode(&body)
        };
        timeout(POLL_INTERVAL, read).await?
    }
}

impl VolumeManager {
    /// Receives a round until `end`, or sends the refusal. The volume's `lock` is released first, since a link or a
    /// takeover must not wait for a copy.
    pub(crate) async fn receive_round(
        &self,
        accepted: io::Result<Result<Receiver, Reply>>,
        lock: OwnedMutexGuard<()>,
        stream: Stream,
        end: impl Future<Output = ()>,
    ) -> io::Result<()> {
        drop(lock);
        let receiver = match accepted {
            Ok(Ok(receiver)) => receiver,
            Ok(Err(reply)) => return answer(stream, &wire::frame(&reply)?).await,
            Err(error) => {
                return answer(stream, &wire::frame(&Reply::Failed(error.to_string()))?).await.and(Err(error));
            }
        };
        let (local_end, thread_end) = UnixStream::pair()?;
        self.relay_within(0, end, local_end, stream, run_detached(move || receiver.receive(&thread_end))).await
    }
}
