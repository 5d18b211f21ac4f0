//! Sends one round of a copy to another node.

use std::fs::File;
use std::io::{self, BufWriter, Error, ErrorKind, Write as _};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use nix::libc::O_NOFOLLOW;

use skein_io::VolumeOp;
use skein_state::storage::VolumeBinding;
use skein_volume_blockdev::open_noatime;
use skein_volume_mirror::{HEADER_BYTES, Header};

use crate::manager::VolumeManager;
use crate::run_detached;

use super::wire::{self, Begin, Offered, Reply, Request};
use super::{Round, is_hole, stored_bytes};

/// The most ranges and bytes between two answers of the receiver.
const BATCH_RANGES: usize = 1_024;
const BATCH_BYTES: u64 = 16 << 20;
/// Time without progress after which either end gives up. The other may be flushing a slow disk.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Length limit of the receiver's error text.
const MAX_ERROR_CHARS: usize = 300;

/// One round for another node.
#[derive(Clone)]
pub struct Transfer {
    /// The volume file to read.
    pub source: PathBuf,
    /// See [`Begin::id`].
    pub id: u64,
    pub round: Round,
    /// See [`Begin::checkpoint`].
    pub checkpoint: Option<u64>,
    /// The header, if this round completes a checkpoint.
    pub header: Option<Header>,
}

/// The result of a round that has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The round is durable there.
    Sent,
    /// See [`Reply::HasIt`].
    HasIt,
    /// See [`Reply::Lacks`].
    Lacks,
    /// See [`Reply::NoRoom`].
    NoRoom { has_replica: bool },
}

impl Outcome {
    /// Fails unless it is the `expected` one.
    pub fn require(self, expected: Self) -> io::Result<()> {
        match self {
            _ if self == expected => Ok(()),
            Self::NoRoom { .. } => Err(Error::new(ErrorKind::StorageFull, "its disk has no room for it")),
            Self::Lacks => Err(Error::other("it has lost its part of the copy")),
            Self::Sent | Self::HasIt => Err(wire::invalid()),
        }
    }
}

impl VolumeManager {
    /// Sends a round to `node`, and aborts it at `end`. Like the link, it is exempt from the bandwidth limit.
    pub(crate) async fn send_round(
        &self,
        binding: &VolumeBinding,
        (node, op): (&str, VolumeOp),
        transfer: Transfer,
        end: impl Future<Output = ()>,
    ) -> io::Result<Outcome> {
        let mut end = std::pin::pin!(end);
        let stream = tokio::select! {
            stream = self.call(binding, node, op) => stream?,
            () = &mut end => return Err(Error::other("the copy was interrupted")),
        };
        let (local_end, thread_end) = UnixStream::pair()?;
        self.relay_within(0, end, local_end, stream, run_detached(move || transfer.send(&thread_end))).await
    }
}

impl Transfer {
    pub(super) fn send(&self, stream: &UnixStream) -> io::Result<Outcome> {
        stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        let source = open_noatime(&self.source, O_NOFOLLOW)?;
        let begin = Begin {
            id: self.id,
            is_first: matches!(self.round, Round::First),
            length: source.metadata()?.len().saturating_sub(HEADER_BYTES),
            stored_bytes: stored_bytes(&source)?,
            checkpoint: self.checkpoint,
        };
        let mut sender =
            Sender { source: &source, out: BufWriter::new(stream), buffer: Vec::new(), is_offering: false };
        sender.is_offering = match sender.ask(&begin)? {
            Reply::Ready(has_replica) => has_replica,
            other => return outcome(other),
        };
        let mut ranges = self.round.ranges(&source);
        loop {
            let batch = next_batch(&mut ranges, begin.length)?;
            if batch.is_empty() {
                return outcome(sender.ask(&Request::End(self.header.clone()))?);
            }
            if let Some(refusal) = sender.send_batch(batch)? {
                return outcome(refusal);
            }
        }
    }
}

struct Sender<'a> {
    source: &'a File,
    out: BufWriter<&'a UnixStream>,
    buffer: Vec<u8>,
    /// Whether the receiver may have the blocks already.
    is_offering: bool,
}

impl Sender<'_> {
    /// Returns the reply with which the receiver has ended the round, if it has.
    fn send_batch(&mut self, batch: Vec<Range<u64>>) -> io::Result<Option<Reply>> {
        let mut offered = Vec::new();
        for range in batch {
            if is_hole(self.source, &range)? {
                wire::write(&mut self.out, &Request::Discard(range))?;
            } else if self.is_offering {
                wire::read_range(self.source, &range, &mut self.buffer)?;
                offered.push(Offered { range, hash: wire::hash(&self.buffer) });
            } else {
                self.write(&range)?;
            }
        }
        let ranges = Vec::from_iter(offered.iter().map(|it| it.range.clone()));
        // Even an empty offer shows whether the receiver goes on.
        let missing = match self.ask(&Request::Offer(offered))? {
            Reply::Missing(missing) if missing.len() <= ranges.len() => missing,
            other => return Ok(Some(other)),
        };
        for at in missing {
            self.write(ranges.get(at as usize).ok_or_else(wire::invalid)?)?;
        }
        Ok(None)
    }

    fn write(&mut self, range: &Range<u64>) -> io::Result<()> {
        wire::read_range(self.source, range, &mut self.buffer)?;
        wire::write(&mut self.out, &Request::Write(range.start, &self.buffer))
    }

    fn ask(&mut self, message: &impl minicbor::Encode<()>) -> io::Result<Reply> {
        wire::write(&mut self.out, message)?;
        self.out.flush()?;
        wire::decode(&wire::read(self.out.get_mut())?)
    }
}

/// Takes the next ranges. Those beyond `length` were written after the round began, and so are in the next.
fn next_batch(ranges: &mut dyn Iterator<Item = io::Result<Range<u64>>>, length: u64) -> io::Result<Vec<Range<u64>>> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while batch.len() < BATCH_RANGES
        && bytes < BATCH_BYTES
        && let Some(range) = ranges.next().transpose()?
    {
        if range.start < length {
            bytes += range.end - range.start;
            batch.push(range.start..range.end.min(length));
        }
    }
    Ok(batch)
}

fn outcome(reply: Reply) -> io::Result<Outcome> {
    match reply {
        Reply::Done => Ok(Outcome::Sent),
        Reply::HasIt => Ok(Outcome::HasIt),
        Reply::Lacks => Ok(Outcome::Lacks),
        Reply::NoRoom(has_replica) => Ok(Outcome::NoRoom { has_replica }),
        Reply::Failed(why) => {
            Err(Error::other(String::from_iter(why.chars().filter(|it| !it.is_control()).take(MAX_ERROR_CHARS))))
        }
        Reply::Ready(_) | Reply::Missing(_) => Err(wire::invalid()),
    }
}
