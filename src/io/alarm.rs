//! A timer on a timerfd, for deadlines that come many times a second.
//!
//! Tokio's timer wheel wakes its thread twice for a sleep of more than 64 ms: first to move the entry to a finer level.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use skein_base::time::Mono;

/// A timer that wakes its task once for each deadline.
pub struct Alarm {
    timer: TimerFd,
    readiness: AsyncFd<File>,
    armed: Option<Mono>,
}

impl Alarm {
    /// Creates a timer in the current runtime.
    ///
    /// # Errors
    /// Fails if the process has no file descriptor left.
    pub fn new() -> io::Result<Self> {
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC)?;
        let readiness = crate::readiness::register(timer.as_fd().try_clone_to_owned()?, Interest::READABLE)?;
        Ok(Self { timer, readiness, armed: None })
    }

    /// Returns the current time once `deadline` has passed. The deadline may differ from call to call.
    pub fn poll_at(&mut self, cx: &mut Context<'_>, deadline: Mono) -> Poll<Mono> {
        if self.armed.replace(deadline) != Some(deadline) {
            // Zero would disarm the timer. Setting it also resets its count, so it never has to be read.
            let at = Expiration::OneShot(deadline.0.max(Duration::from_nanos(1)).into());
            self.timer.set(at, TimerSetTimeFlags::TFD_TIMER_ABSTIME).expect("the time is valid");
        }
        // An error means that the runtime is shutting down.
        while let Ok(mut expired) = ready!(self.readiness.poll_read_ready(cx)) {
            expired.clear_ready();
            let now = nix::time::ClockId::CLOCK_BOOTTIME.now().map_or(deadline, |now| Mono(now.into()));
            // An earlier deadline may have expired just before it was replaced.
            if now >= deadline {
                self.armed = None;
                return Poll::Ready(now);
            }
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn fires_for_past_deadlines_but_not_for_replaced_ones() {
        let (mut alarm, ms) = (Alarm::new().unwrap(), Duration::from_millis);
        poll_fn(|cx| alarm.poll_at(cx, Mono::default())).await;
        let start = poll_fn(|cx| alarm.poll_at(cx, Mono::default())).await;
        poll_fn(|cx| alarm.poll_at(cx, start + ms(1))).now_or_never();
        tokio::time::sleep(ms(5)).await;
        assert!(poll_fn(|cx| alarm.poll_at(cx, start + ms(50))).await >= start + ms(50));
    }
}
