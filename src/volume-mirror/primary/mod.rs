//! The primary: it serves the block device, and brings a replica up to date.
//!
//! ```text
//! Unlinked -> Greeting -> Sweeping (compares the dirty regions) -> Settling (a commit) -> InSync
//! ```

mod seeding;
mod sweep;

use std::collections::{BTreeMap, VecDeque};

use minicbor::{Decode, Encode};

use crate::evidence::{Claim, Evidence};
use crate::{Changes, Disk, Header, Regions, Reply, Request};

/// The bounds on the regions that are marked along with one that continues a sequential write. Each marking waits for
/// all that the disk has queued, but each marked region is compared after a crash, without its checksums.
const MIN_REGIONS_AHEAD: u64 = 3;
const MAX_REGIONS_AHEAD: u64 = 32;

/// A function that sends a message to the replica.
type Send<'a> = &'a mut dyn FnMut(Request<'_>);

/// A failure. Unless it is the disk's, it concerns only the link or the one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error<E> {
    /// The disk has failed.
    Disk(E),
    /// A message does not fit the state of the link, or a range lies beyond the volume.
    Unexpected,
    /// The replica is not the one that the quorum may have on record, and the primary is not alone.
    Unknown,
    /// The replica has writes that the primary lacks.
    Ahead,
}

impl<E> From<E> for Error<E> {
    fn from(error: E) -> Self {
        Self::Disk(error)
    }
}

/// The progress of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Phase {
    /// There is no link.
    #[default]
    #[n(0)]
    Unlinked,
    /// The replica has yet to say what it has.
    #[n(1)]
    Greeting,
    /// The replica gets all writes, and the regions that it lacks.
    #[n(2)]
    Sweeping,
    /// The replica has been sent everything. No flush completes without it, even if the primary is alone.
    #[n(3)]
    Settling,
    /// The replica has all synced writes, and the primary is not alone.
    #[n(4)]
    InSync,
}

/// The state of a primary, for its agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Status {
    /// The progress of the link.
    #[n(0)]
    pub phase: Phase,
    /// See [`Header::is_alone`].
    #[n(1)]
    pub is_alone: bool,
    /// Whether a flush waits for a replica that is not in sync.
    #[n(2)]
    pub is_blocked: bool,
    /// Whether a full comparison is running.
    #[n(3)]
    pub is_comparing: bool,
    /// The bytes of a replica in sync that have differed, and were overwritten.
    #[n(4)]
    pub repaired_bytes: u64,
    /// The bytes that were sent to catch up.
    #[n(5)]
    pub resent_bytes: u64,
    /// What else comparisons have found. A helper of level 10 does not say, and always lets the primary win.
    #[n(6)]
    pub findings: Option<Findings>,
    /// The regions in which a replica that catches up saves whatever differs. A helper of level 10 does not say.
    #[n(7)]
    pub suspect_regions: Option<u64>,
    /// See [`Header::is_unrecorded`]. A helper of level 10 does not say, and tracks no changes.
    #[n(8)]
    pub is_unrecorded: Option<bool>,
}

/// The bytes that have differed for another reason than a damaged replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct Findings {
    /// They were damaged on the primary, and were repaired from the replica.
    #[n(0)]
    pub healed_bytes: u64,
    /// Either disk may have been wrong, so the replica has set its version aside. [`Status::repaired_bytes`] counts them too.
    #[n(1)]
    pub undecided_bytes: u64,
    /// They still differ, since a replica of level 10 can neither send them nor set them aside.
    #[n(2)]
    pub unrepaired_bytes: u64,
    /// They are damaged on the primary, and a replica that was catching up did not have them either.
    #[n(3)]
    pub lost_bytes: u64,
}

impl Status {
    /// Returns whether a flush would complete.
    pub fn can_flush(&self) -> bool {
        self.is_alone || self.phase == Phase::InSync && !self.is_switching()
    }

    /// Returns whether it is between a [switch](Primary::switch) and the record of the new replica.
    pub fn is_switching(&self) -> bool {
        self.is_unrecorded == Some(true)
    }

    /// Returns whether the helper knows [`Primary::track`].
    pub fn can_track(&self) -> bool {
        self.is_unrecorded.is_some()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Link {
    phase: Phase,
    /// The number of the last flush that was sent, and of the last that was answered.
    sent: u64,
    flushed: u64,
    /// The regions that are being compared, and the first that is not sent yet.
    sweep: Option<(Regions, u64)>,
    comparing: VecDeque<Claim>,
    /// The offsets of the pieces that the replica has yet to send.
    fetching: VecDeque<u64>,
    /// The regions that may lack checksums, and are not in the sweep.
    unverified: Regions,
    /// The number of the commit that awaits its answer, and the regions that it may clear.
    commit: Option<(u64, Regions)>,
    /// The start of the running full comparison.
    comparison: Option<i64>,
}

/// The primary of a volume. After an [`Error::Disk`] it must not be used.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Primary {
    header: Header,
    link: Link,
    /// The pair that an unknown replica gets.
    new_pair: u64,
    /// The number of the last flush.
    flushes: u64,
    /// The device's flushes that are durable here, each with its number.
    waiting: VecDeque<(u64, u64)>,
    /// The regions written since the last [`clean`](Self::clean).
    touched: Regions,
    /// The changes that each copy lacks, by its ID.
    tracked: BTreeMap<u64, Changes>,
    evidence: Evidence,
    repaired_bytes: u64,
    resent_bytes: u64,
    findings: Findings,
}

impl Primary {
    /// Starts on a disk that is not torn, and makes what a killed predecessor has written durable.
    pub fn open<D: Disk>(disk: &mut D, header: Header, generation: u32) -> Result<Self, D::Error> {
        let header = Header { generation, ..header };
        disk.flush()?;
        disk.save(&header)?;
        Ok(Self {
            evidence: Evidence::new(&header),
            header,
            link: Link::default(),
            new_pair: 0,
            flushes: 0,
            waiting: VecDeque::new(),
            touched: Regions::default(),
            tracked: BTreeMap::new(),
            repaired_bytes: 0,
            resent_bytes: 0,
            findings: Findings::default(),
        })
    }

    /// Returns the header as it is on the disk.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the state for the agent.
    pub fn status(&self) -> Status {
        let (repaired_bytes, resent_bytes, phase) = (self.repaired_bytes, self.resent_bytes, self.link.phase);
        let has_replica = phase == Phase::InSync && !self.header.is_unrecorded;
        let is_blocked = !self.waiting.is_empty() && !has_replica && !self.header.is_alone;
        let (is_alone, is_comparing) = (self.header.is_alone, self.link.comparison.is_some());
        Status {
            phase,
            is_alone,
            is_blocked,
            is_comparing,
            repaired_bytes,
            resent_bytes,
            findings: Some(self.findings),
            suspect_regions: Some(self.evidence.suspect_count()),
            is_unrecorded: Some(self.header.is_unrecorded),
        }
    }

    /// Returns whether the replica owes an answer.
    pub fn awaits_reply(&self) -> bool {
        let is_comparing = !self.link.comparing.is_empty() || !self.link.fetching.is_empty();
        self.link.phase == Phase::Greeting || self.link.flushed < self.link.sent || is_comparing
    }

    /// Returns whether a commit awaits its answer, so that [`clean`](Self::clean) would do nothing.
    pub fn is_committing(&self) -> bool {
        self.link.commit.is_some()
    }

    /// Writes for the device.
    pub fn write<D: Disk>(
        &mut self,
        disk: &mut D,
        offset: u64,
        data: &[u8],
        send: Send<'_>,
    ) -> Result<(), Error<D::Error>> {
        self.mark(disk, offset, data.len() as u64)?;
        self.evidence.note_write(disk, offset..offset + data.len() as u64, self.is_sending())?;
        self.note_change::<D>(&(offset..offset + data.len() as u64));
        self.send(Request::Write(offset, data), send);
        Ok(disk.write(offset, data)?)
    }

    /// Discards for the device.
    pub fn discard<D: Disk>(
        &mut self,
        disk: &mut D,
        offset: u64,
        length: u64,
        send: Send<'_>,
    ) -> Result<(), Error<D::Error>> {
        self.mark(disk, offset, length)?;
        self.evidence.note_write(disk, offset..offset + length, self.is_sending())?;
        self.note_change::<D>(&(offset..offset + length));
        self.send(Request::Discard(offset, length), send);
        Ok(disk.discard(offset, length)?)
    }

    /// Starts a flush for the device. [`completed`](Self::completed) returns its `id` later.
    pub fn flush<D: Disk>(&mut self, disk: &mut D, id: u64, send: Send<'_>) -> Result<(), D::Error> {
        // Sent first, so that both disks work at once.
        let number = self.request_flush(None, send);
        disk.flush()?;
        self.waiting.push_back((id, number));
        Ok(())
    }

    /// Returns the next of the device's flushes that is complete.
    pub fn completed(&mut self) -> Option<u64> {
        let is_complete = |(_, number): &mut (u64, u64)| match self.link.phase {
            Phase::Unlinked | Phase::Greeting | Phase::Sweeping => self.header.is_alone,
            Phase::Settling => false,
            Phase::InSync => *number <= self.link.flushed && !self.header.is_unrecorded,
        };
        self.waiting.front_mut().is_some_and(is_complete).then(|| self.waiting.pop_front())?.map(|(id, _)| id)
    }

    /// Makes the volume at least `length` bytes long.
    pub fn grow<D: Disk>(&mut self, disk: &mut D, length: u64, send: Send<'_>) -> Result<(), D::Error> {
        self.header.length = self.header.length.max(length);
        disk.save(&self.header)?;
        self.send(Request::Grow(self.header.length), send);
        Ok(())
    }

    /// Lets flushes complete without a replica. A link that has begun ends, unless its replica is marked as torn and is
    /// still being swept.
    pub fn go_alone<D: Disk>(&mut self, disk: &mut D) -> Result<(), D::Error> {
        if self.link.phase >= if self.header.is_alone { Phase::Settling } else { Phase::Sweeping } {
            self.unlink();
        }
        self.header.is_alone = true;
        self.header.is_unrecorded = false;
        disk.save(&self.header)
    }

    /// Starts a link, in place of any other. `random` is not 0.
    pub fn link(&mut self, random: u64) {
        (self.link, self.new_pair) = (Link { phase: Phase::Greeting, ..Link::default() }, random);
    }

    /// Forgets the link.
    pub fn unlink(&mut self) {
        self.link = Link::default();
    }

    /// Handles a message of the replica. After an error the link must end.
    pub fn receive<D: Disk>(&mut self, disk: &mut D, reply: Reply, send: Send<'_>) -> Result<(), Error<D::Error>> {
        match reply {
            Reply::Hello { pair, epoch, dirty } if self.link.phase == Phase::Greeting => {
                self.begin(disk, &Header { pair, epoch, dirty: Regions::from_bytes(&dirty), ..Header::default() }, send)
            }
            Reply::Flushed(number) if number <= self.link.sent => {
                self.link.flushed = number.max(self.link.flushed);
                if let Some((_, regions)) = self.link.commit.take_if(|(commit, _)| *commit <= number) {
                    // The epoch first: a replica that is restored to the old one needs the regions.
                    (self.header.epoch, self.header.is_alone) = (self.header.epoch + 1, false);
                    disk.save(&self.header)?;
                    let cleared = regions.without(&self.touched);
                    self.header.dirty = self.header.dirty.without(&cleared);
                    disk.save(&self.header)?;
                    self.evidence.finish_commit();
                    self.link.unverified.add(&cleared);
                    self.link.phase = Phase::InSync;
                }
                Ok(())
            }
            Reply::Compared(region, differing, set_aside) => {
                let claim = self.link.comparing.pop_front().filter(|claim| claim.region == region);
                self.settle(disk, &claim.ok_or(Error::Unexpected)?, differing, set_aside, send)
            }
            Reply::Fetched(offset, piece) if self.link.fetching.front() == Some(&offset) => {
                self.link.fetching.pop_front();
                Ok(self.heal(disk, offset, &piece)?)
            }
            Reply::Busy => Ok(()),
            _ => Err(Error::Unexpected),
        }
    }

    /// Starts to clear the regions that were not written since the last call.
    pub fn clean<D: Disk>(&mut self, disk: &mut D, send: Send<'_>) -> Result<(), D::Error> {
        if self.link.phase != Phase::InSync || self.link.commit.is_some() {
            return Ok(());
        }
        let idle = self.header.dirty.without(&std::mem::take(&mut self.touched));
        // Even with nothing to clear: the epoch must advance under an app that keeps writing the same regions.
        if self.header.dirty.is_empty() { Ok(()) } else { self.commit(disk, idle, send) }
    }

    fn begin<D: Disk>(&mut self, disk: &mut D, theirs: &Header, send: Send<'_>) -> Result<(), Error<D::Error>> {
        let (count, header) = (self.header.length.div_ceil(D::REGION_BYTES), &mut self.header);
        let is_known = theirs.pair != 0 && theirs.pair == header.pair && theirs.epoch >= header.epoch;
        if theirs.is_ahead_of(header.pair, header.epoch) {
            return Err(Error::Ahead);
        } else if is_known && theirs.dirty.next(count).is_none() {
            header.dirty.add(&theirs.dirty);
            self.evidence.suspect(&theirs.dirty);
        } else if header.is_alone {
            let differs = |region: &u64| theirs.pair != 0 || !disk.is_hole(region * D::REGION_BYTES, D::REGION_BYTES);
            (0..count).filter(differs).for_each(|region| header.dirty.insert(region..region + 1));
            // If this disk was a replica that crashed, only its lost primary knew which checksums are outdated.
            if !self.evidence.has_committed() {
                disk.clear_checksums()?;
            }
            header.pair = self.new_pair;
        } else {
            return Err(Error::Unknown);
        }
        if std::mem::take(&mut header.is_checkpoint) {
            header.pair = self.new_pair;
        }
        // A hole that is not durable could turn back into data, in a region that is not marked.
        disk.flush()?;
        disk.save(header)?;
        let Header { pair, epoch, generation, length, is_alone: is_torn, is_unlimited, .. } = *header;
        send(Request::Begin { pair, epoch, generation, length, is_torn, is_unlimited });
        (self.link.phase, self.link.sweep) = (Phase::Sweeping, Some((header.dirty.clone(), 0)));
        self.link.unverified.insert(0..count);
        Ok(())
    }

    fn commit<D: Disk>(&mut self, disk: &mut D, regions: Regions, send: Send<'_>) -> Result<(), D::Error> {
        let number = self.request_flush(Some(self.header.epoch + 1), send);
        self.link.commit = Some((number, regions));
        self.evidence.start_commit();
        disk.flush_checksums()?;
        disk.flush()
    }

    fn request_flush(&mut self, epoch: Option<u64>, send: Send<'_>) -> u64 {
        self.flushes += 1;
        if self.is_sending() {
            self.link.sent = self.flushes;
            send(Request::Flush(self.flushes, epoch));
        }
        self.flushes
    }

    fn send(&self, request: Request<'_>, send: Send<'_>) {
        if self.is_sending() {
            send(request);
        }
    }

    fn is_sending(&self) -> bool {
        self.link.phase >= Phase::Sweeping
    }

    fn mark<D: Disk>(&mut self, disk: &mut D, offset: u64, length: u64) -> Result<(), Error<D::Error>> {
        let end = offset.checked_add(length).filter(|end| *end <= self.header.length).ok_or(Error::Unexpected)?;
        let (regions, dirty) = (offset / D::REGION_BYTES..end.div_ceil(D::REGION_BYTES), &mut self.header.dirty);
        self.touched.insert(regions.clone());
        if regions.clone().any(|region| !dirty.contains(region)) {
            let end = regions.end + regions_ahead(&self.touched, regions.start);
            dirty.insert(regions.start..end.min(self.header.length.div_ceil(D::REGION_BYTES)));
            disk.save(&self.header)?;
        }
        Ok(())
    }
}

/// Returns the number of regions to mark after a write in `region`: half as many as were written just before it.
fn regions_ahead(touched: &Regions, region: u64) -> u64 {
    let before = (0..region).rev().take(2 * MAX_REGIONS_AHEAD as usize);
    match before.take_while(|region| touched.contains(*region)).count() as u64 {
        0 => 0,
        run => (run / 2).max(MIN_REGIONS_AHEAD),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_sequential_write_marks_further_ahead() {
        let mut touched = Regions::default();
        touched.insert(10..500);
        let ahead = [0, 10, 11, 17, 30, 74, 500, 501].map(|region| regions_ahead(&touched, region));
        assert_eq!(ahead, [0, 0, 3, 3, 10, 32, 32, 0]);
    }
}
