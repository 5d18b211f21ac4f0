//! The agent's connection to a primary helper: one CBOR message in each packet of a Unix socket.
//!
//! A helper outlives upgrades, so later builds must keep these messages. It serves one connection at a time, to its
//! end. So no command of a dead agent takes effect after a new agent has read a report.

use std::io::{self, Error, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use minicbor::{Decode, Encode};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};

use skein_volume_mirror::{Header, Status};

use crate::link::Key;

const MAX_MESSAGE_BYTES: usize = 4_096;

/// A command of the agent. Each is answered with a [`Report`].
#[derive(Encode, Decode)]
pub enum Command {
    /// Only asks for the report.
    #[n(0)]
    Report,
    /// Lets flushes complete without a replica.
    #[n(1)]
    GoAlone,
    /// Links the named node's replica, through the socket that comes with the message.
    #[n(2)]
    Link(#[n(0)] String, #[n(1)] Key),
    /// Makes the volume at least this long.
    #[n(3)]
    Grow(#[n(0)] u64),
    /// Starts a full comparison, at this time in seconds since 1970.
    #[n(4)]
    Compare(#[n(0)] i64),
    /// Starts to track the changes for a copy. This and the later commands need a helper that
    /// [can](Status::can_track). Tracking ends with the connection.
    #[n(5)]
    Track(#[n(0)] u64),
    /// Writes the changes that a copy lacks into the file that comes with the message, in CBOR, if they are known.
    #[n(6)]
    TakeChanges(#[n(0)] u64),
    /// Stops tracking for a copy.
    #[n(7)]
    Untrack(#[n(0)] u64),
    /// Leaves the replica for the seed that a copy has made, if its changes are known.
    #[n(8)]
    Switch(#[n(0)] u64),
    /// Lets flushes complete with the replica that it has switched to.
    #[n(9)]
    Confirm,
    /// Clears the bitmap of a volume that is idle and in sync. The answer waits until that is done or has failed.
    #[n(10)]
    Clean,
}

/// The state of a helper. It is also sent unasked, whenever the link or the ability to flush changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Report {
    /// The number of commands of this connection that have taken effect.
    #[n(0)]
    pub commands: u64,
    /// The state of the protocol.
    #[n(1)]
    pub status: Status,
    /// The file's header, without the bitmap.
    #[n(2)]
    pub header: Header,
    /// The node of the present or last link.
    #[n(3)]
    pub peer: String,
    /// The reason why the last link has ended.
    #[n(4)]
    pub failure: String,
}

fn socket() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(rustix::net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?)
}

/// Connects to a helper. The socket does not block.
pub fn connect(path: &Path) -> io::Result<OwnedFd> {
    let socket = socket()?;
    rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket)
}

pub(crate) fn listen(path: &Path) -> io::Result<OwnedFd> {
    let socket = socket()?;
    std::fs::remove_file(path).ok();
    rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    rustix::net::listen(&socket, 8)?;
    Ok(socket)
}

/// Sends a message, and perhaps a descriptor.
pub fn send(socket: impl AsFd, message: &impl Encode<()>, passed: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let bytes = minicbor::to_vec(message).map_err(|error| Error::other(error.to_string()))?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if passed.is_some() {
        ancillary.push(SendAncillaryMessage::ScmRights(passed.as_slice()));
    }
    rustix::net::sendmsg(socket, &[IoSlice::new(&bytes)], &mut ancillary, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives a message, and the descriptor that came with it.
pub fn receive<T: for<'a> Decode<'a, ()>>(socket: impl AsFd) -> io::Result<(T, Option<OwnedFd>)> {
    let (mut bytes, mut space) = ([0; MAX_MESSAGE_BYTES], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let received =
        rustix::net::recvmsg(socket, &mut [IoSliceMut::new(&mut bytes)], &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
    if received.bytes == 0 {
        return Err(Error::new(ErrorKind::UnexpectedEof, "the volume's helper has exited"));
    }
    let passed = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut all) => all.next(),
        _ => None,
    });
    Ok((minicbor::decode(&bytes[..received.bytes]).map_err(|error| Error::other(error.to_string()))?, passed))
}
