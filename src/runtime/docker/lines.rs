//! Reassembles a container log from the daemon's timestamped chunks. The daemon splits long lines, and may repeat lines
//! to a follower when it rotates the log file.

use bollard::container::LogOutput;
use bytes::Bytes;

use skein_base::time::Wall;

/// Maximum size of a chunk.
const MAX_CHUNK_BYTES: usize = 16 << 10;
/// Maximum length of a timestamp, including the trailing space.
const MAX_TIMESTAMP_BYTES: usize = 36;

/// Decoder for one log.
pub struct Lines {
    with_times: bool,
    /// Whether the daemon omits the newline after a line that it split, as the driver `local` does before Docker 23.
    lacks_newlines: bool,
    /// State of stdout and stderr, in that order.
    streams: [StreamState; 2],
}

#[derive(Default)]
struct StreamState {
    last: Option<jiff::Timestamp>,
    is_within_a_line: bool,
    is_repeating: bool,
}

impl Lines {
    pub fn new(with_times: bool, lacks_newlines: bool) -> Self {
        Self { with_times, lacks_newlines, streams: Default::default() }
    }

    /// Returns the part of a chunk to output.
    pub fn decode(&mut self, chunk: LogOutput, now: Wall) -> Bytes {
        let state = &mut self.streams[usize::from(matches!(chunk, LogOutput::StdErr { .. }))];
        // Terminal output is unframed and arrives up to the end of a line.
        let is_terminal = matches!(chunk, LogOutput::Console { .. });
        let (chunk, mut output) = (chunk.into_bytes(), Vec::new());
        let mut rest = &chunk[..];
        while let Some((time, length)) = parse_timestamp(rest) {
            let is_continued = state.is_within_a_line;
            let max_len = match is_terminal {
                true if is_continued && self.lacks_newlines => until_next_timestamp(&rest[length..]),
                true => MAX_CHUNK_BYTES,
                false => usize::MAX,
            };
            let (whole, more) = rest.split_at(length.saturating_add(max_len).min(rest.len()));
            if !state.repeats(time, now) {
                output.extend(if self.with_times && !is_continued { whole } else { &whole[length..] });
                state.is_within_a_line = !whole.ends_with(b"\n");
                // Only the last part of a line is shorter than the others.
                if self.lacks_newlines
                    && is_continued
                    && state.is_within_a_line
                    && whole.len() - length < MAX_CHUNK_BYTES
                {
                    output.push(b'\n');
                    state.is_within_a_line = false;
                }
            }
            rest = more;
        }
        output.extend(rest);
        output.into()
    }
}

impl StreamState {
    /// Returns whether a chunk is a repeat. Timestamps also go backwards when the clock is set back; then the previous
    /// line is in the future or over a minute old.
    fn repeats(&mut self, time: jiff::Timestamp, now: Wall) -> bool {
        let last = self.last.filter(|last| (0..60_000_000).contains(&(now.0 - last.as_microsecond())));
        self.is_repeating = last.is_some_and(|last| time < last || self.is_repeating && time == last);
        if !self.is_repeating {
            self.last = Some(time);
        }
        self.is_repeating
    }
}

/// Returns whether a chunk without a timestamp is a part of a split line, other than its last.
pub fn is_partial(chunk: &LogOutput) -> bool {
    let bytes = chunk.as_ref();
    bytes.len() == MAX_CHUNK_BYTES && !bytes.ends_with(b"\n")
}

/// Returns the time of a timestamped chunk.
pub fn time_of(chunk: &LogOutput) -> Option<Wall> {
    parse_timestamp(chunk.as_ref()).map(|(time, _)| Wall(time.as_microsecond()))
}

/// Returns the length of a part of a line in a terminal's output, where the next chunk follows without a separator.
fn until_next_timestamp(text: &[u8]) -> usize {
    // Docker pads its timestamps to nine decimals.
    let starts_chunk = |at: &usize| text[*at..].get(29..31) == Some(b"Z ") && parse_timestamp(&text[*at..]).is_some();
    (0..text.len().min(MAX_CHUNK_BYTES)).find(starts_chunk).unwrap_or(MAX_CHUNK_BYTES)
}

/// Parses a chunk's leading timestamp and returns it with its length.
fn parse_timestamp(chunk: &[u8]) -> Option<(jiff::Timestamp, usize)> {
    let end = chunk.iter().take(MAX_TIMESTAMP_BYTES).position(|byte| *byte == b' ')?;
    Some((str::from_utf8(&chunk[..end]).ok()?.parse().ok()?, end + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u8, text: &str) -> String {
        format!("1970-01-01T00:00:{second:02}.000000000Z {text}")
    }

    fn read(with_times: bool, now: i64, chunks: &[(u8, &str)]) -> String {
        let mut lines = Lines::new(with_times, false);
        let take = |(second, text): &(u8, &str)| {
            lines.decode(LogOutput::StdOut { message: at(*second, text).into() }, Wall::from_secs(now))
        };
        String::from_utf8(chunks.iter().flat_map(take).collect()).unwrap()
    }

    #[test]
    fn split_line_gets_one_timestamp() {
        assert_eq!(read(true, 9, &[(1, "a"), (1, "b\n"), (2, "\n")]), at(1, "ab\n") + &at(2, "\n"));
        let long = "x".repeat(MAX_CHUNK_BYTES);
        let message = (at(1, &long) + &at(1, "y\n")).into();
        assert_eq!(Lines::new(false, false).decode(LogOutput::Console { message }, Wall(0)), long + "y\n");
    }

    #[test]
    fn a_missing_newline_after_a_split_line_is_restored() {
        let long = "x".repeat(MAX_CHUNK_BYTES);
        let chunks = [at(1, &long), at(1, &long), at(1, "y"), at(2, "next\n"), at(3, "unfinished")];
        let (expected, mut lines) = (format!("{long}{long}y\nnext\nunfinished"), Lines::new(false, true));
        let framed = chunks.clone().map(|chunk| lines.decode(LogOutput::StdOut { message: chunk.into() }, Wall(0)));
        assert_eq!(framed.concat(), expected.as_bytes());
        let (mut lines, unframed) = (Lines::new(false, true), [chunks[..4].concat(), chunks[4].clone()]);
        let unframed = unframed.map(|line| lines.decode(LogOutput::Console { message: line.into() }, Wall(0)));
        assert_eq!(unframed.concat(), expected.as_bytes());
    }

    #[test]
    fn repeats_are_dropped_but_lines_after_clock_reset_are_kept() {
        let chunks = [(3, "a\n"), (4, "b\n"), (4, "c\n"), (3, "a\n"), (4, "b\n"), (4, "c\n"), (5, "d\n")];
        assert_eq!(read(false, 9, &chunks), "a\nb\nc\nd\n");
        assert_eq!(read(false, 2, &[(8, "a\n"), (1, "b\n"), (2, "c\n")]), "a\nb\nc\n");
    }
}
