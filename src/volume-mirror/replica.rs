//! The replica's end of a link.

use std::ops::Range;

use crate::checksums::{self, Mask, select};
use crate::{Disk, Doubt, Error, Hash, Header, Regions, Reply, Request};

/// A replica during one link. After an error the link must end.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Replica {
    header: Header,
    has_begun: bool,
    /// Whether it has had a commit during this link.
    is_in_sync: bool,
}

impl Replica {
    /// Returns a replica with the header of its disk, and its first message.
    pub fn new(header: Header) -> (Self, Reply) {
        let hello = Reply::Hello { pair: header.pair, epoch: header.epoch, dirty: header.dirty.bytes().to_vec() };
        (Self { header, has_begun: false, is_in_sync: false }, hello)
    }

    /// Executes a request. A primary may be an untrusted worker, so it cannot reach beyond the volume.
    pub fn handle<D: Disk>(&mut self, disk: &mut D, request: Request<'_>) -> Result<Option<Reply>, Error<D::Error>> {
        let is_inside =
            |offset: u64, length: u64| offset.checked_add(length).is_some_and(|end| end <= self.header.length);
        match request {
            Request::Begin { pair, epoch, generation, length, is_torn, is_unlimited } if !self.has_begun => {
                let old = self.header.clone();
                let (is_torn, epoch) =
                    if old.pair == pair { (is_torn || old.is_torn, old.epoch) } else { (true, epoch) };
                if old.pair != pair {
                    disk.clear_checksums()?;
                }
                // The bitmap stays until the disk has left its old pair, whose primary does not have those regions.
                let header = Header { is_alone: false, is_unrecorded: false, is_checkpoint: false, ..old };
                self.header = Header { pair, epoch, generation, is_torn, is_unlimited, ..header };
                disk.save(&self.header)?;
                // A longer replica would keep data where the primary later grows into zeros.
                if self.header.length > length {
                    forget(disk, length..self.header.length)?;
                    disk.flush_checksums()?;
                    disk.discard(length, self.header.length - length)?;
                    disk.flush()?;
                }
                (self.header.length, self.header.dirty, self.has_begun) = (length, Regions::default(), true);
                disk.save(&self.header)?;
            }
            _ if !self.has_begun => return Err(Error::Unexpected),
            Request::Write(offset, data) if is_inside(offset, data.len() as u64) => {
                forget(disk, offset..offset + data.len() as u64)?;
                disk.write(offset, data)?;
            }
            Request::Discard(offset, length) if is_inside(offset, length) => {
                forget(disk, offset..offset + length)?;
                disk.discard(offset, length)?;
            }
            Request::Grow(length) if length >= self.header.length => {
                self.header.length = length;
                disk.save(&self.header)?;
            }
            Request::Flush(number, epoch) => {
                disk.flush()?;
                if let Some(epoch) = epoch {
                    disk.flush_checksums()?;
                    self.is_in_sync = true;
                    (self.header.epoch, self.header.is_torn) = (epoch, false);
                    disk.save(&self.header)?;
                }
                return Ok(Some(Reply::Flushed(number)));
            }
            Request::Compare(region, expected, right) if region < self.header.length.div_ceil(D::REGION_BYTES) => {
                let (differing, set_aside) = self.compare(disk, region, &expected, right.unwrap_or(0))?;
                return Ok(Some(Reply::Compared(region, differing, right.and(Some(set_aside)))));
            }
            Request::Fetch(offset) if is_inside(offset, 1) => {
                let mut piece = vec![0; D::PIECE_BYTES as usize];
                disk.read(offset, &mut piece)?;
                return Ok(Some(Reply::Fetched(offset, piece)));
            }
            _ => return Err(Error::Unexpected),
        }
        Ok(None)
    }

    /// Returns the pieces that differ, and those of them that it has set aside because they may be the good ones.
    fn compare<D: Disk>(
        &self,
        disk: &mut D,
        region: u64,
        expected: &[Hash],
        right: Mask,
    ) -> Result<(Mask, Mask), D::Error> {
        let own = checksums::hashes(disk, region)?;
        let differing = select::<D>(|piece| expected.get(piece) != Some(&own[piece]));
        let (doubted, doubt) = if self.is_in_sync {
            // Each disk matches its own checksum if one of them has gone back in time.
            let stored = disk.checksums(region)?;
            let intact = select::<D>(|piece| stored[piece] == Some(own[piece]));
            (differing & (!right | intact), Doubt::Damage)
        } else {
            // A new replica has only zeros.
            let used = select::<D>(|piece| own[piece] != Hash::default());
            (differing & !right & used, Doubt::Resync)
        };
        if doubted != 0 {
            disk.set_aside(&Vec::from_iter(checksums::offsets::<D>(region, doubted)), doubt)?;
        }
        checksums::forget(disk, region, differing)?;
        checksums::learn(disk, region, !differing, &own)?;
        Ok((differing, doubted))
    }
}

fn forget<D: Disk>(disk: &mut D, bytes: Range<u64>) -> Result<(), D::Error> {
    checksums::touched::<D>(bytes).try_for_each(|(region, pieces)| checksums::forget(disk, region, pieces))
}
