//! The dial scheduler, on virtual time.

use std::net::{SocketAddr, SocketAddrV4};
use std::time::{Duration, Instant};

use libp2p::swarm::ConnectionId;

use crate::dial::{Attempt, Dialer, Path};
use crate::limits;

use super::fixtures::{directory, id};

fn address(port: u16) -> SocketAddrV4 {
    SocketAddrV4::new([127, 0, 0, 1].into(), port)
}

fn direct(ports: &[u16]) -> Attempt {
    Attempt::Direct(ports.iter().map(|port| SocketAddr::from(address(*port))).collect())
}

/// A dialer that knows node 2 at port 1, and its start time.
struct Fixture(Dialer, Instant);

impl Fixture {
    fn new() -> Self {
        let mut dialer = Dialer::default();
        dialer.set_directory(directory(&[(2, Some(address(1)))]).into());
        Self(dialer, Instant::now())
    }

    fn due(&mut self, millis: u64, relays: &[u8], path: Option<Path>) -> Vec<Attempt> {
        let due =
            self.0.due(self.1 + Duration::from_millis(millis), relays.iter().copied().map(id).collect(), |_| path);
        due.into_iter().map(|(_, attempt)| attempt).collect()
    }

    fn answer_wrongly(&mut self, port: u16) {
        self.0.dialling(id(2), Path::Direct, ConnectionId::new_unchecked(1));
        self.0.ended(ConnectionId::new_unchecked(1), Some(address(port).into()));
    }
}

#[test]
fn redials_every_second_one_at_a_time_unless_connected() {
    let (mut it, dial) = (Fixture::new(), ConnectionId::new_unchecked(1));
    assert_eq!(it.due(0, &[], Some(Path::Direct)), []);
    assert_eq!(it.due(0, &[], None), [direct(&[1])]);
    assert_eq!(it.due(900, &[], None), []);
    it.0.dialling(id(2), Path::Direct, dial);
    assert_eq!(it.due(1_000, &[], None), []);
    it.0.ended(dial, None);
    assert_eq!(it.due(1_000, &[], None), [direct(&[1])]);
}

#[test]
fn dials_new_address_immediately_and_discovered_first() {
    let mut it = Fixture::new();
    assert_eq!(it.due(0, &[], None).len(), 1);
    it.0.set_directory(directory(&[(2, Some(address(2)))]).into());
    it.0.add_discovered(id(2), address(3));
    it.0.add_discovered(id(9), address(4));
    assert_eq!(it.due(0, &[], None), [direct(&[3, 2])]);
}

#[test]
fn address_of_another_node_is_skipped_for_one_round() {
    let mut it = Fixture::new();
    it.0.add_discovered(id(2), address(3));
    assert_eq!(it.due(0, &[], None), [direct(&[3, 1])]);
    it.answer_wrongly(3);
    assert_eq!(it.due(250, &[], None), [direct(&[1])]);
    it.answer_wrongly(1);
    assert_eq!([it.due(500, &[], None), it.due(750, &[], None)], [[], []]);
    assert_eq!(it.due(1_250, &[], None), [direct(&[3, 1])]);
}

#[test]
fn relays_take_turns_after_the_head_start() {
    let mut it = Fixture::new();
    assert_eq!(it.due(0, &[3, 4], None), [direct(&[1])]);
    assert_eq!(it.due(500, &[3, 4], None), [Attempt::Relayed(vec![id(3), id(4)])]);
    assert_eq!(it.due(600, &[3, 4], None), []);
    assert_eq!(it.due(700, &[3, 4], None), [Attempt::Relayed(vec![id(4), id(3)])]);
}

#[test]
fn relayed_member_is_dialed_directly_with_backoff() {
    let mut it = Fixture::new();
    let seconds: Vec<_> = (0..100).filter(|at| !it.due(at * 1_000, &[3], Some(Path::Relayed)).is_empty()).collect();
    assert_eq!(seconds, [0, 1, 3, 7, 15, 31, 61, 91]);
}

#[test]
fn name_is_looked_up_again_and_outlasts_a_dns_failure() {
    let (mut it, mut members) = (Fixture::new(), directory(&[(2, None)]));
    members.values_mut().for_each(|peer| peer.advertised.push("home.example:1".into()));
    it.0.set_directory(members.into());
    let lookup = || Attempt::Resolve(vec!["home.example:1".into()]);
    assert_eq!(it.due(0, &[], None), [lookup()]);
    for (round, (found, port)) in (1..).zip([(Some(5), 5), (None, 5), (Some(6), 6)]) {
        it.0.resolved(id(2), found.map(|port| address(port).into()).into_iter().collect());
        assert_eq!(it.due(round * limits::LOOKUP_INTERVAL.as_millis() as u64, &[], None), [lookup(), direct(&[port])]);
    }
}

#[test]
fn relay_of_the_lost_connection_is_tried_last() {
    let mut it = Fixture::new();
    it.due(0, &[3, 4], Some(Path::Relayed));
    it.0.relayed_by(id(2), id(3));
    assert_eq!(it.due(100, &[3, 4], None), [Attempt::Relayed(vec![id(4), id(3)])]);
}

#[test]
fn new_relay_is_tried_at_once_without_resetting_the_backoff() {
    let mut it = Fixture::new();
    (0..60).for_each(|second| drop(it.due(second * 1_000, &[3], None)));
    let later = (60..70).flat_map(|second| it.due(second * 1_000, &[3, 4], None));
    let relayed: Vec<_> = later.filter(|attempt| matches!(attempt, Attempt::Relayed(_))).collect();
    assert_eq!(relayed, [(); limits::NEW_RELAY_ATTEMPTS].map(|()| Attempt::Relayed(vec![id(4)])));
}

#[test]
fn hole_punching_is_retried_with_backoff_and_after_a_new_address() {
    let mut it = Fixture::new();
    it.due(0, &[3], Some(Path::Relayed));
    let punch = |it: &mut Fixture, second| it.0.punch(it.1 + Duration::from_secs(second), id(2)).is_some();
    let seconds: Vec<_> = (0..2_000).filter(|second| punch(&mut it, *second)).collect();
    assert_eq!(seconds, [1, 13, 49, 157, 481, 1_081, 1_681]);
    it.0.retry_now();
    assert!(punch(&mut it, 2_000));
}

#[test]
fn refusal_counts_only_where_the_members_own_address_led_to_it() {
    let refusal = libp2p::TransportError::Other(std::io::ErrorKind::ConnectionRefused.into());
    let error = libp2p::swarm::DialError::Transport(vec![(crate::identity::multiaddr(address(1)), refusal)]);
    for is_own_address in [true, false] {
        let mut it = Fixture::new();
        it.0.connected_at(id(2), is_own_address);
        assert_eq!(it.0.is_refused(id(2), &error), is_own_address);
    }
}

#[test]
fn seeds_that_never_answered_are_dialed_only_from_a_new_port() {
    let (mut it, mut seeded) = (Fixture::new(), directory(&[(2, Some(address(1)))]));
    let later = it.1 + limits::DIAL_TIMEOUT;
    it.due(0, &[], None);
    assert!(it.0.guesses(id(2)).is_empty() && it.0.may_use_listening_port(later, id(2)));
    seeded.get_mut(&id(2)).unwrap().addresses.push(address(2));
    it.0.set_directory(seeded.into());
    assert_eq!(it.0.guesses(id(2)), [address(2)]);
    assert!(it.0.may_use_listening_port(it.1, id(2)) && !it.0.may_use_listening_port(later, id(2)));
}

#[test]
fn overload_delays_only_dials_that_cost_a_handshake() {
    for (is_overloaded, is_in_handshake, count) in [(false, true, 10), (true, false, 10), (true, true, 2)] {
        let mut it = Fixture::new();
        it.0.is_overloaded = is_overloaded;
        it.0.failed(id(2), is_in_handshake);
        assert_eq!((0..10).flat_map(|second| it.due(second * 1_000, &[], None)).count(), count);
    }
}

#[test]
fn relays_wait_under_overload_and_for_the_address_of_a_new_member() {
    for (is_overloaded, address, millis) in
        [(false, Some(address(1)), 400), (false, None, 2_000), (true, Some(address(1)), 5_000)]
    {
        let mut it = Fixture::new();
        it.0.is_overloaded = is_overloaded;
        it.0.set_directory(directory(&[(2, address)]).into());
        let first = (0..9_000).step_by(100).find(|at| it.due(*at, &[3], None).contains(&Attempt::Relayed(vec![id(3)])));
        assert_eq!(first, Some(millis));
    }
}
