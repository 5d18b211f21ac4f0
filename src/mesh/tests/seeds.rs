//! A new node, which knows its members only by its seeds.

use std::net::{SocketAddrV4, TcpListener};

use skein_io::Call;

use crate::{Event, limits};

use super::fixtures::{Node, TEST_TIMEOUT, directory, free, id, pair};

/// Starts node 1 of a cluster of fifty.
async fn start_with(seeds: &[SocketAddrV4]) -> Node {
    let mut members = directory(&(2..=50).map(|n| (n, None)).collect::<Vec<_>>());
    members.values_mut().for_each(|peer| peer.addresses = seeds.to_vec());
    Node::start(1, free(), members).await
}

#[tokio::test]
async fn seed_is_dialed_once_for_all_members() {
    let seeds = [free(), free(), free()];
    let listeners = seeds.map(|seed| TcpListener::bind(seed).unwrap());
    let _nodes = (start_with(&seeds[..2]).await, start_with(&seeds[2..]).await);
    tokio::time::sleep(limits::REDIAL_INTERVAL + 2 * limits::TICK_INTERVAL).await;
    for listener in listeners {
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.incoming().map_while(Result::ok).count(), 1);
    }
}

#[tokio::test]
async fn members_are_found_among_dead_and_foreign_seeds() {
    let start = |n| Node::start(n, free(), directory(&[(1, None)]));
    let (foreign, a, b, mute) = (start(99).await, start(20).await, start(30).await, free());
    let _listens = TcpListener::bind(mute).unwrap();
    let mut one = start_with(&[mute, free(), foreign.address, a.address, b.address]).await;
    for _ in 0..2 {
        assert!(matches!(one.next().await, Event::Connected { .. }));
    }
    assert!(one.mesh.is_up(&a.id) && one.mesh.is_up(&b.id));
}

#[tokio::test]
async fn address_of_a_connected_member_is_not_called_for_another() {
    let (one, two) = pair().await;
    let error = one.mesh.call_address(&[two.address], Some(id(3)), Call::Join, TEST_TIMEOUT).await.err().unwrap();
    assert!(error.ends_with("another member is connected there"), "{error}");
}
