//! Sends a range of a file with `splice`, which passes on references to its cached pages and so saves one of two copies.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;

use rustix::pipe::{self, PipeFlags, SpliceFlags};

/// A pipe that is empty. Each step takes it by value, so one that a failure has left partly filled is never used again.
pub struct Pipe {
    reader: OwnedFd,
    writer: OwnedFd,
}

/// A pipe that holds one whole message.
pub struct Message {
    pipe: Pipe,
    length: usize,
}

impl Pipe {
    /// Creates a pipe for messages with up to `capacity` bytes of a file.
    pub fn new(capacity: usize) -> io::Result<Self> {
        let (reader, writer) = pipe::pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        // A pipe counts pages. The header takes one and an unaligned range another, and sizes are powers of two.
        pipe::fcntl_setpipe_size(&writer, 2 * capacity)?;
        Ok(Self { reader, writer })
    }

    /// Fills the pipe with a header of less than a page and a range of a file. Fails if the file ends before the range.
    pub fn fill(self, header: &[u8], file: &File, mut offset: u64, length: usize) -> io::Result<Message> {
        rustix::io::write(&self.writer, header)?;
        let mut missing = length;
        while missing > 0 {
            match pipe::splice(file, Some(&mut offset), &self.writer, None, missing, SpliceFlags::NONBLOCK)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                moved => missing -= moved,
            }
        }
        Ok(Message { pipe: self, length: header.len() + length })
    }
}

impl Message {
    /// Sends the message in one call, as a FUSE device requires.
    pub fn send(self, to: &File) -> io::Result<Pipe> {
        // Without `SPLICE_F_MOVE` the device copies the pages, so a later write to the file cannot change what was read.
        let sent = pipe::splice(&self.pipe.reader, None, to, None, self.length, SpliceFlags::empty())?;
        if sent == self.length { Ok(self.pipe) } else { Err(ErrorKind::WriteZero.into()) }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[test]
    fn a_message_has_the_whole_range_or_is_not_made() {
        const CAPACITY: usize = 256 << 10;
        let dir = tempfile::tempdir().unwrap();
        let mut content = Vec::from_iter((0..CAPACITY).map(|at| (at % 251) as u8));
        let file = tempfile::tempfile_in(&dir).unwrap();
        file.write_all_at(&content, 0).unwrap();
        // The range is not aligned to pages, and ends in a hole.
        content.resize(CAPACITY + 512, 0);
        file.set_len(content.len() as u64).unwrap();

        let path = dir.path().join("sent");
        let message = Pipe::new(CAPACITY).unwrap().fill(b"header", &file, 512, CAPACITY).unwrap();
        let pipe = message.send(&File::create(&path).unwrap()).unwrap();
        assert!(fs::read(path).unwrap() == [b"header", &content[512..]].concat());
        assert!(pipe.fill(b"header", &file, 1_024, CAPACITY).is_err());
    }
}
