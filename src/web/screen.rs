//! A terminal emulator, whose screen is sent to the script as runs of styled text.

use std::collections::VecDeque;

use avt::{Color, Observation, Observer, Pen, Row, Terminal};
use serde_json::{Value, json};

/// Maximum columns and rows.
const MAX_SIZE: (u16, u16) = (400, 200);
/// Maximum number of rows that have scrolled off and are not sent yet. Earlier ones are dropped.
const MAX_SCROLLED_ROWS: usize = 1_000;

/// Parses a size, and clamps it to what is supported.
pub fn size(columns: &str, rows: &str) -> Option<(u16, u16)> {
    Some((columns.parse::<u16>().ok()?.clamp(2, MAX_SIZE.0), rows.parse::<u16>().ok()?.clamp(2, MAX_SIZE.1)))
}

/// Skips the plain lines at the start of `output` that would scroll off unseen, so that a flood can be interrupted.
pub fn visible_part(output: &[u8]) -> &[u8] {
    let plain = memchr::memchr(0x1b, output).unwrap_or(output.len());
    let kept = MAX_SCROLLED_ROWS + usize::from(MAX_SIZE.1);
    let unseen = memchr::memrchr_iter(b'\n', output).skip(kept).find(|end| *end < plain);
    &output[unseen.map_or(0, |end| end + 1)..]
}

/// A terminal, and what the browser has seen of it.
pub struct Screen {
    terminal: Terminal,
    /// The start of a character whose other bytes have not arrived.
    partial: Vec<u8>,
    scrolled: Scrolled,
    sent: Vec<Value>,
}

#[derive(Default)]
struct Scrolled(VecDeque<Row>);

impl Observer for &mut Scrolled {
    type Output = ();

    fn evicted(&mut self, _: &mut Observation<'_>, row: &Row) {
        if self.0.len() == MAX_SCROLLED_ROWS {
            self.0.pop_front();
        }
        self.0.push_back(row.clone());
    }

    fn end(&mut self, _: &mut Observation<'_>) {}
}

impl Screen {
    /// Creates a blank screen.
    pub fn new((columns, rows): (u16, u16)) -> Self {
        let terminal = Terminal::new(columns.max(1).into(), rows.max(1).into()).expect("the size is positive");
        Self { terminal, partial: Vec::new(), scrolled: Scrolled::default(), sent: Vec::new() }
    }

    /// Interprets a process's output.
    pub fn feed(&mut self, bytes: &[u8]) {
        let mut bytes = [&self.partial[..], bytes].concat();
        let tail = bytes.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
        let is_incomplete = str::from_utf8(tail).is_err_and(|error| error.error_len().is_none());
        let complete = bytes.len() - if is_incomplete { tail.len() } else { 0 };
        self.partial = bytes.split_off(complete);
        self.terminal.feed_with(&*String::from_utf8_lossy(&bytes), &mut self.scrolled);
    }

    /// Returns the number of rows that have scrolled off since the last update.
    pub fn scrolled_rows(&self) -> u32 {
        self.scrolled.0.len().try_into().unwrap_or(u32::MAX)
    }

    /// Changes the size.
    pub fn resize(&mut self, (columns, rows): (u16, u16)) {
        self.terminal.resize_with(columns.into(), rows.into(), &mut self.scrolled);
    }

    /// Returns the rows that have scrolled off or changed since the last update, and the modes that affect input.
    pub fn update(&mut self) -> Value {
        let cursor = self.terminal.cursor();
        let rows = self.terminal.screen().visible_rows().enumerate();
        let rows: Vec<Value> =
            rows.map(|(n, row)| runs(row, (cursor.visible && cursor.row == n).then_some(cursor.col))).collect();
        let changed = rows.iter().enumerate().filter(|(n, row)| self.sent.get(*n) != Some(row));
        let update = json!({
            "scrolled": self.scrolled.0.drain(..).map(|row| runs(&row, None)).collect::<Value>(),
            "changed": changed.map(|(n, row)| json!([n, row])).collect::<Value>(),
            "height": rows.len(),
            "applicationKeys": self.terminal.cursor_key_app_mode(),
            "bracketedPaste": self.terminal.bracketed_paste_mode(),
        });
        self.sent = rows;
        update
    }
}

/// Returns a row as a list of `[text, classes, foreground, background]`.
fn runs(row: &Row, cursor: Option<usize>) -> Value {
    let mut runs: Vec<(String, &Pen, bool)> = Vec::new();
    for (column, cell) in row.cells().iter().enumerate().filter(|(_, cell)| cell.width() > 0) {
        let style = (cell.pen(), cursor == Some(column));
        match runs.last_mut().filter(|run| (run.1, run.2) == style) {
            Some(run) => run.0.push(cell.char()),
            None => runs.push((cell.char().into(), style.0, style.1)),
        }
    }
    if let Some((text, ..)) = runs.last_mut().filter(|run| run.1.is_default() && !run.2) {
        text.truncate(text.trim_end_matches(' ').len());
    }
    runs.iter().filter(|run| !run.0.is_empty()).map(|(text, pen, is_cursor)| run(text, pen, *is_cursor)).collect()
}

fn run(text: &str, pen: &Pen, is_cursor: bool) -> Value {
    let classes = [
        (pen.is_bold(), "t-bold"),
        (pen.is_faint(), "t-faint"),
        (pen.is_italic(), "t-italic"),
        (pen.is_underline(), "t-underline"),
        (is_cursor, "t-cursor"),
    ];
    let classes: Vec<&str> = classes.iter().filter(|(is_set, _)| *is_set).map(|(_, class)| *class).collect();
    let (mut front, mut back) = (pen.foreground().map(css), pen.background().map(css));
    if pen.is_inverse() {
        (front, back) = (back.or_else(|| Some("var(--t-bg)".into())), front.or_else(|| Some("var(--t-fg)".into())));
    }
    json!([text, classes.join(" "), front, back])
}

/// Converts a colour of xterm's palette to CSS.
fn css(color: Color) -> String {
    let level = |step: u8| if step == 0 { 0 } else { 55 + 40 * step };
    let [r, g, b] = match color {
        Color::Indexed(n @ 0..16) => return format!("var(--t{n})"),
        Color::Indexed(n @ 16..232) => [(n - 16) / 36, (n - 16) / 6 % 6, (n - 16) % 6].map(level),
        Color::Indexed(n) => [8 + 10 * (n - 232); 3],
        Color::RGB(rgb) => [rgb.r, rgb.g, rgb.b],
    };
    format!("#{r:02x}{g:02x}{b:02x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_rows_are_sent_and_characters_span_chunks() {
        let mut screen = Screen::new((10, 3));
        assert_eq!(screen.update()["changed"].as_array().unwrap().len(), 3);
        screen.feed(b"\x1b[38;5;196m<\xc3");
        screen.feed(b"\xa9\x1b[m");
        let row = json!([["<é", "", "#ff0000", null], [" ", "t-cursor", null, null]]);
        assert_eq!(screen.update()["changed"], json!([[0, row]]));
        assert_eq!(screen.update()["changed"], json!([]));
    }

    #[test]
    fn a_flood_is_skipped_up_to_its_first_control_sequence() {
        let flood = "y\r\n".repeat(5_000);
        assert_eq!(visible_part(flood.as_bytes()).len(), 3 * 1_200);
        assert_eq!(visible_part(format!("a\n\x1b[1m{flood}").as_bytes()), format!("\x1b[1m{flood}").as_bytes());
        assert_eq!(visible_part(b"a\nb\n"), b"a\nb\n");
    }

    #[test]
    fn the_last_rows_that_scrolled_off_are_kept() {
        let mut screen = Screen::new(size("10", "0").unwrap());
        (0..5_000).for_each(|n| screen.feed(format!("{n}\r\n").as_bytes()));
        let update = screen.update();
        let scrolled = update["scrolled"].as_array().unwrap();
        assert_eq!((scrolled.len(), &scrolled[MAX_SCROLLED_ROWS - 1][0][0]), (MAX_SCROLLED_ROWS, &json!("4998")));
    }
}
