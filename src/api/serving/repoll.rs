//! Polls a future again at once if it was woken during its poll.
//!
//! An HTTP/1.1 connection wakes itself for every request body, which hyper passes to the handler through a channel.
//! Tokio takes that for a yield and wakes idle threads to steal the task, which costs more than parsing the request.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;

use skein_io::WakeFlag;

/// Maximum number of polls in a row, so that a future that means to yield still does.
const MAX_POLLS: usize = 3;

/// Wraps `future`.
pub fn repoll<F>(future: Pin<&mut F>) -> Repoll<'_, F> {
    let task = Arc::default();
    Repoll { future, flag: WakeFlag::new(&task), task }
}

/// The future that [`repoll`] returns.
pub struct Repoll<'a, F> {
    future: Pin<&'a mut F>,
    flag: WakeFlag,
    task: Arc<AtomicWaker>,
}

impl<F: Future> Future for Repoll<'_, F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, flag, task } = self.get_mut();
        for _ in 0..MAX_POLLS {
            // A wakeup during the poll must only set the flag.
            task.take();
            if let Poll::Ready(output) = future.as_mut().poll(&mut flag.reset()) {
                return Poll::Ready(output);
            }
            // Registered before the check, so that no wakeup falls between the two.
            task.register(cx.waker());
            if !flag.is_set() {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_future_that_keeps_waking_itself_yields() {
        for (mut wakeups, yields) in [(MAX_POLLS - 1, false), (MAX_POLLS, true)] {
            let future = pin!(poll_fn(|cx| {
                if wakeups > 0 {
                    wakeups -= 1;
                    cx.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            }));
            let task = WakeFlag::new(&Arc::default());
            assert!(pin!(repoll(future)).poll(&mut task.reset()).is_pending());
            assert_eq!((wakeups, task.is_set()), (0, yields));
        }
    }

    #[tokio::test]
    async fn no_wakeup_from_another_thread_is_lost() {
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        std::thread::spawn(move || (0..2_000).try_for_each(|n| sender.blocking_send(n)));
        let receive = pin!(async { while receiver.recv().await.is_some() {} });
        tokio::time::timeout(Duration::from_secs(60), repoll(receive)).await.unwrap();
    }
}
