//! Probes of another machine's mesh and API ports. They need no credentials, and work against every build.
//!
//! The mesh port opens with libp2p's multistream-select, which answers `na` to an unknown protocol name. A name that
//! fills a TCP segment therefore tests the path's MTU. The API's `Date` header gives the machine's time.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use nix::sys::socket::{getsockopt, sockopt};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use skein_host::clock;
use skein_insight::doctor::facts::{Hop, Outcome, Target};
use skein_mesh::resolve;

/// Timeout for all steps at one port.
const PORT_TIMEOUT: Duration = Duration::from_millis(6_500);
/// Timeout for looking up a member's advertised names.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(600);
/// Timeout for connecting. Allows for two lost SYNs, and for ARP to give up.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(3_500);
/// Timeout for a server's first response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(2_800);
/// Timeout for the response to a large packet. The mesh allows a handshake two seconds.
const PACKET_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Maximum number of addresses that are probed per member.
const MAX_ADDRESSES: usize = 3;
/// Common MTUs, tried in turn once a full-size packet has been lost.
const MTUS: [u16; 11] = [576, 1000, 1200, 1280, 1300, 1360, 1400, 1420, 1450, 1492, 1500];
/// The largest packet that is tried: a jumbo frame.
const MAX_MTU: u16 = 9_000;
/// Size of the IP and TCP headers, with timestamps.
const HEADER_BYTES: u16 = 52;

const GREETING: &[u8] = b"\x13/multistream/1.0.0\n";
const NOT_AVAILABLE: &[u8] = b"\x03na\n";

/// Probes all targets that have an address, concurrently. `default_api_port` stands in for unknown API ports.
pub async fn all(targets: &[Target], default_api_port: u16) -> Vec<Hop> {
    let best = async |target: &Target| {
        let own = target.addresses.iter().take(MAX_ADDRESSES);
        let own = join_all(own.map(|address| hop(target, (*address).into(), default_api_port)));
        let advertised = async {
            let (found, _) = timeout(LOOKUP_TIMEOUT, resolve(&target.advertised)).await.unwrap_or_default();
            join_all(found.into_iter().take(MAX_ADDRESSES).map(|address| advertised_hop(target, address))).await
        };
        let (mut hops, advertised) = tokio::join!(own, advertised);
        hops.extend(advertised);
        hops.into_iter().min_by_key(|hop| (hop.mesh != Outcome::Open, hop.api != Outcome::Open))
    };
    join_all(targets.iter().map(best)).await.into_iter().flatten().collect()
}

/// Probes only the mesh port, since the router's other ports may lead to other machines.
async fn advertised_hop(target: &Target, address: SocketAddr) -> Hop {
    Hop {
        to: target.name.clone(),
        address,
        is_advertised: true,
        mesh: mesh(address).await.err().unwrap_or(Outcome::Open),
        // Older builds ignore a refusal at an assumed port.
        api_port: 0,
        is_api_port_assumed: true,
        api: Outcome::Refused,
        clock_ahead: None,
    }
}

async fn hop(target: &Target, address: SocketAddr, default_api_port: u16) -> Hop {
    let api_port = target.api_port.unwrap_or(default_api_port);
    let (mesh, api) = tokio::join!(mesh(address), api(SocketAddr::new(address.ip(), api_port), target.is_worker));
    Hop {
        to: target.name.clone(),
        address,
        is_advertised: false,
        mesh: mesh.err().unwrap_or(Outcome::Open),
        api_port,
        is_api_port_assumed: target.api_port.is_none(),
        api: api.err().unwrap_or(Outcome::Open),
        clock_ahead: api.ok().flatten(),
    }
}

async fn connect(address: SocketAddr) -> Result<TcpStream, Outcome> {
    match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Err(Outcome::Refused),
        Ok(Err(_)) => Err(Outcome::NoRoute),
        Err(_) => Err(Outcome::NoAnswer),
    }
}

async fn mesh(address: SocketAddr) -> Result<(), Outcome> {
    let mut passes = 0;
    let steps = async {
        let mut stream = greet(address).await?;
        let full = full_packet(&stream);
        if send_packet(&mut stream, full).await {
            return Ok(true);
        }
        // A second connection rules out a chance loss, and finds the size that still passes.
        let mut stream = greet(address).await?;
        for size in MTUS.into_iter().filter(|size| *size < full).chain([full]) {
            if !send_packet(&mut stream, size).await {
                return Ok(false);
            }
            passes = size;
        }
        Ok(true)
    };
    let is_open = timeout(PORT_TIMEOUT, steps).await.unwrap_or(Ok::<_, Outcome>(false))?;
    if is_open { Ok(()) } else { Err(Outcome::BlackHole { passes }) }
}

async fn greet(address: SocketAddr) -> Result<TcpStream, Outcome> {
    let mut stream = connect(address).await?;
    stream.set_nodelay(true).ok();
    match timeout(RESPONSE_TIMEOUT, exchange(&mut stream, GREETING, GREETING)).await {
        Ok(Ok(true)) => Ok(stream),
        Ok(_) => Err(Outcome::Foreign),
        Err(_) => Err(Outcome::Silent),
    }
}

/// Returns the size of the largest packet that the kernel would send on `stream`.
fn full_packet(stream: &TcpStream) -> u16 {
    let segment = getsockopt(stream, sockopt::TcpMaxSeg).map_or(1_448, |size| u16::try_from(size).unwrap_or(u16::MAX));
    segment.saturating_add(HEADER_BYTES).clamp(MTUS[0], MAX_MTU)
}

/// Sends one packet of `size` bytes, and returns whether it was answered.
async fn send_packet(stream: &mut TcpStream, size: u16) -> bool {
    let length = size - HEADER_BYTES - 2;
    // The length prefix is a varint of two bytes.
    let mut message = vec![(length & 0x7f) as u8 | 0x80, (length >> 7) as u8];
    message.extend(b"/skein-doctor/");
    message.resize(usize::from(length) + 1, b'x');
    message.push(b'\n');
    matches!(timeout(PACKET_TIMEOUT, exchange(stream, &message, NOT_AVAILABLE)).await, Ok(Ok(true)))
}

async fn exchange(stream: &mut TcpStream, message: &[u8], expected: &[u8]) -> io::Result<bool> {
    stream.write_all(message).await?;
    let mut response = vec![0; expected.len()];
    stream.read_exact(&mut response).await?;
    Ok(response == expected)
}

/// Returns the seconds by which the server's clock is ahead. A worker's port is answered by another member, so it is
/// only connected to.
async fn api(address: SocketAddr, is_worker: bool) -> Result<Option<i64>, Outcome> {
    let stream = connect(address).await?;
    if is_worker {
        return Ok(None);
    }
    let head = timeout(RESPONSE_TIMEOUT, request_head(stream, address)).await;
    let head = head.map_err(|_| Outcome::Silent)?.map_err(|_| Outcome::Foreign)?;
    Ok(date(&head).map(|date| date - clock::now().wall.0 / 1_000_000))
}

/// Sends a request without credentials, which is why the server's certificate need not be verified.
async fn request_head(stream: TcpStream, address: SocketAddr) -> io::Result<String> {
    let connector = tokio_rustls::TlsConnector::from(skein_io::tls::insecure_client_config());
    let mut stream = connector.connect(address.ip().into(), stream).await?;
    stream.write_all(format!("GET /livez HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes()).await?;
    stream.flush().await?;
    let mut head = vec![0; 2_048];
    let length = stream.read(&mut head).await?;
    Ok(String::from_utf8_lossy(&head[..length]).into_owned())
}

/// Parses the `Date` header of a response, in seconds since 1970.
fn date(head: &str) -> Option<i64> {
    let (_, date) =
        head.lines().filter_map(|line| line.split_once(": ")).find(|(name, _)| name.eq_ignore_ascii_case("date"))?;
    Some(jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok()?.as_second())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_date_of_a_response() {
        assert_eq!(date("HTTP/1.1 200 OK\r\ndate: Thu, 01 Jan 1970 00:01:40 GMT\r\n\r\nok"), Some(100));
        assert_eq!(date("HTTP/1.1 200 OK\r\ndate: soon\r\n\r\n"), None);
    }
}
