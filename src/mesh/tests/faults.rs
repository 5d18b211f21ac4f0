//! Tests of restarts, dead links and simultaneous dials.

use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::time::timeout;

use skein_base::transport::Lane;

use crate::{Event, limits};

use super::fixtures::{FlakyLink, Node, TEST_TIMEOUT, directory, free, id, name, ordered, pair};

/// Waits until a dropped node has released its port, which it does in the background.
async fn until_closed(address: SocketAddrV4) {
    let closed = async {
        loop {
            tokio::time::sleep(Duration::from_millis(100)).await;
            if TcpStream::connect(address).await.is_err() {
                break;
            }
        }
    };
    timeout(TEST_TIMEOUT, closed).await.expect("the port is released");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_peer_is_gone_by_reset_and_back_within_two_seconds() {
    let (mut one, two) = pair().await;
    let (peer, address) = (two.id, two.address);
    let start = Instant::now();
    drop(two);
    assert!(one.gone(peer).await);
    assert!(start.elapsed() < Duration::from_millis(500), "{:?}", start.elapsed());
    until_closed(address).await;
    // The second node has no address for the first, which must therefore dial.
    let mut two = Node::start(2, address, directory(&[(1, None)])).await;
    let start = Instant::now();
    one.connected(peer).await;
    two.connected(one.id).await;
    assert!(start.elapsed() < Duration::from_secs(2), "{:?}", start.elapsed());
    one.mesh.send(peer, Lane::Control, Bytes::from_static(b"again"));
    assert_eq!(two.frame(one.id).await.as_ref(), b"again");
}

/// Returns whether node 2 refuses a dial within `seconds`.
async fn is_refused(node: &mut Node, seconds: u64) -> bool {
    let refusal = async {
        loop {
            match node.events.recv().await {
                Some(Event::Refused { peer }) => return peer,
                Some(_) => {}
                None => panic!("the mesh runs"),
            }
        }
    };
    match timeout(Duration::from_secs(seconds), refusal).await {
        Ok(peer) => peer == id(2),
        Err(_) => false,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_host_without_agent_reports_refused() {
    let (mut one, two) = pair().await;
    let address = two.address;
    drop(two);
    assert!(is_refused(&mut one, 5).await);
    assert!(is_refused(&mut one, 5).await, "every dial is reported");
    // Another agent listens there now, which says nothing about the wanted member.
    let _three = Node::start(3, address, directory(&[])).await;
    while is_refused(&mut one, 2).await {}
    // A listener that never responds.
    let mute = free();
    let _listens = std::net::TcpListener::bind(mute).unwrap();
    let mut alone = Node::start(1, free(), directory(&[(2, Some(mute))])).await;
    assert!(!is_refused(&mut alone, 3).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_peer_is_gone_without_reset_and_redialed() {
    let (a, b) = (free(), free());
    let link = FlakyLink::to(b).await;
    let mut one = Node::start(1, a, directory(&[(2, Some(link.address))])).await;
    let mut two = Node::start(2, b, directory(&[(1, None)])).await;
    one.connected(two.id).await;
    two.connected(one.id).await;
    let _heartbeats = (one.heartbeat(two.id), two.heartbeat(one.id));
    // The connection stays open while data arrives.
    let quiet = tokio::time::sleep(Duration::from_millis(2_500));
    tokio::pin!(quiet);
    loop {
        tokio::select! {
            event = one.events.recv() => assert!(matches!(event, Some(Event::Frame { .. }))),
            () = &mut quiet => break,
        }
    }
    link.set(false);
    let start = Instant::now();
    assert!(!one.gone(two.id).await);
    let took = start.elapsed();
    assert!((1_700..3_000).contains(&took.as_millis()), "{took:?}");
    assert!(!two.gone(one.id).await);
    link.set(true);
    let start = Instant::now();
    one.connected(two.id).await;
    two.connected(one.id).await;
    assert!(start.elapsed() < Duration::from_millis(3_500), "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_dials_converge_without_disconnect() {
    for _ in 0..3 {
        let (a, b) = (free(), free());
        let (n, m) = ordered();
        let (mut one, mut two) =
            tokio::join!(Node::start(n, a, directory(&[(m, Some(b))])), Node::start(m, b, directory(&[(n, Some(a))])),);
        one.connected(id(m)).await;
        two.connected(id(n)).await;
        let _heartbeats = (one.heartbeat(two.id), two.heartbeat(one.id));
        let until = Instant::now() + limits::DUPLICATE_GRACE + 3 * limits::TICK_INTERVAL;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            let event = timeout(left, async {
                tokio::select! { e = one.events.recv() => e, e = two.events.recv() => e }
            });
            match event.await {
                Ok(Some(Event::Frame { .. })) | Err(_) => {}
                Ok(Some(other)) => panic!("it flaps: {}", name(&other)),
                Ok(None) => panic!("a mesh has ended"),
            }
        }
        let live = |node: &Node, peer| node.mesh.shared.roster.load().members[&peer].links().len();
        assert_eq!((live(&one, two.id), live(&two, one.id)), (1, 1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_in_use_is_an_error() {
    let one = Node::start(1, free(), directory(&[])).await;
    let config = crate::Config { key: super::fixtures::key(2), listen: one.address, discover: false, ipv6: false };
    let (events, _keep) = tokio::sync::mpsc::channel(1);
    let refused = crate::Mesh::start(config, directory(&[]), events, one.stop.child_token()).await;
    assert!(refused.err().unwrap().to_string().contains("failed to listen on port"));
}
