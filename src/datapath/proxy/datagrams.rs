//! UDP helpers: socket I/O, and length-prefixed framing of datagrams on a stream.

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::UdpSocket;
use tokio::time::sleep;

use super::access::{Client, Ipv6Client};
use super::target::now;

/// Buffer size, larger than any UDP datagram.
const DATAGRAM_BUFFER_BYTES: usize = 65_536;

thread_local! {
    /// One buffer per thread serves all flows, because it is never held across an await.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; DATAGRAM_BUFFER_BYTES]);
}

/// Receives a datagram on a listener. Returns the sender, the local address that it was sent to, and the payload.
pub(super) fn accept(listener: &UdpSocket) -> io::Result<(SocketAddr, IpAddr, Vec<u8>)> {
    BUFFER.with_borrow_mut(|buffer| {
        let (mut space, mut control) = ([io::IoSliceMut::new(buffer)], nix::cmsg_space!(in6_pktinfo));
        let got = recvmsg::<SockaddrStorage>(listener.as_raw_fd(), &mut space, Some(&mut control), MsgFlags::empty())?;
        let to = match got.cmsgs()?.next() {
            Some(ControlMessageOwned::Ipv4PacketInfo(info)) => {
                IpAddr::V4(u32::from_be(info.ipi_spec_dst.s_addr).into())
            }
            Some(ControlMessageOwned::Ipv6PacketInfo(info)) => IpAddr::from(info.ipi6_addr.s6_addr),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        let sender = got.address.ok_or(io::ErrorKind::InvalidData)?;
        let ipv4 = sender.as_sockaddr_in().map(|it| SocketAddr::V4((*it).into()));
        let from = ipv4.or_else(|| sender.as_sockaddr_in6().map(|it| SocketAddr::V6((*it).into())));
        let length = got.bytes;
        Ok((from.ok_or(io::ErrorKind::InvalidData)?, to, buffer[..length].to_vec()))
    })
}

/// Replies to a client from the address that it sent to, since it accepts no other source.
pub(super) async fn reply(listener: &UdpSocket, client: Client, datagram: &[u8]) {
    let send_with = |source: ControlMessage<'_>, to: SocketAddr| -> io::Result<usize> {
        let to = SockaddrStorage::from(to);
        Ok(sendmsg(listener.as_raw_fd(), &[io::IoSlice::new(datagram)], &[source], MsgFlags::empty(), Some(&to))?)
    };
    let send = || match client.ipv6 {
        None => {
            let ipi_spec_dst = in_addr { s_addr: client.to.ip().to_bits().to_be() };
            let info = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst, ipi_addr: in_addr { s_addr: 0 } };
            send_with(ControlMessage::Ipv4PacketInfo(&info), client.from.into())
        }
        Some(Ipv6Client { from, to }) => {
            let source = if to.is_multicast() { Ipv6Addr::UNSPECIFIED } else { to };
            let info = in6_pktinfo { ipi6_ifindex: 0, ipi6_addr: in6_addr { s6_addr: source.octets() } };
            send_with(ControlMessage::Ipv6PacketInfo(&info), from.into())
        }
    };
    // The client may have gone; that is not an error of the flow.
    listener.async_io(Interest::WRITABLE, send).await.ok();
}

/// Receives one datagram without blocking. Returns `None` if none is pending.
pub(super) fn receive(socket: &UdpSocket) -> io::Result<Option<Vec<u8>>> {
    BUFFER.with_borrow_mut(|buffer| match socket.try_recv(buffer) {
        Ok(length) => Ok(Some(buffer[..length].to_vec())),
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Err(e) => Err(e),
    })
}

/// Reads one datagram from a stream.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut datagram = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut datagram).await?;
    Ok(datagram)
}

/// Writes one datagram to a stream.
pub(super) async fn write(stream: &mut (impl AsyncWrite + Unpin), datagram: &[u8]) -> io::Result<()> {
    let length = u16::try_from(datagram.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    stream.write_all(&[&length.to_be_bytes(), datagram].concat()).await?;
    stream.flush().await
}

/// Tracks the idle time of a flow.
#[derive(Debug)]
pub(super) struct IdleTimer {
    /// Time of the last activity, in milliseconds since boot.
    last_active: AtomicU64,
    idle: Duration,
}

impl IdleTimer {
    pub(super) fn new(idle: Duration) -> Self {
        Self { last_active: AtomicU64::new(millis()), idle }
    }

    /// Records activity.
    pub(super) fn touch(&self) {
        self.last_active.store(millis(), Ordering::Relaxed);
    }

    /// Returns the time of the last activity, in milliseconds since boot.
    pub(super) fn last_active(&self) -> u64 {
        self.last_active.load(Ordering::Relaxed)
    }

    /// Completes once the flow has reached its idle timeout.
    pub(super) async fn expired(&self) {
        loop {
            let silent = Duration::from_millis(millis().saturating_sub(self.last_active()));
            match self.idle.checked_sub(silent) {
                None | Some(Duration::ZERO) => return,
                Some(left) => sleep(left).await,
            }
        }
    }
}

fn millis() -> u64 {
    u64::try_from(now().0.as_millis()).unwrap_or(u64::MAX)
}
