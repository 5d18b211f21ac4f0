//! What a client asks a watch for: of which objects, from when on, for how long.

use std::time::Duration;

use skein_base::ids::Revision;
use skein_object::Kind;

use crate::filter::Filter;
use crate::params::Params;
use crate::status::Status;

/// How often a watch that allows them gets a bookmark.
pub const BOOKMARK_EVERY: Duration = Duration::from_secs(60);

/// Where a watch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// With the objects that are there, each as ADDED.
    Initial,
    /// With what happens from now on.
    Now,
    /// With what happened after a revision.
    After(Revision),
}

/// What a watch is about.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The kind.
    pub kind: &'static Kind,
    /// The namespace; `None` for all.
    pub namespace: Option<String>,
    /// Which objects.
    pub filter: Filter,
}

/// What the client asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    pub(super) start: Start,
    pub(super) bookmarks: bool,
    /// A bookmark tells when all that was there has been sent.
    pub(super) mark_initial_end: bool,
    pub(super) timeout: Option<Duration>,
    pub(super) bookmark_every: Duration,
}

impl Options {
    /// Reads the parameters of a watch.
    ///
    /// # Errors
    /// 400 for a malformed value, 422 for values that contradict each other.
    pub fn parse(params: &Params) -> Result<Self, Status> {
        let invalid = |field, message: &str| Err(Status::invalid_options("ListOptions", field, message));
        let send_initial = params.tristate("sendInitialEvents");
        let matching = params.text("resourceVersionMatch");
        match (send_initial, matching) {
            (Some(_), Some("NotOlderThan")) | (None, None) => {}
            (Some(_), _) => {
                let message = "Forbidden: sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
                return invalid("resourceVersionMatch", message);
            }
            (None, Some(_)) => {
                let message =
                    "Forbidden: resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
                return invalid("resourceVersionMatch", message);
            }
        }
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
            bookmark_every: BOOKMARK_EVERY,
        })
    }

    /// Has bookmarks sent so often.
    #[cfg(test)]
    pub fn with_bookmarks_every(self, bookmark_every: Duration) -> Self {
        Self { bookmark_every, ..self }
    }

    /// Tells whether the watch begins with a state that must not be older than the asked revision.
    pub fn needs_fresh(&self) -> bool {
        self.start == Start::Initial
    }
}
