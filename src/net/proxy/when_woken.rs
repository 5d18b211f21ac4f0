//! Skips the polls of a future that has not been woken.
//!
//! `select!` polls all its branches on every wake-up. For a connection's cancellation tokens, that would take locks that
//! all threads share, several times per request.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use skein_io::WakeFlag;

/// Awaits `future`, but polls it again only after its own wake-ups.
pub(super) async fn when_woken<F: Future>(future: F) -> F::Output {
    let (mut future, task) = (pin!(future), Arc::default());
    let flag = WakeFlag::new(&task);
    poll_fn(|cx| {
        task.register(cx.waker());
        if flag.is_set() { future.as_mut().poll(&mut flag.reset()) } else { Poll::Pending }
    })
    .await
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
