//! A FUSE file system that is one file, in protocol 7.28 of `linux/fuse.h`.
//!
//! The FUSE libraries own their thread and its loop. The helper instead polls this device together with its link, so
//! that a commit wakes no second thread.

use std::fs::File;
use std::io::{self, Error, ErrorKind, IoSlice, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::libc;
use nix::mount::{MsFlags, mount};
use rustix::io::Errno;

use crate::MAX_LENGTH;
use crate::splice::Pipe;

/// The largest read or write.
pub const MAX_IO_BYTES: usize = 256 << 10;
/// The smallest read or write that counts as bulk data.
pub const MIN_BULK_BYTES: usize = 128 << 10;
const PAGE_BYTES: usize = 4_096;
/// The sizes of `fuse_in_header`, `fuse_write_in` and `fuse_out_header`.
const IN_BYTES: usize = 40;
const WRITE_IN_BYTES: usize = 40;
const OUT_BYTES: usize = 16;

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;
const FALLOCATE: u32 = 43;
/// `FUSE_BIG_WRITES`, `FUSE_ASYNC_DIO` and `FUSE_MAX_PAGES`.
const INIT_FLAGS: u32 = 1 << 5 | 1 << 15 | 1 << 22;

/// A request that concerns the blocks.
pub enum Operation<'a> {
    /// An offset and a length.
    Read(u64, usize),
    Write(u64, &'a [u8]),
    Discard(u64, u64),
    Flush,
}

pub struct Fuse(pub File);

impl Fuse {
    /// Mounts the file system on a file.
    pub fn mount(on: &Path) -> io::Result<Self> {
        let device = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/fuse")?;
        let options = format!("fd={},rootmode=100600,user_id=0,group_id=0,max_read={MAX_IO_BYTES}", device.as_raw_fd());
        mount(Some("skein"), on, Some("fuse.skein"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some(options.as_str()))?;
        Ok(Self(device))
    }

    pub fn buffer() -> Vec<u8> {
        vec![0; MAX_IO_BYTES + PAGE_BYTES]
    }

    /// Reads a request, and returns it with its id unless it was answered here. Fails with `ENODEV` once the file is
    /// unmounted and closed.
    pub fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<Option<(u64, Operation<'a>)>> {
        let length = match (&self.0).read(buffer) {
            // The last is a request that was withdrawn.
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted | ErrorKind::NotFound) =>
            {
                return Ok(None);
            }
            read => read?,
        };
        let request = &buffer[..length];
        let (opcode, id) = (u32::from_ne_bytes(field(request, 4)?), u64::from_ne_bytes(field(request, 8)?));
        // `fuse_read_in`, `fuse_write_in` and `fuse_fallocate_in` all start with a handle, an offset and a length.
        let offset = || field(request, IN_BYTES + 8).map(u64::from_ne_bytes);
        let operation = match opcode {
            READ => Operation::Read(offset()?, u32::from_ne_bytes(field(request, IN_BYTES + 16)?) as usize),
            WRITE => Operation::Write(offset()?, request.get(IN_BYTES + WRITE_IN_BYTES..).unwrap_or_default()),
            // The loop driver only punches holes and zeroes ranges.
            FALLOCATE => Operation::Discard(offset()?, u64::from_ne_bytes(field(request, IN_BYTES + 16)?)),
            FSYNC => Operation::Flush,
            FORGET | BATCH_FORGET | INTERRUPT => return Ok(None),
            _ => return self.reply(id, fixed_reply(opcode).as_deref().ok_or(Errno::NOSYS)).map(|()| None),
        };
        Ok(Some((id, operation)))
    }

    pub fn reply(&self, id: u64, result: Result<&[u8], Errno>) -> io::Result<()> {
        let data = result.unwrap_or_default();
        let header = out_header(id, data.len(), result.err());
        match (&self.0).write_vectored(&[IoSlice::new(&header), IoSlice::new(data)]) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Answers a read with a range of a file, through the caller's `pipe`, which is created as needed.
    ///
    /// Returns false without an answer if the range cannot be spliced: it may end after the file, the disk may have
    /// failed, or its file system may not splice. An ordinary read tells those apart.
    pub fn reply_from(
        &self,
        id: u64,
        file: &File,
        offset: u64,
        length: usize,
        pipe: &mut Option<Pipe>,
    ) -> io::Result<bool> {
        let empty = pipe.take().map_or_else(|| Pipe::new(MAX_IO_BYTES), Ok);
        let filled = empty.and_then(|empty| empty.fill(&out_header(id, length, None), file, offset, length));
        let Ok(message) = filled else { return Ok(false) };
        match message.send(&self.0) {
            Ok(emptied) => *pipe = Some(emptied),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            // The request is still open, since the device has not read the header.
            Err(error) if error.kind() == ErrorKind::OutOfMemory => return Ok(false),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Returns `fuse_write_out`.
    pub fn written(length: usize) -> [u8; 8] {
        let mut out = [0; 8];
        put(&mut out, 0, &(length as u32).to_ne_bytes());
        out
    }
}

/// Returns `fuse_out_header` for a reply with `length` bytes after it.
fn out_header(id: u64, length: usize, error: Option<Errno>) -> [u8; OUT_BYTES] {
    let mut header = [0; OUT_BYTES];
    put(&mut header, 0, &((OUT_BYTES + length) as u32).to_ne_bytes());
    put(&mut header, 4, &error.map_or(0, |errno| -errno.raw_os_error()).to_ne_bytes());
    put(&mut header, 8, &id.to_ne_bytes());
    header
}

fn fixed_reply(opcode: u32) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    match opcode {
        INIT => {
            out.resize(64, 0);
            for (at, value) in [(0, 7), (4, 28), (12, INIT_FLAGS), (20, MAX_IO_BYTES as u32), (24, 1)] {
                put(&mut out, at, &value.to_ne_bytes());
            }
            put(&mut out, 28, &((MAX_IO_BYTES / PAGE_BYTES) as u16).to_ne_bytes());
        }
        GETATTR => {
            // The device has the largest size, so that only the file system has to grow.
            out.resize(104, 0);
            for (at, value) in [(0, u64::from(u32::MAX)), (16, 1), (24, MAX_LENGTH)] {
                put(&mut out, at, &value.to_ne_bytes());
            }
            for (at, value) in [(76, libc::S_IFREG | 0o600), (80, 1), (96, PAGE_BYTES as u32)] {
                put(&mut out, at, &value.to_ne_bytes());
            }
        }
        STATFS => {
            // The loop driver takes the granularity of discards from the block size.
            out.resize(80, 0);
            for (at, value) in [(40, PAGE_BYTES as u32), (44, 255), (48, PAGE_BYTES as u32)] {
                put(&mut out, at, &value.to_ne_bytes());
            }
        }
        OPEN => out.resize(16, 0),
        RELEASE => {}
        _ => return None,
    }
    Some(out)
}

fn field<const N: usize>(request: &[u8], at: usize) -> io::Result<[u8; N]> {
    request.get(at..).and_then(<[u8]>::first_chunk).copied().ok_or_else(|| Error::other("a FUSE request is too short"))
}

fn put(out: &mut [u8], at: usize, bytes: &[u8]) {
    out[at..][..bytes.len()].copy_from_slice(bytes);
}
