//! A future that runs inside whichever task holds it, and only after its own wake-ups.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use tokio::task::unconstrained;

use skein_io::WakeFlag;

pub struct InlineTask {
    future: Option<BoxFuture<'static, ()>>,
    flag: WakeFlag,
    /// Registered only while the holder waits, so that its own messages to the future do not wake it.
    holder: Arc<AtomicWaker>,
}

impl InlineTask {
    pub fn new(future: BoxFuture<'static, ()>) -> Self {
        let holder = Arc::default();
        Self { future: Some(future), flag: WakeFlag::new(&holder), holder }
    }

    /// Polls for an `output` that only this future can produce, and which therefore needs no waker.
    pub fn poll_for<T>(&mut self, cx: &Context<'_>, mut output: impl FnMut() -> Poll<T>) -> Poll<T> {
        if self.is_woken() {
            self.future.take_if(|future| future.poll_unpin(&mut self.flag.reset()).is_ready());
        }
        let polled = output();
        if polled.is_pending() {
            self.holder.register(cx.waker());
            if self.is_woken() {
                cx.waker().wake_by_ref();
            }
        }
        polled
    }

    pub fn is_woken(&self) -> bool {
        self.future.is_some() && self.flag.is_set()
    }

    /// Polls the future now, even if the holder has exhausted its coop budget and would see no data to read.
    pub fn run(&mut self) {
        self.future.take_if(|future| unconstrained(future).poll_unpin(&mut self.flag.reset()).is_ready());
    }

    /// Forgets the holder, whose memory its waker would keep.
    pub fn release(&self) {
        self.holder.take();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[test]
    fn runs_once_for_each_wake_up_and_wakes_only_a_waiting_holder() {
        let (wakers, mut polls) = unbounded_channel();
        let mut task = InlineTask::new(Box::pin(poll_fn(move |cx| {
            wakers.send(cx.waker().clone()).unwrap();
            Poll::Pending
        })));
        let holder = WakeFlag::new(&Arc::default());
        let mut poll = |output: &dyn Fn() -> Poll<()>| task.poll_for(&holder.reset(), output).is_ready();
        assert!(!poll(&|| Poll::Pending) && !poll(&|| Poll::Pending));
        let waker = polls.try_recv().unwrap();
        assert!(polls.is_empty() && !holder.is_set());
        waker.wake_by_ref();
        assert!(holder.is_set() && poll(&|| Poll::Ready(())));
        waker.wake_by_ref();
        assert_eq!((polls.len(), holder.is_set()), (1, false));
        // A wake-up before the holder is registered must not be lost.
        poll(&|| {
            waker.wake_by_ref();
            Poll::Pending
        });
        assert_eq!((polls.len(), holder.is_set()), (2, true));
    }
}
