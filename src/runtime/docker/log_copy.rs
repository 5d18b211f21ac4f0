//! Copies a container's log from the files of Docker's `local` driver into a file in the kubelet's (CRI) format.
//!
//! The driver `json-file` could be linked instead, but it replaces every byte that is not UTF-8. The `local` driver
//! writes each entry as a protobuf message between two copies of its length (moby's `daemon/logger/local`).

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use cap_std::ambient_authority;
use cap_std::fs::{Dir, OpenOptions, OpenOptionsExt};
use jiff::Timestamp;
use nix::fcntl::OFlag;
use prost::Message;

use skein_io::safe_fs::ignore_not_found;

/// Size in bytes at which a copy is rotated. One older file is kept.
const MAX_FILE_BYTES: u64 = 5 << 20;
/// Number of bytes read at once. Docker splits lines at 16 KiB, so this holds several entries.
const BATCH_BYTES: usize = 64 << 10;
/// Number of batches copied in one call, so that one container cannot hold up the others.
const MAX_BATCHES: usize = 32;

/// Returns the file to which the `local` driver writes. Docker does not report it.
pub fn local_log(docker_root: &Path, container: &str) -> PathBuf {
    docker_root.join("containers").join(container).join("local-logs/container.log")
}

/// Returns the name of a log file after its rotation.
pub fn rotated(path: &Path) -> PathBuf {
    path.with_added_extension("1")
}

/// The `LogEntry` of Docker's log drivers.
#[derive(Message)]
struct Entry {
    #[prost(string, tag = "1")]
    stream: String,
    #[prost(int64, tag = "2")]
    nanoseconds: i64,
    #[prost(bytes = "vec", tag = "3")]
    line: Vec<u8>,
    #[prost(message, optional, tag = "5")]
    part: Option<Part>,
}

impl Entry {
    fn time(&self) -> Timestamp {
        Timestamp::from_nanosecond(self.nanoseconds.into()).unwrap_or_default()
    }
}

/// The position of an entry in a line that was split.
#[derive(Message)]
struct Part {
    #[prost(bool, tag = "1")]
    is_last: bool,
}

/// The progress of one container's copy.
pub struct LogCopy {
    source: PathBuf,
    /// The directory that the copy must not leave, and its path in there.
    dir: PathBuf,
    name: PathBuf,
    /// The file being read, which Docker may have rotated since, and the position in it.
    reading: Option<(File, u64)>,
    /// The time of the last entry that an earlier process copied. Cleared at the first later entry.
    copied_until: Option<Timestamp>,
}

impl LogCopy {
    /// Creates the copy, or continues the one of an earlier process.
    pub fn open(source: PathBuf, dir: PathBuf, name: PathBuf) -> io::Result<Self> {
        let mut copy = Self { source, dir, name, reading: None, copied_until: None };
        copy.copied_until = last_time(&copy.target()?)?;
        for path in [rotated(&copy.source), copy.source.clone()] {
            let Some(file) = ignore_not_found(File::open(path))? else { continue };
            // Most logs have not changed while the agent was down, and need not be read again.
            let is_copied = copy.copied_until.zip(last_entry_time(&file)?).is_some_and(|(until, last)| last <= until);
            let position = if is_copied { file.metadata()?.len() } else { 0 };
            copy.reading = Some((file, position));
            if !is_copied {
                break;
            }
        }
        Ok(copy)
    }

    /// Copies new entries. Returns whether more may be waiting.
    pub fn advance(&mut self) -> io::Result<bool> {
        for _ in 0..MAX_BATCHES {
            // Look before reading, or entries written just before a rotation would be lost.
            let current = ignore_not_found(fs::metadata(&self.source))?.map(|found| found.ino());
            if self.copy_batch()? {
                continue;
            }
            let reading = self.reading.as_ref().map(|(file, _)| file.metadata()).transpose()?;
            if current.is_none() || current == reading.as_ref().map(MetadataExt::ino) {
                return Ok(false);
            }
            let was_rotated_twice = reading.is_some_and(|found| found.nlink() == 0);
            let next = if was_rotated_twice { rotated(&self.source) } else { self.source.clone() };
            self.reading = ignore_not_found(File::open(next))?.map(|file| (file, 0));
        }
        Ok(true)
    }

    /// Returns whether there was anything to copy. Leaves an incomplete entry for the next call.
    fn copy_batch(&mut self) -> io::Result<bool> {
        let Some((file, position)) = &self.reading else { return Ok(false) };
        let (text, used) = convert_at(file, *position, &mut self.copied_until)?;
        if !text.is_empty() {
            self.append(&text)?;
        }
        self.reading.iter_mut().for_each(|(_, position)| *position += used as u64);
        Ok(used > 0)
    }

    fn append(&self, text: &[u8]) -> io::Result<()> {
        let mut target = self.target()?;
        if target.metadata()?.len() >= MAX_FILE_BYTES {
            let dir = Dir::open_ambient_dir(&self.dir, ambient_authority())?;
            dir.rename(&self.name, &dir, rotated(&self.name))?;
            target = self.target()?;
        }
        let length = target.metadata()?.len();
        // The batch is written again, so a full disk must not leave a part of it.
        target.write_all(text).inspect_err(|_| drop(target.set_len(length)))
    }

    /// Opens the copy. Log shippers may write to its directory, so it may have been replaced by a symlink or a pipe.
    fn target(&self) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).append(true).create(true).mode(0o640);
        options.custom_flags((OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits());
        let file = Dir::open_ambient_dir(&self.dir, ambient_authority())?.open_with(&self.name, &options)?.into_std();
        if file.metadata()?.is_file() { Ok(file) } else { Err(ErrorKind::InvalidInput.into()) }
    }
}

/// Formats a batch of the entries at `position` that are later than `copied_until`. Returns how many bytes it took,
/// which is 0 at the end of the file.
pub fn convert_at(file: &File, position: u64, copied_until: &mut Option<Timestamp>) -> io::Result<(Vec<u8>, usize)> {
    let waiting = file.metadata()?.len().saturating_sub(position);
    let mut bytes = vec![0; usize::try_from(waiting).unwrap_or(usize::MAX).min(BATCH_BYTES)];
    file.read_exact_at(&mut bytes, position)?;
    let (text, used) = convert(&bytes, copied_until);
    // A power cut can leave garbage, after which entries are found again by trying each position.
    let used = if used == 0 && bytes.len() == BATCH_BYTES { next_entry(&bytes) } else { used };
    Ok((text, used))
}

/// Splits off the first entry's message, if it is complete and its two lengths agree.
fn split_entry(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (message, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    Some((message, rest.strip_prefix(length)?)).filter(|_| !message.is_empty())
}

fn next_entry(bytes: &[u8]) -> usize {
    (1..bytes.len()).find(|at| split_entry(&bytes[*at..]).is_some()).unwrap_or(bytes.len() / 2)
}

/// Formats the complete entries at the start of `bytes`, and returns how many bytes they took.
fn convert(bytes: &[u8], copied_until: &mut Option<Timestamp>) -> (Vec<u8>, usize) {
    let (mut text, mut rest) = (Vec::new(), bytes);
    while let Some((message, after)) = split_entry(rest) {
        rest = after;
        let Ok(entry) = Entry::decode(message) else { continue };
        let time = entry.time();
        *copied_until = copied_until.filter(|until| time <= *until);
        if copied_until.is_none() {
            let tag = if entry.part.is_some_and(|part| !part.is_last) { 'P' } else { 'F' };
            text.extend(format!("{time:.9} {} {tag} ", entry.stream).bytes().chain(entry.line).chain([b'\n']));
        }
    }
    (text, bytes.len() - rest.len())
}

/// Returns the time of a copy's last line.
fn last_time(copy: &File) -> io::Result<Option<Timestamp>> {
    Ok(String::from_utf8_lossy(&tail(copy)?).lines().rev().find_map(|line| line.split(' ').next()?.parse().ok()))
}

/// Returns the time of the last entry in one of Docker's files, if it is complete.
fn last_entry_time(source: &File) -> io::Result<Option<Timestamp>> {
    let tail = tail(source)?;
    let length = tail.last_chunk().map(|length| (u32::from_be_bytes(*length) as usize).saturating_add(8));
    let last = length.and_then(|length| split_entry(&tail[tail.len().checked_sub(length)?..]));
    Ok(last.and_then(|(message, _)| Entry::decode(message).ok()).map(|entry| entry.time()))
}

fn tail(file: &File) -> io::Result<Vec<u8>> {
    let length = file.metadata()?.len();
    let start = length.saturating_sub(BATCH_BYTES as u64);
    let mut tail = vec![0; usize::try_from(length - start).unwrap_or_default()];
    file.read_exact_at(&mut tail, start).map(|()| tail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(second: i64, line: &[u8], part: Option<bool>) -> Vec<u8> {
        let (stream, part) = ("stdout".into(), part.map(|is_last| Part { is_last }));
        let message = Entry { stream, nanoseconds: second * 1_000_000_000, line: line.into(), part }.encode_to_vec();
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        [&length[..], &message, &length].concat()
    }

    fn write(dir: &Path, bytes: &[u8]) {
        File::options().append(true).create(true).open(dir.join("source")).unwrap().write_all(bytes).unwrap();
    }

    fn open(dir: &Path) -> LogCopy {
        LogCopy::open(dir.join("source"), dir.to_owned(), "0.log".into()).unwrap()
    }

    fn lines(copy: &mut LogCopy) -> Vec<String> {
        while copy.advance().unwrap() {}
        let text = fs::read_to_string(copy.dir.join("0.log")).unwrap();
        text.lines().map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn entries_become_cri_lines_with_their_bytes_unchanged() {
        let bytes = [entry(1, b"a\xff", Some(false)), entry(1, b"b", Some(true)), entry(2, b"", None)].concat();
        let expected = b"1970-01-01T00:00:01.000000000Z stdout P a\xff\n1970-01-01T00:00:01.000000000Z stdout F b\n\
            1970-01-01T00:00:02.000000000Z stdout F \n";
        assert_eq!(convert(&bytes, &mut None), (expected.to_vec(), bytes.len()));
    }

    #[test]
    fn each_line_is_copied_once_across_rotations_and_restarts() {
        let tmp = tempfile::tempdir().unwrap();
        let (dir, mut copy) = (tmp.path(), open(tmp.path()));
        let second = entry(2, b"b", None);
        write(dir, &[&entry(1, b"a", None), &second[..9]].concat());
        assert_eq!(lines(&mut copy), ["a"]);
        write(dir, &second[9..]);
        fs::rename(dir.join("source"), dir.join("source.1")).unwrap();
        write(dir, &entry(3, b"c", None));
        assert_eq!(lines(&mut copy), ["a", "b", "c"]);
        write(dir, &entry(4, b"d", None));
        assert_eq!(lines(&mut open(dir)), ["a", "b", "c", "d"]);
        assert_eq!(lines(&mut open(dir)), ["a", "b", "c", "d"]);
    }

    #[test]
    fn garbage_is_skipped_and_the_copy_is_rotated() {
        let tmp = tempfile::tempdir().unwrap();
        write(tmp.path(), &[0; 100]);
        write(tmp.path(), &entry(1, &[b'x'; 16_000], None).repeat(400));
        let kept = lines(&mut open(tmp.path())).len();
        assert_eq!(fs::read_to_string(tmp.path().join("0.log.1")).unwrap().lines().count() + kept, 400);
    }
}
