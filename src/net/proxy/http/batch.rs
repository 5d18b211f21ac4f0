//! Groups the writes of an event loop.
//!
//! A write to a local peer runs the whole network stack and often the peer too, which evicts the gateway's code from the
//! processor's caches. So a task lets the other ready tasks prepare their messages first. It waits for nothing else.

use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::runtime::{Handle, RuntimeFlavor};

use super::connection::state::Connection;

/// Minimum of a loop's connections and requests together. With fewer, another task is rarely ready.
const MIN_LOAD: usize = 8;

/// Moves the task to the end of a busy loop's run queue. Unlike `yield_now`, this costs no system call.
pub(super) fn defer(connection: &Connection, cx: &Context<'_>) -> Poll<()> {
    // The gateway holds the pool once, and so does each connection and each request to a backend.
    let is_busy = Arc::strong_count(&connection.pool) > MIN_LOAD;
    // A runtime with several threads would wake another one to steal the task.
    if !is_busy || Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread {
        return Poll::Ready(());
    }
    cx.waker().wake_by_ref();
    Poll::Pending
}
