//! The comparison of regions with the replica, and the repair of whichever disk is wrong.
//!
//! A sweep goes over the dirty regions while a replica catches up, over all regions in a full comparison, and over those
//! that lack checksums in a *verification*.

use crate::checksums::{self, Mask, is_zeros};
use crate::evidence::Claim;
use crate::{Disk, Doubt, Regions, Request};

use super::{Error, Phase, Primary, Send};

/// The comparisons that may await their answers.
const MAX_COMPARISONS: usize = 4;
/// The regions that one step of a verification may pass over. The device waits meanwhile.
const MAX_SKIPPED_REGIONS: usize = 512;

impl Primary {
    /// Starts a comparison of all regions, if the replica is in sync. `now` is in seconds since 1970.
    pub fn compare<D: Disk>(&mut self, now: i64) {
        if self.link.phase == Phase::InSync && self.link.comparison.is_none() {
            let mut all = Regions::default();
            all.insert(0..self.header.length.div_ceil(D::REGION_BYTES));
            self.link.sweep = Some((all, 0));
            self.link.comparison = Some(now);
        }
    }

    /// Starts to compare the regions that lack checksums, if the replica is in sync.
    pub fn verify(&mut self) {
        if self.link.phase == Phase::InSync && self.link.sweep.is_none() && !self.link.unverified.is_empty() {
            self.link.sweep = Some((std::mem::take(&mut self.link.unverified), 0));
        }
    }

    /// Returns whether a verification is running.
    pub fn is_verifying(&self) -> bool {
        self.link.phase == Phase::InSync && self.link.sweep.is_some() && self.link.comparison.is_none()
    }

    /// Returns whether the replica has yet to answer for a region.
    pub fn awaits_comparison(&self) -> bool {
        !self.link.comparing.is_empty()
    }

    /// Returns whether [`sweep`](Self::sweep) has something to do.
    pub fn can_sweep(&self) -> bool {
        let awaited = self.link.comparing.len();
        self.link.sweep.is_some() && (awaited == 0 || awaited < MAX_COMPARISONS && self.next_region().is_some())
    }

    /// Returns the region that [`sweep`](Self::sweep) looks at next.
    pub fn next_region(&self) -> Option<u64> {
        self.link.sweep.as_ref().and_then(|(regions, next)| regions.next(*next))
    }

    /// Compares the next region, or ends the sweep.
    pub fn sweep<D: Disk>(&mut self, disk: &mut D, send: Send<'_>) -> Result<(), D::Error> {
        for _ in 0..MAX_SKIPPED_REGIONS {
            if !self.can_sweep() {
                break;
            }
            let Some(region) = self.next_region() else { return self.end_sweep(disk, send) };
            self.link.sweep.iter_mut().for_each(|(_, next)| *next = region + 1);
            if !self.is_verifying() || lacks_checksums(disk, region)? {
                let claim = self.evidence.claim(disk, region)?;
                send(Request::Compare(region, claim.expected.clone(), Some(claim.right)));
                self.link.comparing.push_back(claim);
                break;
            }
        }
        Ok(())
    }

    fn end_sweep<D: Disk>(&mut self, disk: &mut D, send: Send<'_>) -> Result<(), D::Error> {
        self.link.sweep = None;
        if self.link.phase == Phase::Sweeping {
            self.link.phase = Phase::Settling;
            self.commit(disk, Regions::default(), send)?;
        } else if let Some(started) = self.link.comparison.take() {
            self.header.compared_at = started;
            disk.save(&self.header)?;
        }
        Ok(())
    }

    /// Acts on the replica's answer to a claim. `set_aside` is `None` if the replica is of level 10.
    pub(super) fn settle<D: Disk>(
        &mut self,
        disk: &mut D,
        claim: &Claim,
        differing: Mask,
        set_aside: Option<Mask>,
        send: Send<'_>,
    ) -> Result<(), Error<D::Error>> {
        let bytes = |pieces: Mask| checksums::offsets::<D>(claim.region, pieces).count() as u64 * D::PIECE_BYTES;
        self.evidence.learn(disk, claim, differing)?;

        let only_there = claim.wrong & !differing;
        if set_aside.is_some() {
            for offset in checksums::offsets::<D>(claim.region, only_there) {
                send(Request::Fetch(offset));
                self.link.fetching.push_back(offset);
            }
        } else {
            self.findings.unrepaired_bytes += bytes(only_there);
        }

        // A replica that catches up must get everything, even if it is too old to set anything aside.
        let mut resent = differing;
        if self.link.phase == Phase::InSync {
            let undecided = differing & set_aside.unwrap_or(0);
            resent &= claim.right | undecided;
            self.findings.undecided_bytes += bytes(undecided);
            self.findings.unrepaired_bytes += bytes(differing & !resent);
        } else {
            self.findings.lost_bytes += bytes(resent & claim.wrong);
        }
        // Neither disk matches these checksums, which would otherwise be reported by each comparison.
        checksums::forget(disk, claim.region, resent & claim.wrong)?;
        self.resend(disk, claim.region, resent, send)
    }

    /// Writes a piece that the replica has sent, if it matches a checksum that no write has made obsolete since.
    pub(super) fn heal<D: Disk>(&mut self, disk: &mut D, offset: u64, piece: &[u8]) -> Result<(), D::Error> {
        let index = (offset / D::PIECE_BYTES % D::REGION_PIECES) as usize;
        let checksum = disk.checksums(offset / D::REGION_BYTES)?[index];
        if piece.len() as u64 != D::PIECE_BYTES || checksum != Some(checksums::hash(piece)) {
            return Ok(());
        }
        disk.set_aside(&[offset], Doubt::Repair)?;
        // The region stays unmarked, so that its checksums still count if a crash interrupts this write.
        let length = self.piece_length::<D>(offset);
        self.note_change::<D>(&(offset..offset + length));
        disk.write(offset, &piece[..length as usize])?;
        disk.flush()?;
        self.findings.healed_bytes += length;
        Ok(())
    }

    /// Sends the present contents of some pieces.
    fn resend<D: Disk>(
        &mut self,
        disk: &mut D,
        region: u64,
        pieces: Mask,
        send: Send<'_>,
    ) -> Result<(), Error<D::Error>> {
        let mut buffer = Vec::new();
        for offset in checksums::offsets::<D>(region, pieces) {
            let length = self.piece_length::<D>(offset);
            if length == 0 {
                break;
            }
            self.mark(disk, offset, length)?;
            buffer.resize(length as usize, 0);
            disk.read(offset, &mut buffer)?;
            send(if is_zeros(&buffer) { Request::Discard(offset, length) } else { Request::Write(offset, &buffer) });
            *if self.link.phase == Phase::InSync { &mut self.repaired_bytes } else { &mut self.resent_bytes } += length;
        }
        // The app waits for the commit at the end, so little must be left for that to write.
        if pieces != 0 {
            self.request_flush(None, send);
        }
        Ok(())
    }

    /// Returns the part of a piece that lies within the volume.
    fn piece_length<D: Disk>(&self, offset: u64) -> u64 {
        D::PIECE_BYTES.min(self.header.length.saturating_sub(offset))
    }
}

fn lacks_checksums<D: Disk>(disk: &mut D, region: u64) -> Result<bool, D::Error> {
    Ok(!disk.is_hole(region * D::REGION_BYTES, D::REGION_BYTES) && disk.checksums(region)?.contains(&None))
}
