//! Compatibility with members whose builds support Noise but not TLS.

use std::future::poll_fn;

use futures_util::StreamExt;
use libp2p::core::Endpoint;
use libp2p::core::muxing::{StreamMuxerBox, StreamMuxerExt};
use libp2p::core::transport::{Boxed, DialOpts, ListenerId, PortUse, TransportEvent};
use libp2p::core::upgrade::Version;
use libp2p::identity::Keypair;
use libp2p::{PeerId, Transport, noise, tcp, yamux};
use tokio::time::timeout;

use crate::{identity, transport};

use super::fixtures::{TEST_TIMEOUT, key};

type BoxedTransport = Boxed<(PeerId, StreamMuxerBox)>;

/// Builds the transport used up to feature level 5.
fn older(key: &Keypair) -> BoxedTransport {
    tcp::tokio::Transport::default()
        .upgrade(Version::V1Lazy)
        .authenticate(noise::Config::new(key).unwrap())
        .multiplex(yamux::Config::default())
        .boxed()
}

/// Connects two transports and returns the peer that each one sees.
async fn connect(mut listener: BoxedTransport, mut dialer: BoxedTransport) -> [PeerId; 2] {
    listener.listen_on(ListenerId::next(), "/ip4/127.0.0.1/tcp/0".parse().unwrap()).unwrap();
    let address = loop {
        if let TransportEvent::NewAddress { listen_addr, .. } = listener.select_next_some().await {
            break listen_addr;
        }
    };
    let dial = dialer.dial(address, DialOpts { role: Endpoint::Dialer, port_use: PortUse::New }).unwrap();
    let accepted = tokio::spawn(async move {
        loop {
            if let TransportEvent::Incoming { upgrade, .. } = listener.select_next_some().await {
                break upgrade.await.unwrap().0;
            }
        }
    });
    let (found, mut connection) = dial.await.unwrap();
    // The negotiation is sent on the first poll.
    tokio::spawn(async move { poll_fn(|cx| connection.poll_unpin(cx)).await.map(drop) });
    [accepted.await.unwrap(), found]
}

#[tokio::test]
async fn falls_back_to_noise_for_older_builds() {
    let keys = [1, 2].map(|n| identity::keypair(&key(n)));
    let [one, two] = [0, 1].map(|n: usize| keys[n].public().to_peer_id());
    let ours = || {
        transport::build(&keys[0], Default::default(), Default::default(), tokio::sync::mpsc::channel(1).0).unwrap().0
    };
    let connections = [connect(ours(), older(&keys[1])), connect(older(&keys[1]), ours())]
        .map(|connections| timeout(TEST_TIMEOUT, connections));
    let [dialled, dialling] = connections;
    assert_eq!(dialled.await.unwrap(), [two, one]);
    assert_eq!(dialling.await.unwrap(), [one, two]);
}
