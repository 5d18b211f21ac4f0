//! Observes name resolution: asks the cluster DNS for a Service, and the host's own resolver for wildcard records.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use skein_config::Config;
use skein_host::host_info;
use skein_insight::doctor::facts::{Dns, Observed};

use super::bounded::{HOST_TIMEOUT, observe};

const PORT: u16 = 53;
/// Interval between queries to the cluster DNS, which may be lost.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for the one query about a search domain. A host without internet may never get an answer.
const WILDCARD_TIMEOUT: Duration = Duration::from_secs(2);
/// A name that the cluster DNS answers without forwarding.
const SERVICE: &str = "kubernetes.default.svc.cluster.local";
/// The header of a query with one question, for which recursion is desired (RFC 1035, 4.1.1).
const HEADER: &[u8; 12] = b"sk\x01\0\0\x01\0\0\0\0\0\0";

/// Returns the facts. The cluster DNS is asked only if the agent `is_running`.
pub async fn facts(config: &Config, is_running: bool) -> Dns {
    let (file, address) = (std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default(), config.dns_address());
    let servers = file.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
    let servers: Vec<String> = servers.map(Into::into).collect();
    let resolver = servers.iter().find_map(|server| server.parse::<IpAddr>().ok());
    let (resolves, wildcards) = tokio::join!(
        async { if is_running { observe(HOST_TIMEOUT, resolves(address)).await } else { Observed::Absent } },
        async {
            let Some(resolver) = resolver else { return Vec::new() };
            wildcards((resolver, PORT).into(), &host_info::resolv_conf(address).searches).await
        },
    );
    Dns { servers, cluster_address: address.to_string(), resolves, wildcards }
}

async fn resolves(server: Ipv4Addr) -> io::Result<bool> {
    let socket = connect((server, PORT).into()).await?;
    loop {
        if let Ok(answer) = timeout(RETRY_INTERVAL, has_address(&socket, SERVICE)).await {
            return answer;
        }
    }
}

/// Returns the `domains` in which a random name has an address. A failure or silence counts as no wildcard.
async fn wildcards(server: SocketAddr, domains: &[String]) -> Vec<String> {
    let checks = domains.iter().map(|domain| async move {
        let name = format!("skein-{:016x}.{domain}", rand::random::<u64>());
        let answer = timeout(WILDCARD_TIMEOUT, async { has_address(&connect(server).await?, &name).await }).await;
        matches!(answer, Ok(Ok(true))).then(|| domain.clone())
    });
    join_all(checks).await.into_iter().flatten().collect()
}

async fn connect(server: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    Ok(socket)
}

/// Sends one query for the A records of `name`, and awaits the response.
async fn has_address(socket: &UdpSocket, name: &str) -> io::Result<bool> {
    let (mut query, mut response) = (HEADER.to_vec(), [0; 512]);
    for label in name.split_terminator('.') {
        let length = u8::try_from(label.len()).ok().filter(|length| (1..64).contains(length));
        query.push(length.ok_or(io::ErrorKind::InvalidInput)?);
        query.extend(label.as_bytes());
    }
    query.extend(b"\0\0\x01\0\x01");
    socket.send(&query).await?;
    let length = socket.recv(&mut response).await?;
    // The low half of byte 3 is the error code, and bytes 6 and 7 count the answers.
    let code = response[3] & 0x0f;
    Ok(length >= HEADER.len() && code == 0 && response[6..8] != [0, 0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_answer_for_a_random_name_shows_a_wildcard() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = server.recv_from(&mut buffer).await {
                // The question follows the header and the random label.
                (buffer[3], buffer[7]) = match &buffer[13 + usize::from(buffer[12])..length] {
                    b"\x04wild\x07example\0\0\x01\0\x01" if buffer[2] == 1 => (0, 1),
                    [8, ..] => (3, 1),
                    [6, ..] => continue,
                    [5, ..] => (0, 0),
                    _ => (3, 0),
                };
                server.send_to(&buffer[..length], client).await.unwrap();
            }
        });
        let domains = ["lan", "wild.example", "wild.example.", "dangling", "silent", "empty", "a..b"].map(String::from);
        assert_eq!(wildcards(address, &domains).await, ["wild.example", "wild.example."]);
    }
}
