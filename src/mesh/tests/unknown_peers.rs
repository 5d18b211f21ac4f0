//! Tests that unknown peers can do nothing except ask to join.

use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use skein_base::transport::Lane;
use skein_io::{Call, Stream};

use crate::{Directory, Event, limits};

use super::fixtures::{Node, TEST_TIMEOUT, directory, free, id, name, pair};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_connection_is_closed_without_leaking_data() {
    let mut one = Node::start(1, free(), Directory::new()).await;
    let mut raw = TcpStream::connect(one.address).await.unwrap();
    raw.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut received = Vec::new();
    let _ = timeout(2 * limits::HANDSHAKE_TIMEOUT, raw.read_to_end(&mut received)).await.expect("it is closed");
    assert!(received.len() < 64, "{received:?}");
    assert!(one.events.try_recv().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_peer_may_only_call_join() {
    let mut one = Node::start(1, free(), Directory::new()).await;
    let two = Node::start(2, free(), Directory::new()).await;
    let target = Call::Tcp("10.240.0.2:80".parse().unwrap());
    let refused = two.mesh.call_address(&[one.address], None, target, TEST_TIMEOUT).await;
    if let Ok((_, mut stream)) = refused {
        let mut received = Vec::new();
        let _ = timeout(TEST_TIMEOUT, stream.read_to_end(&mut received)).await.expect("the call is dropped");
        assert!(received.is_empty());
    }
    let (reached, mut stream) =
        two.mesh.call_address(&[one.address], Some(one.id), Call::Join, TEST_TIMEOUT).await.unwrap();
    assert_eq!(reached, one.id);
    stream.write_all(b"please").await.unwrap();
    let Event::Call { from, call: Call::Join, stream: mut incoming, .. } = one.next().await else {
        panic!("a call to join")
    };
    assert_eq!(from, two.id);
    let mut request = [0; 6];
    incoming.read_exact(&mut request).await.unwrap();
    incoming.write_all(b"welcome").await.unwrap();
    incoming.shutdown().await.unwrap();
    let mut answer = String::new();
    timeout(TEST_TIMEOUT, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert_eq!(answer, "welcome");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_peer_cannot_send_or_receive_frames() {
    let mut one = Node::start(1, free(), Directory::new()).await;
    let mut two = Node::start(2, free(), directory(&[(1, Some(one.address))])).await;
    one.mesh.send(two.id, Lane::Control, Bytes::from_static(b"secret"));
    two.mesh.send(one.id, Lane::Control, Bytes::from_static(b"poison"));
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    for node in [&mut one, &mut two] {
        if let Ok(event) = node.events.try_recv() {
            panic!("{}", name(&event));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admitted_peer_keeps_its_connection() {
    let mut one = Node::start(1, free(), Directory::new()).await;
    let mut two = Node::start(2, free(), Directory::new()).await;
    let call = two.mesh.call_address(&[one.address], Some(one.id), Call::Join, TEST_TIMEOUT).await.unwrap();
    let incoming = one.next().await;
    one.mesh.set_directory(Arc::new(directory(&[(2, Some(two.address))])));
    two.mesh.set_directory(Arc::new(directory(&[(1, Some(one.address))])));
    one.connected(two.id).await;
    two.connected(one.id).await;
    drop((call, incoming));
    one.mesh.send(two.id, Lane::Bulk, Bytes::from_static(b"all records"));
    assert_eq!(two.frame(one.id).await.as_ref(), b"all records");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unexpected_key_is_refused() {
    let one = Node::start(1, free(), Directory::new()).await;
    let two = Node::start(2, free(), Directory::new()).await;
    let unreachable_address = free();
    let addresses = [unreachable_address, one.address];
    let Err(why) = two.mesh.call_address(&addresses, Some(id(9)), Call::Join, TEST_TIMEOUT).await else {
        panic!("another node was accepted as the expected one")
    };
    assert!(why.contains(&format!("{unreachable_address}: ")) && why.contains("refused"), "{why}");
    assert!(why.contains(&format!("another node answers there, {}", one.id)), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_can_be_called_by_address() {
    let (one, mut two) = pair().await;
    let (reached, _stream) =
        one.mesh.call_address(&[two.address], Some(two.id), Call::Join, TEST_TIMEOUT).await.unwrap();
    assert_eq!(reached, two.id);
    assert!(matches!(two.next().await, Event::Call { call: Call::Join, .. }));
}

/// Forwards connections to `to` from another loopback address, as a NAT router would.
async fn router(source: [u8; 4], to: SocketAddrV4) -> SocketAddrV4 {
    let address = free();
    let listener = TcpListener::bind(address).await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind((source, 0).into()).unwrap();
            let mut far = socket.connect(to.into()).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        }
    });
    address
}

/// Calls `one` at `address`, and returns both ends of the call if it is accepted.
async fn join_call(caller: &Node, one: &mut Node, address: SocketAddrV4) -> Option<(Stream, Stream)> {
    let (_, mut near) = caller.mesh.call_address(&[address], None, Call::Join, TEST_TIMEOUT).await.ok()?;
    let mut byte = [0];
    tokio::select! {
        _ = near.read(&mut byte) => None,
        event = one.next() => match event {
            Event::Call { stream, .. } => Some((near, stream)),
            other => panic!("{}", name(&other)),
        },
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_clients_of_one_address_do_not_block_a_join() {
    let mut one = Node::start(1, free(), Directory::new()).await;
    let routed = router([127, 0, 0, 2], one.address).await;
    let mut idle = Vec::new();
    for n in 2..6 {
        let client = Node::start(n, free(), Directory::new()).await;
        idle.push((join_call(&client, &mut one, routed).await, client));
    }
    let (joiner, address) = (Node::start(6, free(), Directory::new()).await, one.address);
    assert!(join_call(&joiner, &mut one, address).await.is_some(), "another address is locked out");
    assert_eq!(idle.iter().filter(|(call, _)| call.is_some()).count(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_retries_is_not_locked_out_by_its_own_connections() {
    let mut one = Node::start(1, free(), Directory::new()).await;
    let (joiner, address) = (Node::start(2, free(), Directory::new()).await, one.address);
    for attempt in 0..8 {
        assert!(join_call(&joiner, &mut one, address).await.is_some(), "attempt {attempt}");
    }
}
