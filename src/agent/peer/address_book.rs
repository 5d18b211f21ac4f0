//! The address book: mesh addresses of this node and its peers, published on a watch channel and stored in a file for
//! `agent token create`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use skein_base::ids::NodeId;
use skein_net::mesh::Directory;

use crate::agent::host::dialable;
use crate::agent::replace_file;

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
    /// The addresses that the other members advertise, each with its member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advertised: Vec<(String, NodeId)>,
}

impl AddressBook {
    /// Builds the address book from this node's address and the mesh directory.
    pub fn of(own: SocketAddrV4, directory: &Directory) -> Self {
        let mut others: Vec<_> = directory.values().flat_map(|peer| peer.addresses.iter().copied()).collect();
        others.sort();
        others.dedup();
        others.retain(|address| *address != own);
        let owners = directory.iter().flat_map(|(id, peer)| peer.addresses.iter().map(move |address| (*address, *id)));
        let advertised = directory.iter().flat_map(|(id, peer)| peer.advertised.iter().map(|at| (at.clone(), *id)));
        Self { own, others, owners: owners.collect(), own_advertised: Vec::new(), advertised: advertised.collect() }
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

/// Updates `address_book` and the file whenever this host's address or the mesh directory changes.
pub async fn maintain(
    dir: PathBuf,
    (given, mesh_port, advertised): (Option<Ipv4Addr>, u16, Vec<String>),
    mut host_address: watch::Receiver<Ipv4Addr>,
    mut directory: watch::Receiver<Arc<Directory>>,
    address_book: watch::Sender<AddressBook>,
    shutdown: CancellationToken,
) {
    let work = async {
        loop {
            let own = dialable::to_dial(*host_address.borrow_and_update(), mesh_port, given);
            let mut now = AddressBook::of(own, &directory.borrow_and_update());
            now.own_advertised.clone_from(&advertised);
            now.write(&dir);
            address_book.send_replace(now);
            let changed = tokio::select! {
                changed = host_address.changed() => changed,
                changed = directory.changed() => changed,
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
    use skein_net::mesh::Peer;

    use super::*;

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
