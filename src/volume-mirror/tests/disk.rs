//! A disk in memory, whose pieces are single bytes.

use std::sync::LazyLock;

use super::world::Flaw;
use crate::{Disk, Doubt, Hash, Header, checksums};

/// The largest volume.
pub const BYTES: usize = 12;
/// The value of a byte that has rotted. The app writes only smaller ones.
pub const ROTTEN: u8 = 63;

/// The hash of each value.
static HASHES: LazyLock<Vec<Hash>> = LazyLock::new(|| (0..=ROTTEN).map(|value| checksums::hash(&[value])).collect());

/// A source of decisions: it returns a number below its argument.
pub type Choose<'a> = &'a mut dyn FnMut(usize) -> usize;

/// The values that each byte may have, as bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Values(pub [u64; BYTES]);

impl Values {
    /// Allows just these contents. A rotten byte stands for any value.
    pub fn of(bytes: &[u8; BYTES]) -> Self {
        Self(bytes.map(|byte| if byte == ROTTEN { u64::MAX } else { 1 << byte }))
    }

    /// Returns whether all of `other` is allowed, or rotten.
    pub fn allow(&self, other: &Self) -> bool {
        self.0.iter().zip(other.0).all(|(own, other)| other & !own & !(1 << ROTTEN) == 0)
    }
}

/// The end of a helper in the middle of its work.
#[derive(Debug)]
pub struct Cut;

#[derive(Clone, Debug, Hash)]
pub struct Memory {
    pub header: Header,
    pub bytes: [u8; BYTES],
    /// The values that a power cut may leave.
    pub durable: Values,
    /// The number of changes that succeed before a [`Cut`].
    pub fuse: Option<usize>,
    /// The value whose hash each byte has as its checksum, now and at their last flush.
    pub checksums: [Option<u8>; BYTES],
    pub flushed_checksums: [Option<u8>; BYTES],
    /// The values that were set aside, as bits.
    pub set_aside: Values,
    /// The value that each rotten byte has lost.
    pub lost: [u8; BYTES],
    pub flaw: Option<Flaw>,
}

impl Memory {
    pub fn new(header: Header) -> Self {
        Self {
            header,
            bytes: [0; _],
            durable: Values([1; _]),
            fuse: None,
            checksums: [None; _],
            flushed_checksums: [None; _],
            set_aside: Values([0; _]),
            lost: [0; _],
            flaw: None,
        }
    }

    /// Changes a byte without a write.
    pub fn rot(&mut self, at: usize) {
        if self.bytes[at] != ROTTEN {
            self.lost[at] = self.bytes[at];
        }
        self.bytes[at] = ROTTEN;
        self.durable.0[at] = 1 << ROTTEN;
    }

    /// Loses any subset of the unflushed writes.
    pub fn cut_power(&mut self, choose: Choose<'_>) {
        for (byte, values) in self.bytes.iter_mut().zip(&mut self.durable.0).filter(|it| it.1.count_ones() > 1) {
            let index = choose(values.count_ones() as usize);
            *byte = (0..64).filter(|value| *values & 1 << value != 0).nth(index).unwrap();
            *values = 1 << *byte;
        }
        for (checksum, flushed) in self.checksums.iter_mut().zip(&mut self.flushed_checksums) {
            if checksum != flushed && choose(2) == 0 {
                *checksum = *flushed;
            }
            *flushed = *checksum;
        }
    }

    fn burn(&mut self) -> Result<(), Cut> {
        self.fuse = self.fuse.map(|left| left.checked_sub(1).ok_or(Cut)).transpose()?;
        Ok(())
    }
}

impl Disk for Memory {
    type Error = Cut;
    const BLOCK_BYTES: u64 = 1;
    const PIECE_BYTES: u64 = 1;
    const REGION_PIECES: u64 = 2;

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), Cut> {
        buffer.copy_from_slice(&self.bytes[offset as usize..][..buffer.len()]);
        Ok(())
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), Cut> {
        for (at, value) in (offset as usize..).zip(data) {
            self.burn()?;
            self.bytes[at] = *value;
            self.lost[at] = 0;
            self.durable.0[at] |= 1 << value;
        }
        Ok(())
    }

    fn discard(&mut self, offset: u64, length: u64) -> Result<(), Cut> {
        self.write(offset, &[0; BYTES][..length as usize])
    }

    fn flush(&mut self) -> Result<(), Cut> {
        let durable = Values(self.bytes.map(|byte| 1 << byte));
        if durable != self.durable {
            self.burn()?;
            self.durable = durable;
        }
        Ok(())
    }

    fn save(&mut self, header: &Header) -> Result<(), Cut> {
        if self.header.dirty != header.dirty {
            self.burn()?;
            self.header.dirty.clone_from(&header.dirty);
        }
        if self.header != *header {
            self.burn()?;
            self.header.clone_from(header);
        }
        Ok(())
    }

    fn is_hole(&mut self, offset: u64, length: u64) -> bool {
        self.bytes[offset as usize..][..length as usize].iter().all(|byte| *byte == 0)
    }

    fn checksums(&mut self, region: u64) -> Result<Vec<Option<Hash>>, Cut> {
        let row = &self.checksums[(region * Self::REGION_BYTES) as usize..][..Self::REGION_BYTES as usize];
        Ok(row.iter().map(|value| value.map(|value| HASHES[value as usize])).collect())
    }

    fn set_checksums(&mut self, region: u64, checksums: &[Option<Hash>]) -> Result<(), Cut> {
        self.burn()?;
        for (at, checksum) in ((region * Self::REGION_BYTES) as usize..).zip(checksums) {
            if checksum.is_some() || self.flaw != Some(Flaw::KeepsChecksums) {
                self.checksums[at] = checksum.map(|hash| HASHES.iter().position(|it| *it == hash).unwrap() as u8);
            }
            // Both disks have had the rot, so only the image of an old disk can bring the value back.
            if self.checksums[at] == Some(ROTTEN) {
                self.lost[at] = 0;
            }
        }
        Ok(())
    }

    fn flush_checksums(&mut self) -> Result<(), Cut> {
        if self.flushed_checksums != self.checksums {
            self.burn()?;
            self.flushed_checksums = self.checksums;
        }
        Ok(())
    }

    fn clear_checksums(&mut self) -> Result<(), Cut> {
        self.checksums = [None; _];
        self.flush_checksums()
    }

    fn set_aside(&mut self, offsets: &[u64], doubt: Doubt) -> Result<(), Cut> {
        for at in offsets.iter().map(|offset| *offset as usize) {
            self.burn()?;
            // No invariant may rest on what a primary saves, since it does so only if there is room.
            if self.flaw != Some(Flaw::SetsNothingAside) && doubt != Doubt::Repair {
                self.set_aside.0[at] |= 1 << self.bytes[at];
            }
        }
        Ok(())
    }
}
