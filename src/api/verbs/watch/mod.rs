//! Watches: a stream of changes to the objects of a kind, one JSON object per line.
//!
//! A watch has no event queue of its own. It holds a cursor (a revision) and reads the history from there in the latest
//! snapshot. If a client is too slow, its cursor is compacted away and it gets a 410 and must relist. A thousand idle
//! watches therefore cost only a thousand cursors, and no client can make the server buffer for it.
//!
//! ```text
//! snapshot -> hub: match events to scopes -> wake those watchers -> each reads from its cursor and writes lines
//! ```
//!
//! [`hub`] examines each event once and wakes the affected watchers. [`watcher`] holds the state of one watch,
//! [`lines`] converts events for a scope, and [`options`] parses the request.

mod converted;
mod hub;
mod lines;
mod options;
mod watcher;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use bytes::Bytes;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::serving::clock::now;
use crate::serving::present::Renderer;
use crate::serving::respond;
use lines::Line;
use watcher::{Next, Watcher};

pub use converted::Conversion;
pub use hub::Hub;
pub use options::{Options, Scope};

/// Minimum duration of a watch without `timeoutSeconds`. The actual duration is jittered up to twice this, so that
/// clients do not reconnect together.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Maximum duration of a watch. A larger `timeoutSeconds` could overflow the clock.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Time for which a client may leave events unread before its watch is closed.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Approximate maximum size of a batch of events, in bytes.
const MAX_BATCH_BYTES: usize = 64 * 1024;

/// Serves a watch. It ends at its timeout or on `shutdown`, always between two events.
pub fn watch(
    hub: &Hub,
    scope: Scope,
    options: Options,
    renderer: Renderer,
    shutdown: CancellationToken,
) -> Response<Body> {
    stream(Reader::new(hub, scope, options, renderer, shutdown))
}

/// Like [`watch`], for objects that a webhook converts. If it fails, the watch ends with its error.
pub fn watch_converted(
    hub: &Hub,
    scope: Scope,
    options: Options,
    (renderer, conversion): (Renderer, Conversion),
    shutdown: CancellationToken,
) -> Response<Body> {
    stream(Reader { conversion: Some(Box::new(conversion)), ..Reader::new(hub, scope, options, renderer, shutdown) })
}

fn stream(reader: Reader) -> Response<Body> {
    let frames = futures_util::stream::unfold(reader, |mut reader| async move {
        let frame = reader.frame().await?;
        Some((Ok::<_, Infallible>(frame), reader))
    });
    respond::with_type(StatusCode::OK, "application/json", Body::from_stream(frames))
}

/// The response side of a watch. Pulls lines as fast as they can be sent.
struct Reader {
    watcher: Arc<Watcher>,
    renderer: Renderer,
    conversion: Option<Box<Conversion>>,
    /// Whether a conversion has failed, after which no event may follow.
    failed: bool,
    shutdown: CancellationToken,
    bookmarks: bool,
    bookmark_every: Duration,
    next_bookmark: Instant,
    deadline: Instant,
    /// Whether a table's column definitions have been sent.
    columns_sent: bool,
}

impl Reader {
    fn new(hub: &Hub, scope: Scope, options: Options, renderer: Renderer, shutdown: CancellationToken) -> Self {
        let begin = Instant::now();
        Self {
            watcher: hub.register(scope, options.start, options.mark_initial_end),
            renderer,
            conversion: None,
            failed: false,
            shutdown,
            bookmarks: options.bookmarks,
            bookmark_every: options.bookmark_every,
            next_bookmark: begin + options.bookmark_every,
            deadline: begin + options.timeout.unwrap_or_else(default_timeout).min(MAX_TIMEOUT),
            columns_sent: false,
        }
    }

    /// Waits for the next batch of lines. Returns `None` at the end.
    async fn frame(&mut self) -> Option<Bytes> {
        while !self.failed {
            let mut lines = self.batch()?;
            if lines.is_empty() {
                self.wait().await;
                continue;
            }
            if let Some(conversion) = &self.conversion {
                // Boxed, so that other watches do not carry the state of a webhook call.
                let converted = self.shutdown.run_until_cancelled(Box::pin(conversion.lines(lines))).await?;
                self.failed = converted.is_err();
                lines = converted.unwrap_or_else(|status| vec![Line::Error(status)]);
            }
            let mut frame = Vec::new();
            self.renderer.set_time(now());
            lines.iter().for_each(|line| self.write(&mut frame, line));
            if !frame.is_empty() {
                return Some(frame.into());
            }
        }
        None
    }

    /// Takes the lines that are available, up to about [`MAX_BATCH_BYTES`]. Returns `None` at the end.
    fn batch(&self) -> Option<Vec<Line>> {
        let (mut lines, mut bytes) = (Vec::new(), 0);
        while bytes < MAX_BATCH_BYTES {
            match self.watcher.next() {
                Next::Line(line) => {
                    bytes += line.size();
                    lines.push(line);
                }
                Next::End if lines.is_empty() => return None,
                Next::Nothing | Next::End => break,
            }
        }
        Some(lines)
    }

    async fn wait(&mut self) {
        let next = if self.bookmarks { self.deadline.min(self.next_bookmark) } else { self.deadline };
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => self.watcher.end(),
            () = self.watcher.woken() => {}
            () = tokio::time::sleep_until(next) => {
                if self.bookmarks {
                    self.next_bookmark = Instant::now() + self.bookmark_every;
                    self.watcher.bookmark();
                }
                if Instant::now() >= self.deadline {
                    self.watcher.end();
                }
            }
        }
    }

    fn write(&mut self, out: &mut Vec<u8>, line: &Line) {
        line.write(out, &self.renderer, !self.columns_sent);
        self.columns_sent = true;
    }
}

fn default_timeout() -> Duration {
    let spread = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().subsec_nanos();
    DEFAULT_TIMEOUT + DEFAULT_TIMEOUT.mul_f64(f64::from(spread) / 1e9)
}
