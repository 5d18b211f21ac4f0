//! The address book: mesh addresses of this node and its peers, published on a watch channel and stored in a file for
//! `agent token create`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use skein_base::ids::NodeId;
use skein_base::order::IntoMap as _;
use skein_mesh::{Directory, Peer};
use skein_node::{DiscoveredAddresses, PeerAddresses};

use crate::{dialable, replace_file};

/// The file's name in the data directory.
pub const FILE: &str = "addresses";

/// The addresses at which members can be dialed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressBook {
    /// This node's address. The port is 0 while peers cannot reach it.
    pub own: SocketAddrV4,
    /// The other members' addresses, excluding those whose owner is unknown.
    pub others: Vec<SocketAddrV4>,
    /// The member at each address. Empty in files written by older builds.
    #[serde(default)]
    pub owners: BTreeMap<SocketAddrV4, NodeId>,
    /// The addresses that this node advertises, each `HOST:PORT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub own_advertised: Vec<String>,
    /// The addresses that this node has discovered.
    #[serde(default)]
    pub discovered: DiscoveredAddresses,
    /// A sentence about the state of port mapping; empty if it is off.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub port_mapping: String,
    /// The other members, with all of their addresses. Empty in files written by older builds.
    #[serde(default)]
    pub peers: Vec<(NodeId, Peer)>,
    /// Whether this node has ever had an IPv4 address.
    #[serde(default)]
    pub had_ipv4: bool,
}

/// The inputs of the address book.
pub struct AddressSources {
    /// The host's IPv4 address.
    pub host: watch::Receiver<Ipv4Addr>,
    /// Its other addresses.
    pub discovered: watch::Receiver<DiscoveredAddresses>,
    /// The state of port mapping.
    pub port_mapping: watch::Receiver<String>,
    /// The other members.
    pub directory: watch::Receiver<Arc<Directory>>,
}

/// Converts a member's addresses for the mesh, which dials its IPv6 address like an advertised one.
pub fn mesh_peer(PeerAddresses { name, addresses, mut advertised, discovered }: PeerAddresses) -> Peer {
    let DiscoveredAddresses { ipv6, observed, mapped } = discovered;
    advertised.extend(ipv6.map(|ipv6| ipv6.to_string()).filter(|ipv6| !advertised.contains(ipv6)));
    Peer { name, addresses, advertised, observed, mapped }
}

impl AddressBook {
    /// Builds the address book from this node's address and the mesh directory.
    pub fn of(own: SocketAddrV4, directory: &Directory) -> Self {
        let mut others: Vec<_> = directory.values().flat_map(|peer| peer.addresses.iter().copied()).collect();
        others.sort();
        others.dedup();
        others.retain(|address| *address != own);
        let owners = directory.iter().flat_map(|(id, peer)| peer.addresses.iter().map(move |address| (*address, *id)));
        let peers = directory.clone().into_iter().into_map();
        let (own_advertised, discovered, port_mapping) = Default::default();
        Self {
            own,
            others,
            owners: owners.into_map(),
            own_advertised,
            discovered,
            port_mapping,
            peers,
            had_ipv4: own.port() != 0,
        }
    }

    /// Returns this node's addresses as other members have them, without its name.
    pub fn own_peer(&self) -> Peer {
        let addresses = [self.own].into_iter().filter(|own| own.port() != 0).collect();
        let (advertised, discovered) = (self.own_advertised.clone(), self.discovered.clone());
        mesh_peer(PeerAddresses { name: String::new(), addresses, advertised, discovered })
    }

    /// Returns the host's IPv6 address if it has no IPv4 address. A DHCP outage does not count, since it must not open
    /// the API on a public address.
    pub fn only_ipv6(&self) -> Option<IpAddr> {
        let is_intended = !self.had_ipv4 || self.own_advertised.iter().any(|at| at.starts_with('['));
        self.discovered.ipv6.filter(|_| self.own.port() == 0 && is_intended).map(|own| own.ip())
    }

    /// Returns the address at which this host serves the API.
    pub fn api_host(&self) -> IpAddr {
        self.only_ipv6().unwrap_or((*self.own.ip()).into())
    }

    /// Returns all addresses, starting with this node's if it is reachable.
    pub fn all(&self) -> Vec<SocketAddrV4> {
        let own = [self.own].into_iter().filter(|own| own.port() != 0);
        own.chain(self.others.iter().copied()).collect()
    }

    /// Reads the file from a data directory. Returns `None` if it is missing or malformed.
    pub fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(dir.join(FILE)).ok()?).ok()
    }

    fn write(&self, dir: &Path) {
        let text = serde_json::to_vec(self).expect("addresses are valid JSON");
        if let Err(error) = replace_file(&dir.join(FILE), &text) {
            tracing::warn!(%error, "failed to write the file {FILE}; new join tokens will contain stale addresses");
        }
    }
}

/// Updates `address_book` and the file whenever one of `sources` changes.
pub async fn maintain(
    dir: PathBuf,
    (given, mesh_port, advertised): (Option<Ipv4Addr>, u16, Vec<String>),
    mut sources: AddressSources,
    address_book: watch::Sender<AddressBook>,
    shutdown: CancellationToken,
) {
    let work = async {
        loop {
            let own = dialable::to_dial(*sources.host.borrow_and_update(), mesh_port, given);
            let mut now = AddressBook::of(own, &sources.directory.borrow_and_update());
            now.own_advertised.clone_from(&advertised);
            now.discovered.clone_from(&sources.discovered.borrow_and_update());
            now.port_mapping.clone_from(&sources.port_mapping.borrow_and_update());
            now.had_ipv4 |= address_book.borrow().had_ipv4;
            now.write(&dir);
            address_book.send_replace(now);
            let changed = tokio::select! {
                changed = sources.host.changed() => changed,
                changed = sources.directory.changed() => changed,
                Ok(()) = sources.discovered.changed() => Ok(()),
                Ok(()) = sources.port_mapping.changed() => Ok(()),
            };
            if changed.is_err() {
                return;
            }
        }
    };
    shutdown.run_until_cancelled(work).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losing_ipv4_does_not_make_a_host_ipv6_only() {
        let mut book = AddressBook::of("127.0.0.1:0".parse().unwrap(), &Directory::new());
        book.discovered.ipv6 = "[2001:db8::1]:7443".parse().ok();
        assert!(book.only_ipv6().is_some());
        book.had_ipv4 = true;
        assert_eq!(book.only_ipv6(), None);
    }

    #[test]
    fn own_address_is_first_and_duplicates_are_dropped() {
        let at = |text: &str| text.parse::<SocketAddrV4>().unwrap();
        let peer = |list: &[&str]| Peer {
            name: "n".into(),
            addresses: list.iter().map(|a| at(a)).collect(),
            advertised: vec!["home.example:7443".into()],
            ..Peer::default()
        };
        let directory = Directory::from([
            (NodeId([1; 32]), peer(&["192.0.2.3:7443", "192.0.2.1:7443"])),
            (NodeId([2; 32]), peer(&["192.0.2.3:7443", "192.0.2.2:7443"])),
        ]);
        let address_book = AddressBook::of(at("192.0.2.1:7443"), &directory);
        assert_eq!(address_book.all(), ["192.0.2.1:7443", "192.0.2.2:7443", "192.0.2.3:7443"].map(at));
        let offline = AddressBook::of(at("127.0.0.1:0"), &directory);
        assert_eq!(offline.all().len(), 3, "an unreachable own address is omitted");
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(AddressBook::read(dir.path()), None);
        address_book.write(dir.path());
        assert_eq!(AddressBook::read(dir.path()), Some(address_book));
    }
}
