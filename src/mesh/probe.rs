//! The probe stream, which each end opens on a connection between members.
//!
//! The acceptor first sends a [`Hello`], as a one-byte length and JSON, and then echoes every byte. Each byte is a
//! ping. Pings test the connection, measure its round-trip time, and move the [`Window`] for bulk data. Older builds
//! refuse the stream; they never leave a connection idle, and data to them is not paced.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use libp2p::Stream;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio_util::compat::FuturesAsyncReadCompatExt;
use tracing::debug;

use super::health::Rtt;
use super::limits;
use super::link::{Link, Purpose};
use super::window::{Mark, Window};

/// The connection as its other end sees it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Hello {
    /// The receiver's address.
    pub(super) observed: Option<SocketAddr>,
    pub(super) punched: bool,
}

/// The opener's state.
#[derive(Default)]
pub(super) struct Probe {
    pub(super) hello: OnceLock<Hello>,
    state: Mutex<State>,
    wake: Notify,
}

#[derive(Default)]
struct State {
    is_open: bool,
    rtt: Option<Rtt>,
    window: Window,
    unanswered: VecDeque<(Instant, Mark)>,
    unwritten: usize,
    blocked: Vec<Waker>,
    /// The number of times that blocked writers were woken.
    round: u64,
    /// The bytes that each of them may write even if another has filled the window again, so that none starves.
    share: usize,
}

impl Probe {
    pub(super) fn rtt(&self) -> Option<Rtt> {
        self.lock().rtt
    }

    /// Sends a ping, after reopening the stream if necessary.
    pub(super) fn ping(&self) {
        self.ping_with(&mut self.lock());
    }

    /// Waits for room in the window, and returns its size. `blocked_in` is the writer's own state.
    pub(super) fn poll_room(&self, cx: &Context<'_>, blocked_in: &mut Option<u64>) -> Poll<usize> {
        let mut state = self.lock();
        if !state.is_open {
            return Poll::Ready(usize::MAX);
        }
        if blocked_in.take().is_some_and(|round| round != state.round) {
            return Poll::Ready(state.share);
        }
        if state.window.available() > 0 {
            return Poll::Ready(state.window.available());
        }
        *blocked_in = Some(state.round);
        if !state.blocked.iter().any(|waker| waker.will_wake(cx.waker())) {
            state.blocked.push(cx.waker().clone());
        }
        Poll::Pending
    }

    pub(super) fn sent(&self, bytes: usize) {
        let mut state = self.lock();
        if state.is_open {
            state.window.sent(bytes);
        }
        if state.window.needs_ping() {
            self.ping_with(&mut state);
        }
    }

    fn ping_with(&self, state: &mut State) {
        if state.is_open && state.unanswered.len() < limits::MAX_UNANSWERED_PINGS {
            state.unanswered.push_back((Instant::now(), state.window.mark()));
            state.unwritten += 1;
        }
        self.wake.notify_one();
    }

    fn echoed(&self) -> io::Result<()> {
        let mut state = self.lock();
        let (sent, mark) = state.unanswered.pop_front().ok_or(io::ErrorKind::InvalidData)?;
        let rtt = Rtt::with_sample(state.rtt, sent.elapsed());
        state.rtt = Some(rtt);
        state.window.acknowledge(mark, sent.elapsed(), rtt.min);
        if state.window.needs_ping() {
            self.ping_with(&mut state);
        }
        if state.window.available() > 0 && !state.blocked.is_empty() {
            state.share = state.window.available().div_ceil(state.blocked.len()).max(limits::MIN_PACED_WRITE_BYTES);
            state.round += 1;
            state.blocked.drain(..).for_each(Waker::wake);
        }
        Ok(())
    }

    fn reset(&self, is_open: bool) {
        let mut state = self.lock();
        state.blocked.drain(..).for_each(Waker::wake);
        *state = State { is_open, rtt: state.rtt, share: limits::MIN_PACED_WRITE_BYTES, ..State::default() };
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Keeps the probe stream open until the connection ends.
pub(super) async fn run(link: &Link) {
    let keep_open = async {
        loop {
            link.probe.reset(true);
            let ended = send_pings(link).await;
            debug!(peer = ?link.node, ?ended, "the probe stream has ended");
            link.probe.reset(false);
            tokio::time::sleep(limits::LANE_REOPEN_DELAY).await;
            link.probe.wake.notified().await;
        }
    };
    link.ended.run_until_cancelled(keep_open).await;
    link.probe.reset(false);
}

async fn send_pings(link: &Link) -> io::Result<()> {
    let (probe, mut stream) = (&link.probe, link.open(Purpose::Probe).await?.compat());
    let mut hello = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut hello).await?;
    probe.hello.set(serde_json::from_slice(&hello)?).ok();
    link.record_activity();
    probe.ping();
    loop {
        tokio::select! {
            () = probe.wake.notified() => {
                // One muxer frame each, or they would overtake the data between them.
                let count = std::mem::take(&mut probe.lock().unwritten);
                for _ in 0..count {
                    stream.write_u8(0).await?;
                }
                stream.flush().await?;
            }
            echo = stream.read_u8() => {
                echo?;
                link.record_activity();
                probe.echoed()?;
            }
        }
    }
}

/// Serves the probe stream that a member has opened.
pub(super) async fn echo(link: &Link, stream: Stream) -> io::Result<()> {
    let mut stream = stream.compat();
    let mut hello = serde_json::to_vec(&Hello { observed: link.address, punched: link.kind.is_punched })?;
    hello.insert(0, u8::try_from(hello.len()).map_err(io::Error::other)?);
    stream.write_all(&hello).await?;
    // This end's own stream was refused if the peer learned of the membership only later.
    if link.probe.hello.get().is_none() {
        link.probe.wake.notify_one();
    }
    loop {
        stream.flush().await?;
        let ping = stream.read_u8().await?;
        link.record_activity();
        stream.write_u8(ping).await?;
    }
}
