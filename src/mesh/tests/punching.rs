//! The choice and admission of addresses for hole punching. `tests/e2e/test_sites.py` punches through real routers.

use std::net::SocketAddr;
use std::sync::Arc;

use libp2p::core::Endpoint;
use libp2p::swarm::ConnectionId;
use tokio_util::sync::CancellationToken;

use crate::interfaces::Interfaces;
use crate::link::{Kind, Link, Origin};
use crate::probe::Hello;
use crate::punch::Punches;
use crate::surroundings::punch_candidates;
use crate::{Surroundings, identity};

use super::fixtures::{directory, id, ordered};

fn at(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn link(n: u8, observed: &str, uses_listening_port: bool) -> Arc<Link> {
    let kind = Kind { uses_listening_port, ..Kind::default() };
    let origin = Origin { dialled: true, address: Some(at("198.51.100.1:7443")), relay: None, kind };
    let (connection, peer) = (ConnectionId::new_unchecked(1), identity::peer_of(id(n)).unwrap());
    let (link, _) = Link::new(connection, peer, id(n), origin, CancellationToken::new());
    link.probe.hello.set(Hello { observed: Some(at(observed)), punched: false }).ok();
    link
}

#[test]
fn observed_port_is_preferred_to_a_guess() {
    let links = [link(1, "203.0.113.1:50000", false), link(2, "203.0.113.1:1024", true), link(3, "127.0.0.1:1", true)];
    assert_eq!(punch_candidates(&links, 7443), [at("203.0.113.1:1024")]);
    assert_eq!(punch_candidates(&links[..1], 7443), [at("203.0.113.1:7443")]);
}

#[test]
fn majority_decides_the_outside_address() {
    let links = [link(1, "203.0.113.1:1", true), link(2, "203.0.113.1:2", true), link(3, "203.0.113.9:1", true)];
    let found = Surroundings::of(&links, &directory(&[]), &Interfaces::default(), 7443);
    assert_eq!((found.observed, found.remote.len()), (vec![at("203.0.113.1:7443")], 3));
    let public = Interfaces(vec!["203.0.113.1/24".parse().unwrap()]);
    assert_eq!(Surroundings::of(&links, &directory(&[]), &public, 7443).observed, []);
}

#[test]
fn member_cannot_name_local_addresses_or_start_many_dials() {
    let (mut punches, (low, high), mut dials) = (Punches::default(), ordered(), 0);
    let mut admit = |address: &str, role| {
        dials += 1;
        let addresses = [address.parse().unwrap_or_else(|_| identity::multiaddr(at(address)))];
        punches.admit(ConnectionId::new_unchecked(dials), (id(low), id(high)), &addresses, role).is_ok()
    };
    for local in ["127.0.0.1:1", "169.254.0.1:1", "[::ffff:127.0.0.1]:1", "0.0.0.0:1"] {
        assert!(!admit(local, Endpoint::Dialer), "{local}");
    }
    assert!(!admit("/ip4/203.0.113.1/tcp/1/ip4/127.0.0.1/tcp/1", Endpoint::Dialer));
    assert!(!admit("203.0.113.1:1", Endpoint::Listener));
    assert_eq!([(); 4].map(|()| admit("203.0.113.1:1", Endpoint::Dialer)), [true, true, true, false]);
}
