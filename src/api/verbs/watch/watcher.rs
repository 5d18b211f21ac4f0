//! The state of one watch: its cursor, pending lines and stall detection.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::watch::Receiver;
use tokio::time::Instant;

use skein_base::ids::Revision;
use skein_state::store::{Snapshot, WatchEvent};

use crate::serving::status::Status;

use super::lines::{Line, concerns, initial, lines};
use super::options::{Scope, Start};

/// A watch, shared by its reader and the hub.
pub struct Watcher {
    /// The objects that the watch covers.
    pub scope: Scope,
    /// The revision at which the watch was opened.
    pub opened: Revision,
    snapshots: Receiver<Snapshot>,
    state: Mutex<State>,
    wake: Notify,
}

struct State {
    /// All events up to this revision are in `pending`, sent, or out of scope.
    cursor: Revision,
    /// Whether there may be relevant events after the cursor.
    behind: bool,
    /// Lines not sent yet: at most one read of the history, or the initial objects.
    pending: VecDeque<Line>,
    /// The time since which lines have been waiting unread.
    waits_since: Option<Instant>,
    /// Whether the watch ends after the pending lines.
    ended: bool,
}

/// The result of [`Watcher::next`].
pub enum Next {
    /// A line.
    Line(Line),
    /// No line is available yet.
    Nothing,
    /// The watch has ended.
    End,
}

impl Watcher {
    /// Creates a watch that begins at `start`.
    pub fn new(scope: Scope, start: Start, mark_initial_end: bool, snapshots: Receiver<Snapshot>) -> Self {
        let snapshot = snapshots.borrow().clone();
        let mut pending = VecDeque::new();
        let cursor = match start {
            Start::After(revision) => revision,
            Start::Initial | Start::Now => snapshot.revision(),
        };
        if start == Start::Initial {
            pending.extend(initial(&scope, &snapshot));
        }
        if mark_initial_end {
            pending.push_back(Line::Bookmark { revision: snapshot.revision(), initial_end: true });
        }
        let state = State { cursor, behind: true, pending, waits_since: Some(Instant::now()), ended: false };
        Self { scope, opened: snapshot.revision(), snapshots, state: Mutex::new(state), wake: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the next line.
    pub fn next(&self) -> Next {
        let mut state = self.state();
        if state.pending.is_empty() && state.behind && !state.ended {
            self.catch_up(&mut state);
        }
        let next = state.pending.pop_front();
        // The client is reading, so restart the stall timer.
        state.waits_since = (!state.pending.is_empty()).then(Instant::now);
        match next {
            Some(line) => Next::Line(line),
            None if state.ended => Next::End,
            None => Next::Nothing,
        }
    }

    /// Reads the events between the cursor and the latest snapshot.
    fn catch_up(&self, state: &mut State) {
        state.behind = false;
        let snapshot = self.snapshots.borrow().clone();
        match lines(&self.scope, &snapshot, state.cursor) {
            Ok(lines) => {
                state.pending.extend(lines);
                state.cursor = snapshot.revision();
            }
            Err(too_old) => state.end_with(Line::Error(too_old.into())),
        }
    }

    /// Waits until a line may be available.
    pub async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Ends the watch after the pending lines.
    pub fn end(&self) {
        self.state().ended = true;
        self.wake.notify_one();
    }

    /// Ends the watch after all events so far.
    pub fn finish(&self) {
        let mut state = self.state();
        if !state.ended {
            self.catch_up(&mut state);
        }
        drop(state);
        self.end();
    }

    /// Queues a bookmark for the current cursor.
    pub fn bookmark(&self) {
        let mut state = self.state();
        if state.ended {
            return;
        }
        self.catch_up(&mut state);
        let revision = state.cursor;
        state.pending.push_back(Line::Bookmark { revision, initial_end: false });
    }

    /// Notifies the watch of its kind's events up to `now`. `None` means that the history has been compacted.
    pub fn notify<'a>(&self, mut events: Option<impl Iterator<Item = &'a WatchEvent>>, now: Revision) {
        let mut state = self.state();
        if state.behind || state.ended {
            // The watch will read from its cursor anyway, or has ended.
            return;
        }
        if events.as_mut().is_some_and(|events| !events.any(|event| concerns(&self.scope, event))) {
            state.cursor = state.cursor.max(now);
            return;
        }
        state.behind = true;
        state.waits_since.get_or_insert_with(Instant::now);
        self.wake.notify_one();
    }

    /// Ends the watch and drops its pending lines if the client has read nothing for `stall_timeout`. Returns whether
    /// it did.
    pub fn close_if_stalled(&self, stall_timeout: Duration) -> bool {
        let mut state = self.state();
        if state.ended || state.waits_since.is_none_or(|since| since.elapsed() < stall_timeout) {
            return false;
        }
        let why = "the watch was not read for too long; list again";
        state.pending = VecDeque::new();
        state.end_with(Line::Error(Status::expired(why)));
        true
    }

    /// Returns whether the watch ends after the pending lines.
    #[cfg(test)]
    pub fn is_ended(&self) -> bool {
        self.state().ended
    }

    /// Returns the number of pending lines.
    #[cfg(test)]
    pub fn pending_len(&self) -> usize {
        self.state().pending.len()
    }
}

impl State {
    fn end_with(&mut self, line: Line) {
        self.pending.push_back(line);
        self.ended = true;
    }
}
