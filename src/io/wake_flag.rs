//! A waker that records its use, so that a task can tell which of its sources has woken it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use futures_util::task::AtomicWaker;

/// A waker that remembers whether one source has used it.
pub struct WakeFlag {
    flag: Arc<Flag>,
    waker: Waker,
}

struct Flag {
    is_set: AtomicBool,
    task: Arc<AtomicWaker>,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        // A swap, so that whoever clears the flag sees the writes of every waker before.
        self.is_set.swap(true, Ordering::SeqCst);
        self.task.wake();
    }
}

impl WakeFlag {
    /// Creates a flag that passes wakeups on to `task`, which must be registered before each poll.
    pub fn new(task: &Arc<AtomicWaker>) -> Self {
        let flag = Arc::new(Flag { is_set: AtomicBool::new(true), task: Arc::clone(task) });
        Self { waker: Arc::clone(&flag).into(), flag }
    }

    /// Returns whether the source is new, or has woken since the last [`WakeFlag::reset`].
    pub fn is_set(&self) -> bool {
        self.flag.is_set.load(Ordering::SeqCst)
    }

    /// Clears the flag, and returns the context in which to poll the source.
    pub fn reset(&self) -> Context<'_> {
        self.flag.is_set.swap(false, Ordering::SeqCst);
        Context::from_waker(&self.waker)
    }

    /// Polls `source`, unless it was empty the last time and has not woken since.
    pub fn poll<T>(&self, source: impl FnOnce(&mut Context) -> Option<T>) -> Option<T> {
        if !self.is_set() {
            return None;
        }
        source(&mut self.reset()).inspect(|_| self.flag.is_set.store(true, Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use super::*;

    #[test]
    fn yields_every_item_and_leaves_an_empty_channel_alone() {
        let (flag, (sender, mut receiver)) = (WakeFlag::new(&Arc::default()), tokio::sync::mpsc::channel(2));
        let mut next = || flag.poll(|cx| if let Poll::Ready(item) = receiver.poll_recv(cx) { item } else { None });
        assert_eq!(next(), None);
        assert_eq!(flag.poll(|_| Some("polled")), None);
        sender.try_send(1).and(sender.try_send(2)).unwrap();
        assert_eq!([next(), next(), next()], [Some(1), Some(2), None]);
    }
}
