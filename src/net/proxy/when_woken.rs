//! Skips the polls of a future that has not been woken.
//!
//! `select!` polls all its branches on every wake-up. For a connection's cancellation tokens, that would take locks that
//! all threads share, several times per request.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Awaits `future`, but polls it again only after its own wake-ups.
pub(super) async fn when_woken<F: Future>(future: F) -> F::Output {
    let (mut future, mut last) = (pin!(future), None::<Arc<Flag>>);
    poll_fn(|cx| {
        if last.as_ref().is_some_and(|flag| !flag.is_woken.load(Ordering::Acquire) && flag.task.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        let flag = last.insert(Arc::new(Flag { is_woken: AtomicBool::new(false), task: cx.waker().clone() }));
        future.as_mut().poll(&mut Context::from_waker(&Arc::clone(flag).into()))
    })
    .await
}

struct Flag {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn the_wake_ups_of_another_branch_cause_no_poll() {
        let task = tokio::spawn(async {
            let ((sender, mut receiver), mut polls) = (tokio::sync::oneshot::channel(), 0);
            let counted = poll_fn(|cx| {
                polls += 1;
                receiver.poll_unpin(cx)
            });
            let busy = async {
                for _ in 0..10 {
                    tokio::task::yield_now().await;
                }
                sender.send(7)
            };
            let (received, _) = tokio::join!(when_woken(counted), busy);
            (received, polls)
        });
        assert_eq!(task.await.unwrap(), (Ok(7), 2));
    }
}
