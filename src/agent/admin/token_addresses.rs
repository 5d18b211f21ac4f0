//! Chooses the addresses of a join token. It holds only a few, so those that work from outside come first.

use std::net::{SocketAddr, SocketAddrV4};

use skein_base::ids::NodeId;
use skein_host::address_book::AddressBook;
use skein_host::dialable;
use skein_mesh::Peer;

/// Maximum number of advertised and mapped IPv4 addresses. The remaining room is for the issuer's network.
const MAX_ADVERTISED_IPV4: usize = 6;
/// Maximum number of observed addresses, which work only if the owner has forwarded the port.
const MAX_OBSERVED: usize = 2;

/// The addresses for a token, best first.
#[derive(Default)]
pub struct TokenAddresses {
    /// The IPv4 addresses.
    pub ipv4: Vec<SocketAddrV4>,
    /// The DNS names and IPv6 addresses.
    pub hints: Vec<String>,
    /// The members at these addresses, in the same order, with repeats.
    pub owners: Vec<NodeId>,
}

impl TokenAddresses {
    /// Chooses among the addresses of `me` and the trusted members. Workers admit nobody, and may claim any address.
    pub fn of(book: &AddressBook, me: NodeId, is_trusted: &dyn Fn(&NodeId) -> bool) -> Self {
        let own = (me, book.own_peer());
        let members: Vec<_> = [&own].into_iter().chain(book.peers.iter().filter(|(id, _)| is_trusted(id))).collect();
        let hosts = |peer: &Peer, is_public| {
            let matching = peer.addresses.iter().filter(|at| dialable::is_public((*at.ip()).into()) == is_public);
            matching.map(ToString::to_string).collect()
        };
        let advertised = |peer: &Peer, is_ipv6| -> Vec<String> {
            peer.advertised.iter().filter(|at| at.starts_with('[') == is_ipv6).cloned().collect()
        };
        let texts = |all: &[SocketAddr]| -> Vec<String> { all.iter().map(ToString::to_string).collect() };
        let mut chosen = Self::default();
        chosen.add(&members, MAX_ADVERTISED_IPV4, &|it| [advertised(it, false), texts(it.mapped.as_slice())].concat());
        chosen.add(&[&own], 1, &|it| it.addresses.iter().map(ToString::to_string).collect());
        chosen.add(&members, usize::MAX, &|it| hosts(it, true));
        // A router that has NAT for IPv4 usually has a firewall for IPv6.
        chosen.add(&members, 0, &|it| if it.observed.is_empty() { advertised(it, true) } else { Vec::new() });
        chosen.add(&members, 0, &|it| advertised(it, true));
        chosen.add(&members, MAX_OBSERVED, &|it| texts(&it.observed));
        chosen.add(&members, usize::MAX, &|it| hosts(it, false));
        if book.peers.is_empty() {
            // The file is from an older build.
            chosen.ipv4.extend(&book.others);
        }
        chosen
    }

    /// Appends the addresses that `pick` returns for each member, with at most `max_ipv4` new IPv4 ones.
    fn add(&mut self, members: &[&(NodeId, Peer)], max_ipv4: usize, pick: &dyn Fn(&Peer) -> Vec<String>) {
        let limit = self.ipv4.len().saturating_add(max_ipv4);
        for (id, peer) in members {
            for text in pick(peer) {
                match text.parse() {
                    Ok(address) if self.ipv4.contains(&address) => {}
                    Ok(_) if self.ipv4.len() >= limit => continue,
                    Ok(address) => self.ipv4.push(address),
                    Err(_) if self.hints.contains(&text) => {}
                    Err(_) => self.hints.push(text),
                }
                self.owners.push(*id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use skein_mesh::Directory;

    use super::*;

    const WORKER: NodeId = NodeId([99; 32]);

    fn at(host: &str) -> Peer {
        Peer { addresses: vec![format!("{host}:1").parse().unwrap()], ..Peer::default() }
    }

    fn choose(directory: &Directory) -> (Vec<String>, TokenAddresses) {
        let book = AddressBook::of("10.0.0.1:1".parse().unwrap(), directory);
        let chosen = TokenAddresses::of(&book, NodeId([1; 32]), &|id| *id != WORKER);
        (chosen.ipv4.iter().map(ToString::to_string).collect(), chosen)
    }

    #[test]
    fn a_large_home_does_not_crowd_out_the_reachable_members() {
        let home = |n| Peer { observed: vec![([192, 0, 2, n], 1).into()], ..at(&format!("10.0.0.{n}")) };
        let mut directory: Directory = (2..20).map(|n| (NodeId([n; 32]), home(n))).collect();
        directory.insert(NodeId([20; 32]), Peer { advertised: vec!["[2001:db8::1]:1".into()], ..at("203.0.113.1") });
        directory.insert(NodeId([21; 32]), Peer { mapped: "192.0.2.21:9".parse().ok(), ..home(21) });
        let (ipv4, chosen) = choose(&directory);
        assert_eq!(
            ipv4[..6],
            ["192.0.2.21:9", "10.0.0.1:1", "203.0.113.1:1", "192.0.2.2:1", "192.0.2.3:1", "10.0.0.2:1"]
        );
        assert_eq!(chosen.hints, ["[2001:db8::1]:1"]);
        assert_eq!(chosen.owners[..3], [21, 1, 20].map(|n| NodeId([n; 32])));
    }

    #[test]
    fn a_worker_neither_adds_nor_displaces_an_address() {
        let liar =
            Peer { advertised: vec!["a.example:1".into()], mapped: "192.0.2.9:9".parse().ok(), ..at("10.0.0.1") };
        let (ipv4, chosen) = choose(&[(NodeId([2; 32]), at("10.0.0.2")), (WORKER, liar)].into());
        assert_eq!(ipv4, ["10.0.0.1:1", "10.0.0.2:1"]);
        assert!(chosen.hints.is_empty() && !chosen.owners.contains(&WORKER));
    }
}
