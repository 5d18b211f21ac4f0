//! Reads the daemon's files of one container's log, also after the daemon has deleted them.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _};
use std::path::Path;

use serde::Deserialize;

use crate::docker::log_copy::{convert_at, rotated};

/// Length at which a line that has not ended is broken.
const MAX_LINE_BYTES: usize = 1 << 20;

/// The open files of a log.
pub struct DaemonLog {
    /// Oldest first.
    files: Vec<File>,
    /// Whether the driver `local` wrote them. Otherwise they have lines of JSON, or Podman's in the CRI format.
    is_binary: bool,
}

/// An entry of the driver `json-file`.
#[derive(Deserialize)]
struct JsonEntry {
    log: String,
    stream: String,
    time: String,
}

/// Receives one line: its time, a space, its text and a newline.
pub type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

impl DaemonLog {
    /// Opens the file at `path` and its predecessor. Returns `None` if they hold nothing.
    pub fn open(path: &Path, is_binary: bool) -> Option<Self> {
        let opened = [rotated(path), path.to_owned()].into_iter().filter_map(|path| File::open(path).ok());
        let files = Vec::from_iter(opened);
        let has_entries = files.iter().any(|file| file.metadata().is_ok_and(|found| found.len() > 0));
        has_entries.then_some(Self { files, is_binary })
    }

    /// Passes every line to `sink`. What a power cut has garbled is skipped.
    pub fn read(&self, sink: Sink<'_>) -> io::Result<()> {
        let mut joiner = Joiner { streams: Default::default(), sink };
        for file in &self.files {
            if self.is_binary { read_binary(file, &mut joiner) } else { read_text(file, &mut joiner) }?;
        }
        (0..joiner.streams.len()).try_for_each(|stream| joiner.end_line(stream))
    }
}

fn read_binary(file: &File, joiner: &mut Joiner<'_>) -> io::Result<()> {
    let mut position = 0;
    loop {
        let (text, used) = convert_at(file, position, &mut None)?;
        if used == 0 {
            return Ok(());
        }
        text.split(|byte| *byte == b'\n').try_for_each(|entry| joiner.add_cri(entry))?;
        position += used as u64;
    }
}

fn read_text(mut file: &File, joiner: &mut Joiner<'_>) -> io::Result<()> {
    file.rewind()?;
    let mut reader = BufReader::new(file);
    let mut entry = Vec::new();
    while reader.by_ref().take(MAX_LINE_BYTES as u64).read_until(b'\n', &mut entry)? > 0 {
        if let Ok(JsonEntry { log, stream, time }) = serde_json::from_slice(&entry) {
            let text = log.strip_suffix('\n');
            joiner.add(time.as_bytes(), stream.as_bytes(), text.unwrap_or(&log).as_bytes(), text.is_some())?;
        } else {
            joiner.add_cri(entry.strip_suffix(b"\n").unwrap_or(&entry))?;
        }
        entry.clear();
    }
    Ok(())
}

/// Joins the parts of the lines that the daemon has split.
struct Joiner<'a> {
    /// The unfinished lines of stdout and stderr.
    streams: [Vec<u8>; 2],
    sink: Sink<'a>,
}

impl Joiner<'_> {
    /// Adds an entry of the form `TIME STREAM TAG TEXT`.
    fn add_cri(&mut self, entry: &[u8]) -> io::Result<()> {
        match Vec::from_iter(entry.splitn(4, |byte| *byte == b' '))[..] {
            [time, stream, tag @ (b"F" | b"P"), text] => self.add(time, stream, text, tag == b"F"),
            _ => Ok(()),
        }
    }

    fn add(&mut self, time: &[u8], stream: &[u8], text: &[u8], is_last: bool) -> io::Result<()> {
        let stream = usize::from(stream == b"stderr");
        let line = &mut self.streams[stream];
        if line.is_empty() {
            line.extend_from_slice(time);
            line.push(b' ');
        }
        line.extend_from_slice(text);
        if is_last || line.len() >= MAX_LINE_BYTES { self.end_line(stream) } else { Ok(()) }
    }

    fn end_line(&mut self, stream: usize) -> io::Result<()> {
        let line = &mut self.streams[stream];
        if !line.is_empty() {
            line.push(b'\n');
            (self.sink)(line)?;
            line.clear();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(older: &str, newer: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("log.1"), older).unwrap();
        std::fs::write(dir.path().join("log"), newer).unwrap();
        let log = DaemonLog::open(&dir.path().join("log"), false).unwrap();
        drop(dir);
        let mut text = Vec::new();
        log.read(&mut |line| io::Write::write_all(&mut text, line)).unwrap();
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn split_lines_are_joined_across_files_and_garbage_is_skipped() {
        let cri = read("T1 stdout P a\nT2 stderr F x y\n\0\0\n", "T3 stdout F b\nT4 stdout F \nT5 stdout P end\n");
        assert_eq!(cri, "T2 x y\nT1 ab\nT4 \nT5 end\n");
        let entry = |log, time| format!("{}\n", serde_json::json!({"log": log, "stream": "stdout", "time": time}));
        assert_eq!(read(&entry("a", "T1"), &(entry("b\n", "T2") + &entry("c\n", "T3"))), "T1 ab\nT3 c\n");
    }
}
