//! Reports the path to each member, and measures its round-trip time on request, so that idle links cost nothing.

use std::fmt;
use std::time::Instant;

use futures_util::future::join_all;
use futures_util::{AsyncReadExt, AsyncWriteExt};
use serde::{Deserialize, Serialize};

use super::interfaces::Interfaces;
use super::link::{Link, Purpose};
use super::member::Member;
use super::{Mesh, Peer, Roster, limits};

/// This node's link to one member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LinkStatus {
    /// The member's name.
    pub node: String,
    /// The path in use.
    pub path: LinkPath,
    /// The name of the relay; empty on other paths.
    pub relay: String,
    /// The round-trip time in milliseconds, if the member answered.
    pub rtt_ms: Option<f64>,
    /// The reason why there is no better path; empty on a direct one.
    pub reason: String,
}

/// The path of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LinkPath {
    /// A TCP connection to the member's own or advertised address.
    Direct,
    /// A TCP connection that the member dialed from behind NAT.
    Reversed,
    /// A TCP connection through a port that the member's router has mapped.
    Mapped,
    /// A TCP connection made by hole punching.
    Punched,
    /// A circuit through a third member.
    Relayed,
    /// No connection.
    Down,
}

/// The last failure of each step towards a member.
#[derive(Default)]
pub(super) struct Failures {
    pub(super) lookup: String,
    /// The addresses that were not dialed, since other members are connected there.
    pub(super) taken: String,
    pub(super) direct: String,
    pub(super) punch: String,
    pub(super) relayed: String,
}

impl Mesh {
    /// Returns the links to the other members, sorted by name. Takes up to [`limits::PING_TIMEOUT`].
    pub async fn links(&self) -> Vec<LinkStatus> {
        let directory = self.shared.directory.borrow().clone();
        let (roster, mut all) = (self.shared.roster.load_full(), Vec::new());
        for (name, id) in &roster.names {
            all.extend(roster.members.get(id).map(|member| status(&roster, name, member, directory.get(id))));
        }
        join_all(all).await
    }
}

async fn status(roster: &Roster, name: &str, member: &Member, peer: Option<&Peer>) -> LinkStatus {
    let link = member.link();
    let (path, rtt_ms) = match &link {
        Some(link) => (path_of(link, peer.unwrap_or(&Peer::default())), ping(link).await),
        None => (LinkPath::Down, None),
    };
    let failures = member.failures();
    let mut reasons = match path {
        LinkPath::Direct | LinkPath::Mapped => Vec::new(),
        LinkPath::Reversed => vec!["it is behind NAT"],
        LinkPath::Punched => vec!["neither end accepts connections from outside"],
        LinkPath::Relayed => vec![&*failures.lookup, &failures.taken, &failures.direct, &failures.punch],
        LinkPath::Down => vec![&*failures.lookup, &failures.taken, &failures.direct, &failures.relayed],
    };
    reasons.retain(|reason| !reason.is_empty());
    let relay = link.and_then(|link| link.relay).map(|relay| roster.name_of(relay)).unwrap_or_default();
    LinkStatus { node: name.to_owned(), path, relay, rtt_ms, reason: reasons.join("; ") }
}

fn path_of(link: &Link, peer: &Peer) -> LinkPath {
    let is_ipv4 = link.address.is_some_and(|at| at.is_ipv4());
    let is_behind_nat = is_ipv4 && !link.kind.is_on_lan && !link.is_at_own_address(peer);
    let is_punched = link.kind.is_punched || link.probe.hello.get().is_some_and(|hello| hello.punched);
    // Hole punching can win the race against a plain dial that would have worked too.
    let is_public = || link.observed().is_some_and(|at| Interfaces::read().is_own(at.ip()));
    if link.relay.is_some() {
        LinkPath::Relayed
    } else if (link.dialled || is_punched) && link.address == peer.mapped {
        LinkPath::Mapped
    } else if is_punched && (!is_ipv4 || is_behind_nat && !is_public()) {
        LinkPath::Punched
    } else if (!link.dialled || is_punched) && is_behind_nat && !peer.is_forwarded() {
        LinkPath::Reversed
    } else {
        LinkPath::Direct
    }
}

/// Times a call with an empty header, which every build closes at once.
async fn ping(link: &Link) -> Option<f64> {
    let start = Instant::now();
    let round_trip = async {
        let mut stream = link.open(Purpose::Call).await.ok()?;
        stream.write_all(&[0, 0]).await.ok()?;
        stream.flush().await.ok()?;
        let _closed = stream.read(&mut [0]).await;
        (!link.ended.is_cancelled()).then(|| start.elapsed().as_micros() as f64 / 1e3)
    };
    tokio::time::timeout(limits::PING_TIMEOUT, round_trip).await.ok()?
}

/// Writes the path, the round-trip time and the reason, without the member's name.
impl fmt::Display for LinkStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path {
            LinkPath::Direct => f.write_str("direct")?,
            LinkPath::Reversed => f.write_str("direct, dialed from the other side")?,
            LinkPath::Mapped => f.write_str("port-mapped")?,
            LinkPath::Punched => f.write_str("hole-punched")?,
            LinkPath::Relayed => write!(f, "relayed by {}", self.relay)?,
            LinkPath::Down => f.write_str("down")?,
        }
        self.rtt_ms.iter().try_for_each(|rtt| write!(f, ", {rtt:.1} ms"))?;
        if self.reason.is_empty() { Ok(()) } else { write!(f, " ({})", self.reason) }
    }
}
