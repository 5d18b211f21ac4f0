//! Write coalescing for the muxer.
//!
//! yamux flushes after each frame of at most 16 KiB, and every flush would cost an encrypted message and a system call.
//! This wrapper defers flushes until the muxer has nothing more to write, so bulk data leaves in messages of nearly 64
//! KiB without added latency.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use libp2p::core::muxing::{StreamMuxer, StreamMuxerEvent};
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};
use libp2p::futures::future::Ready;
use libp2p::futures::{AsyncRead, AsyncWrite, future};
use libp2p::yamux;

/// The upgrade that runs yamux over a connection with coalesced flushes.
#[derive(Clone)]
pub(super) struct CoalescingUpgrade(pub(super) yamux::Config);

impl UpgradeInfo for CoalescingUpgrade {
    type Info = &'static str;
    type InfoIter = std::iter::Once<Self::Info>;

    fn protocol_info(&self) -> Self::InfoIter {
        self.0.protocol_info()
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C> for CoalescingUpgrade {
    type Output = CoalescingMuxer<C>;
    type Error = io::Error;
    type Future = Ready<io::Result<CoalescingMuxer<C>>>;

    fn upgrade_inbound(self, io: C, info: Self::Info) -> Self::Future {
        let io = Shared::new(io);
        wrap_muxer(self.0.upgrade_inbound(io.clone(), info), io)
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C> for CoalescingUpgrade {
    type Output = CoalescingMuxer<C>;
    type Error = io::Error;
    type Future = Ready<io::Result<CoalescingMuxer<C>>>;

    fn upgrade_outbound(self, io: C, info: Self::Info) -> Self::Future {
        let io = Shared::new(io);
        wrap_muxer(self.0.upgrade_outbound(io.clone(), info), io)
    }
}

fn wrap_muxer<C>(
    muxer: Ready<io::Result<yamux::Muxer<Shared<C>>>>,
    io: Shared<C>,
) -> Ready<io::Result<CoalescingMuxer<C>>> {
    future::ready(muxer.into_inner().map(|muxer| CoalescingMuxer { muxer, io }))
}

/// A connection that the muxer writes to and [`CoalescingMuxer`] flushes, both from the same task.
pub(super) struct Shared<C>(Arc<Mutex<C>>);

impl<C> Clone for Shared<C> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<C> Shared<C> {
    fn new(io: C) -> Self {
        Self(Arc::new(Mutex::new(io)))
    }

    fn lock(&self) -> MutexGuard<'_, C> {
        // Poisoning is harmless: a connection whose task panicked is never polled again.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for Shared<C> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_read(cx, buffer)
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Shared<C> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_close(cx)
    }
}

/// The error that closed a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum MuxerError {
    /// yamux failed.
    #[error("{0}")]
    Muxer(#[source] yamux::Error),
    /// Flushing the buffered data failed.
    #[error("{0}")]
    Flush(#[source] io::Error),
}

/// A muxer that flushes once after each poll.
pub(super) struct CoalescingMuxer<C> {
    muxer: yamux::Muxer<Shared<C>>,
    io: Shared<C>,
}

impl<C: AsyncRead + AsyncWrite + Unpin + 'static> CoalescingMuxer<C> {
    /// Polls the muxer, then flushes. If the flush is pending, this task is woken when the connection can take more.
    fn poll_and_flush<T>(
        &mut self,
        cx: &mut Context<'_>,
        work: impl FnOnce(Pin<&mut yamux::Muxer<Shared<C>>>, &mut Context<'_>) -> Poll<Result<T, yamux::Error>>,
    ) -> Poll<Result<T, MuxerError>> {
        let done = work(Pin::new(&mut self.muxer), cx);
        match Pin::new(&mut *self.io.lock()).poll_flush(cx) {
            Poll::Ready(Err(error)) if done.is_pending() => Poll::Ready(Err(MuxerError::Flush(error))),
            _ => done.map_err(MuxerError::Muxer),
        }
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin + 'static> StreamMuxer for CoalescingMuxer<C> {
    type Substream = yamux::Stream;
    type Error = MuxerError;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<yamux::Stream, MuxerError>> {
        self.poll_and_flush(cx, StreamMuxer::poll_inbound)
    }

    fn poll_outbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<yamux::Stream, MuxerError>> {
        // Opening a stream writes nothing, so no flush is needed.
        Pin::new(&mut self.muxer).poll_outbound(cx).map_err(MuxerError::Muxer)
    }

    /// Closes immediately. A graceful close waits for the peer, and a full socket to a dead host would delay reporting
    /// its death until TCP gives up.
    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), MuxerError>> {
        Poll::Ready(Ok(()))
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<StreamMuxerEvent, MuxerError>> {
        self.poll_and_flush(cx, StreamMuxer::poll)
    }
}
