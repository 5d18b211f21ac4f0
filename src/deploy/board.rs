//! One line of progress for each service and volume of a project, as Compose draws them.
//!
//! The lines are redrawn in place below all other output, and are printed for good when the board is [`close`]d.

use std::io::Write as _;
use std::sync::{Mutex, MutexGuard, PoisonError};

use indicatif::{ProgressBar, ProgressStyle};

use skein_object::text::printable;

static BOARD: Mutex<Option<Board>> = Mutex::new(None);

/// The news about one line.
#[derive(Clone, Copy)]
pub enum News<'a> {
    /// The command has changed it, as in `recreated`.
    Changed(&'a str),
    /// The command has changed something that belongs to it. Any other change says more.
    Touched(&'a str),
    /// It is in this state, as in `healthy`.
    State(&'a str),
}

#[derive(Default)]
struct Board {
    rows: Vec<Row>,
    /// A change that belongs to no line. It is shown if there is no other.
    other_change: Option<String>,
    drawn: Option<ProgressBar>,
}

#[derive(Default)]
struct Row {
    title: String,
    change: String,
    state: String,
}

fn lock() -> MutexGuard<'static, Option<Board>> {
    BOARD.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts to collect lines. It draws nothing until there is news.
pub fn open() {
    *lock() = Some(Board::default());
}

/// Updates the line `title`, or with an empty one, the project as a whole. Returns `false` if the board is not open.
pub fn update(title: &str, news: News<'_>) -> bool {
    let mut board = lock();
    let Some(board) = board.as_mut() else { return false };
    board.update(title, news);
    board.draw();
    true
}

/// Erases the lines until they are updated or [`redraw`]n, to make way for other output.
pub fn hide() {
    if let Some(bar) = lock().as_mut().and_then(|board| board.drawn.take()) {
        bar.finish_and_clear();
    }
}

/// Draws the lines again, if other output has erased them.
pub fn redraw() {
    if let Some(board) = lock().as_mut() {
        board.draw();
    }
}

/// Prints the lines as they are now, and ends the board.
pub fn close() {
    hide();
    let board = lock().take();
    for line in board.iter().flat_map(Board::lines) {
        writeln!(std::io::stderr(), "{line}").ok();
    }
}

impl Board {
    fn update(&mut self, title: &str, news: News<'_>) {
        if title.is_empty() {
            let (News::Changed(text) | News::Touched(text) | News::State(text)) = news;
            self.other_change = Some(text.to_owned());
            return;
        }
        let index = self.rows.iter().position(|row| row.title == title).unwrap_or_else(|| {
            self.rows.push(Row { title: title.to_owned(), ..Row::default() });
            self.rows.len() - 1
        });
        let row = &mut self.rows[index];
        match news {
            News::Touched(_) if !row.change.is_empty() => {}
            News::Changed(change) | News::Touched(change) => change.clone_into(&mut row.change),
            News::State(state) => state.clone_into(&mut row.state),
        }
    }

    fn draw(&mut self) {
        let text = self.lines().join("\n");
        if !text.is_empty() {
            let style = || ProgressStyle::with_template("{msg}").expect("the template is a constant");
            self.drawn.get_or_insert_with(|| ProgressBar::new(0).with_style(style())).set_message(text);
        }
    }

    fn lines(&self) -> Vec<String> {
        let mut all = Vec::from_iter(self.rows.iter().map(|row| (row.title.as_str(), row.status())));
        if self.rows.iter().all(|row| row.change.is_empty()) {
            all.extend(self.other_change.iter().map(|change| ("Project", change.clone())));
        }
        let width = all.iter().map(|(title, _)| title.chars().count()).max().unwrap_or_default();
        all.iter().map(|(title, status)| printable(&format!(" {title:width$}  {status}"))).collect()
    }
}

impl Row {
    fn status(&self) -> String {
        match (self.change.as_str(), self.state.as_str()) {
            // It had started before this command.
            ("", "started") => "running".into(),
            ("", only) | (only, "") | (only @ ("restarted" | "started"), "started") => only.into(),
            (change, state) => format!("{change}, {state}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_service_has_one_line() {
        let mut board = Board::default();
        board.update("", News::Touched("updated"));
        board.update("Service db", News::State("started"));
        assert_eq!(board.lines(), [" Service db  running", " Project     updated"]);
        for news in [News::Touched("updated"), News::Changed("recreated"), News::Touched("updated")] {
            board.update("Service web", news);
        }
        board.update("Service web", News::State("waits for db"));
        board.update("Service web", News::State("healthy"));
        assert_eq!(board.lines(), [" Service db   running", " Service web  recreated, healthy"]);
    }
}
