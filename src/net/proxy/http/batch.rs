//! Groups the writes of an event loop.
//!
//! A write to a local peer runs the whole network stack and often the peer too, which evicts the gateway's code from the
//! processor's caches. So a task lets the other ready tasks prepare their messages first. It waits for nothing else.

use std::task::{Context, Poll};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Moves the task to the end of the run queue. Unlike `yield_now`, this costs no system call.
pub(super) fn defer(cx: &Context<'_>) -> Poll<()> {
    // A runtime with several threads would wake another one to steal the task.
    if Handle::current().runtime_flavor() != RuntimeFlavor::CurrentThread {
        return Poll::Ready(());
    }
    cx.waker().wake_by_ref();
    Poll::Pending
}
