//! Watch parameters: scope, start and timeout.

use std::time::Duration;

use skein_base::ids::Revision;
use skein_object::Kind;

use crate::serving::params::Params;
use crate::serving::status::Status;
use crate::verbs::filter::Filter;
use crate::verbs::lists::check_options;

/// Interval between bookmarks for watches that allow them.
pub const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

/// The starting point of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The existing objects, each as ADDED.
    Initial,
    /// The next change.
    Now,
    /// The first change after a revision.
    After(Revision),
}

/// The objects that a watch covers.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The kind.
    pub kind: &'static Kind,
    /// The namespace; `None` for all.
    pub namespace: Option<String>,
    /// The label and field selectors.
    pub filter: Filter,
}

/// The parsed watch options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    pub(super) start: Start,
    pub(super) bookmarks: bool,
    /// Whether a bookmark marks the end of the initial events.
    pub(super) mark_initial_end: bool,
    pub(super) timeout: Option<Duration>,
    pub(super) bookmark_every: Duration,
}

impl Options {
    /// Parses the parameters of a watch.
    ///
    /// # Errors
    /// 400 for a malformed value, 422 for conflicting values.
    pub fn parse(params: &Params) -> Result<Self, Status> {
        check_options(params, true)?;
        let send_initial = params.tristate("sendInitialEvents");
        let from = params.revision()?.filter(|r| r.0 > 0);
        let start = match (send_initial, from) {
            (Some(true), _) | (None, None) => Start::Initial,
            (_, Some(from)) => Start::After(from),
            (Some(false), None) => Start::Now,
        };
        let bookmarks = params.flag("allowWatchBookmarks");
        let seconds = params.number("timeoutSeconds")?.and_then(|s| u64::try_from(s).ok()).filter(|s| *s > 0);
        Ok(Self {
            start,
            bookmarks,
            mark_initial_end: bookmarks && send_initial == Some(true),
            timeout: seconds.map(Duration::from_secs),
            bookmark_every: BOOKMARK_INTERVAL,
        })
    }

    /// Sets the bookmark interval.
    #[cfg(test)]
    pub fn with_bookmarks_every(self, bookmark_every: Duration) -> Self {
        Self { bookmark_every, ..self }
    }

    /// Returns whether the watch starts with a state that must be at least as new as the requested revision.
    pub fn needs_fresh(&self) -> bool {
        self.start == Start::Initial
    }
}
