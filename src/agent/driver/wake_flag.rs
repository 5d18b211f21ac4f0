//! Skips the polls of a source that has not woken its task. The event loop has many, and most are nearly always empty.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use futures_util::task::AtomicWaker;

/// A waker that remembers whether one source has used it.
pub(super) struct WakeFlag {
    flag: Arc<Flag>,
    waker: Waker,
}

struct Flag {
    is_set: AtomicBool,
    task: Arc<AtomicWaker>,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

impl WakeFlag {
    /// Creates a flag that passes wakeups on to `task`, which must be registered before each poll.
    pub fn new(task: &Arc<AtomicWaker>) -> Self {
        let flag = Arc::new(Flag { is_set: AtomicBool::new(true), task: Arc::clone(task) });
        Self { waker: Arc::clone(&flag).into(), flag }
    }

    /// Polls `source`, unless it was empty the last time and has not woken since.
    pub fn poll<T>(&self, source: impl FnOnce(&mut Context) -> Option<T>) -> Option<T> {
        if !self.flag.is_set.swap(false, Ordering::SeqCst) {
            return None;
        }
        source(&mut Context::from_waker(&self.waker)).inspect(|_| self.flag.is_set.store(true, Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::driver::inputs::ready;

    #[test]
    fn yields_every_item_and_leaves_an_empty_channel_alone() {
        let (flag, (sender, mut receiver)) = (WakeFlag::new(&Arc::default()), tokio::sync::mpsc::channel(2));
        let mut next = || flag.poll(|cx| ready(receiver.poll_recv(cx)));
        assert_eq!(next(), None);
        assert_eq!(flag.poll(|_| Some("polled")), None);
        sender.try_send(1).and(sender.try_send(2)).unwrap();
        assert_eq!([next(), next(), next()], [Some(1), Some(2), None]);
    }
}
