//! Exchanges one DNS message with one server: by UDP, and by TCP if the answer is truncated or UDP gets none.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, Query};
use hickory_proto::rr::{Name, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// Time for the answer to a query, on each transport.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_DATAGRAM_BYTES: usize = 4_096;

/// Asks `server` for the records of one type.
pub(super) async fn query(server: SocketAddr, name: &Name, kind: RecordType, recurse: bool) -> io::Result<Message> {
    let mut query = Message::query();
    query.metadata.recursion_desired = recurse;
    query.add_query(Query::query(name.clone(), kind));
    Ok(exchange(server, &query, QUERY_TIMEOUT).await?.0)
}

/// Returns the answer to `request`, parsed and as it was sent. Each transport has the time `limit`.
pub(super) async fn exchange(server: SocketAddr, request: &Message, limit: Duration) -> io::Result<(Message, Vec<u8>)> {
    let bytes = request.to_vec().map_err(io::Error::other)?;
    if let Ok(Ok(answer)) = timeout(limit, by_udp(server, request, &bytes)).await
        && !answer.0.metadata.truncation
    {
        return Ok(answer);
    }
    timeout(limit, by_tcp(server, request, &bytes)).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn by_udp(server: SocketAddr, request: &Message, bytes: &[u8]) -> io::Result<(Message, Vec<u8>)> {
    let own: SocketAddr =
        if server.is_ipv4() { (Ipv4Addr::UNSPECIFIED, 0).into() } else { (Ipv6Addr::UNSPECIFIED, 0).into() };
    let (socket, mut buffer) = (UdpSocket::bind(own).await?, vec![0; MAX_DATAGRAM_BYTES]);
    socket.connect(server).await?;
    socket.send(bytes).await?;
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Some(answer) = answer_to(request, &buffer[..length]) {
            return Ok(answer);
        }
    }
}

async fn by_tcp(server: SocketAddr, request: &Message, bytes: &[u8]) -> io::Result<(Message, Vec<u8>)> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), bytes].concat()).await?;
    let mut buffer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut buffer).await?;
    answer_to(request, &buffer).ok_or_else(|| io::Error::other("the answer cannot be parsed"))
}

fn answer_to(request: &Message, bytes: &[u8]) -> Option<(Message, Vec<u8>)> {
    let answer = Message::from_vec(bytes).ok()?;
    let is_answer = answer.metadata.id == request.metadata.id && answer.metadata.message_type == MessageType::Response;
    is_answer.then(|| (answer, bytes.to_vec()))
}

/// Parses a name as fully qualified.
pub(super) fn name(text: &str) -> Option<Name> {
    Name::from_ascii(format!("{}.", text.trim_end_matches('.'))).ok()
}

/// Lists `name` and its ancestors, without the root.
pub(super) fn ancestors(name: &Name) -> Vec<Name> {
    std::iter::successors(Some(name.clone()), |name| Some(name.base_name())).take_while(|it| !it.is_root()).collect()
}
