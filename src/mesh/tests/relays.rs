//! Members that reach each other only through a third, or at an advertised address.

use std::net::SocketAddrV4;
use std::time::Duration;

use futures_util::StreamExt;
use libp2p::swarm::SwarmEvent;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use skein_io::{Call, Calls, Stream};

use crate::{Event, LinkPath, LinkStatus, identity, limits, relay, transport};

use super::fixtures::{Node, TEST_TIMEOUT, directory, free, id, key};

/// Starts a node that needs no heartbeats.
async fn start(n: u8, peers: &[(u8, Option<SocketAddrV4>)]) -> Node {
    let node = Node::start(n, free(), directory(peers)).await;
    node.mesh.set_slow(true);
    node
}

/// Starts nodes 1 and 2, whose dials of each other are refused, and the relays 3 and 4.
async fn two_homes() -> (Node, Node, Vec<Node>) {
    let relays = vec![start(3, &[(1, None), (2, None)]).await, start(4, &[(1, None), (2, None)]).await];
    let peers = |other| [(other, Some(free())), (3, Some(relays[0].address)), (4, Some(relays[1].address))];
    (start(1, &peers(2)).await, start(2, &peers(1)).await, relays)
}

async fn link_to_two(node: &Node, is_wanted: impl Fn(&LinkStatus) -> bool) -> LinkStatus {
    let poll = async {
        loop {
            let link = node.mesh.links().await.into_iter().find(|link| link.node == "n2" && is_wanted(link));
            match link.filter(|link| link.rtt_ms.is_some() && node.mesh.is_up(&id(2))) {
                Some(link) => return link,
                None => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    timeout(2 * TEST_TIMEOUT, poll).await.expect("the link comes up")
}

async fn call(one: &Node, two: &mut Node) -> (Stream, Stream) {
    let near = one.mesh.call("n2", Call::Usage).await.unwrap();
    loop {
        if let Event::Call { from, stream, .. } = two.next().await {
            assert_eq!(from, one.id);
            return (near, stream);
        }
    }
}

/// Waits until the duplicate of two simultaneous dials is closed.
async fn settle() {
    sleep(limits::DUPLICATE_GRACE + 3 * limits::TICK_INTERVAL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_call_has_no_cap_and_outlasts_the_switch_to_a_direct_path() {
    let (one, mut two, relays) = two_homes().await;
    let link = link_to_two(&one, |link| link.path == LinkPath::Relayed).await;
    assert!(link.reason.contains("refused"), "{link}");
    settle().await;
    let (mut near, mut far) = call(&one, &mut two).await;
    let peers = [(2, Some(two.address)), (3, Some(relays[0].address)), (4, Some(relays[1].address))];
    one.mesh.set_directory(directory(&peers).into());
    link_to_two(&one, |link| link.path == LinkPath::Direct).await;
    settle().await;
    let (sent, mut received) = (vec![7; 2 << 20], vec![0; 2 << 20]);
    tokio::try_join!(near.write_all(&sent), far.read_exact(&mut received)).unwrap();
    assert!(sent == received);
    drop((near, far));
    settle().await;
    assert_eq!(one.mesh.shared.roster.load().members[&two.id].links().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_relay_is_replaced_and_says_nothing_about_the_members_host() {
    let (mut one, two, mut relays) = two_homes().await;
    link_to_two(&one, |link| link.path == LinkPath::Relayed).await;
    settle().await;
    let first = link_to_two(&one, |_| true).await.relay;
    while one.events.try_recv().is_ok() {}
    relays.remove(usize::from(first == "n4"));
    let second = link_to_two(&one, |link| link.relay != first).await.relay;
    assert!(["n3", "n4"].contains(&&*second));
    drop(two);
    settle().await;
    while let Ok(event) = one.events.try_recv() {
        assert!(!matches!(event, Event::Refused { peer } | Event::Gone { peer, reset: true } if peer == id(2)));
    }
    let down = one.mesh.links().await.remove(0);
    assert!(down.path == LinkPath::Down && down.reason.contains(&format!("through {second}")), "{down}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_peer_gets_neither_a_reservation_nor_a_circuit() {
    let (one, _two, relays) = two_homes().await;
    link_to_two(&one, |link| link.path == LinkPath::Relayed).await;
    let (key, circuit) = (identity::keypair(&key(9)), relay::circuit(identity::peer_of(id(3)).unwrap()));
    let (transport, client) =
        transport::build(&key, Default::default(), Default::default(), tokio::sync::mpsc::channel(1).0).unwrap();
    let config = libp2p::swarm::Config::with_tokio_executor();
    let mut swarm = libp2p::Swarm::new(transport, client, key.public().to_peer_id(), config);
    swarm.dial(identity::multiaddr(relays[0].address)).unwrap();
    let mut errors = Vec::new();
    while errors.len() < 2 {
        match timeout(TEST_TIMEOUT, swarm.select_next_some()).await.unwrap() {
            SwarmEvent::ConnectionEstablished { .. } => {
                swarm.listen_on(circuit.clone()).unwrap();
                swarm.dial(circuit.clone().with_p2p(identity::peer_of(one.id).unwrap()).unwrap()).unwrap();
            }
            SwarmEvent::ListenerClosed { reason, .. } => errors.push(format!("{reason:?}")),
            SwarmEvent::OutgoingConnectionError { error, .. } => errors.push(format!("{error:?}")),
            _ => {}
        }
    }
    assert!(errors.iter().all(|error| error.contains("ResourceLimitExceeded")), "{errors:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advertised_name_is_reached_although_the_listed_address_is_our_own() {
    let (one, two) = (start(1, &[]).await, start(2, &[(1, None)]).await);
    let mut members = directory(&[(2, Some(one.address))]);
    members.values_mut().for_each(|peer| peer.advertised.push(format!("localhost:{}", two.address.port())));
    one.mesh.set_directory(members.into());
    assert_eq!(link_to_two(&one, |_| true).await.path, LinkPath::Direct);
}
