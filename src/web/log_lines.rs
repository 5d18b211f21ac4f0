//! Splits a container's log into timestamped lines of plain text.

use jiff::Timestamp;

/// Maximum bytes of a line. The rest of a longer one is dropped.
const MAX_LINE_BYTES: usize = 16 * 1024;

/// Collects the chunks of a log that was requested with timestamps.
#[derive(Default)]
pub struct LineSplitter {
    partial: Vec<u8>,
}

impl LineSplitter {
    /// Returns the lines that `chunk` completes.
    pub fn feed(&mut self, chunk: &[u8]) -> Vec<(Option<Timestamp>, String)> {
        let mut lines = Vec::new();
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.partial.extend(part.iter().take(MAX_LINE_BYTES.saturating_sub(self.partial.len())));
            if part.ends_with(b"\n") {
                lines.extend(self.finish());
            }
        }
        lines
    }

    /// Returns the last line, if it has no line break.
    pub fn finish(&mut self) -> Option<(Option<Timestamp>, String)> {
        let bytes = Some(std::mem::take(&mut self.partial)).filter(|bytes| !bytes.is_empty())?;
        let cut = if bytes.len() < MAX_LINE_BYTES || bytes.ends_with(b"\n") { "" } else { " [cut]" };
        let line = String::from_utf8_lossy(&bytes);
        let line = line.trim_end_matches(['\r', '\n']);
        let stamped = line.split_once(' ').and_then(|(time, text)| Some((Some(time.parse().ok()?), text)));
        let (time, text) = stamped.unwrap_or((None, line));
        Some((time, plain(text) + cut))
    }
}

/// Drops colours and other control sequences, and replaces the characters that would hide or reorder text.
fn plain(text: &str) -> String {
    let (mut out, mut chars) = (String::with_capacity(text.len()), text.chars().peekable());
    while let Some(c) = chars.next() {
        match c {
            '\u{1b}' if chars.next_if_eq(&'[').is_some() => drop(chars.find(|c| ('@'..='~').contains(c))),
            '\t' => out.push(c),
            '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => out.push(char::REPLACEMENT_CHARACTER),
            _ => out.push(if c.is_control() { char::REPLACEMENT_CHARACTER } else { c }),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_span_chunks_and_lose_their_control_sequences() {
        let mut splitter = LineSplitter::default();
        assert_eq!(splitter.feed(b"1970-01-01T00:00:01.5Z \x1b[31m\xc3"), []);
        let lines = splitter.feed(b"\xa9\x1b[0m\x07\r\nno time\nend");
        assert_eq!(lines, [(Timestamp::from_millisecond(1_500).ok(), "é\u{fffd}".into()), (None, "no time".into())]);
        assert_eq!([splitter.finish(), splitter.finish()], [Some((None, "end".into())), None]);
    }

    #[test]
    fn an_endless_line_takes_bounded_memory() {
        let mut splitter = LineSplitter::default();
        (0..100).for_each(|_| assert_eq!(splitter.feed(&[b'x'; 1_000]), []));
        let lines = splitter.feed(b"\nnext\n");
        assert_eq!((lines[0].1.len(), lines[1].1.as_str()), (MAX_LINE_BYTES + " [cut]".len(), "next"));
    }
}
