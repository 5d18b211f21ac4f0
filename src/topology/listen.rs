//! The addresses that the proxy listens on, and the endpoints behind them.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddrV4};

use serde::{Deserialize, Serialize};

use skein_base::ids::Uid;
use skein_base::transport::Protocol;

/// An address to listen on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Listen {
    /// A Service's ClusterIP and port, in the proxy's network namespace.
    Virtual {
        /// TCP or UDP.
        protocol: Protocol,
        /// ClusterIP and port.
        address: SocketAddrV4,
    },
    /// A port on all of the host's addresses.
    Node {
        /// TCP or UDP.
        protocol: Protocol,
        /// The port.
        port: u16,
    },
    /// A port on one address outside the cluster's ranges, which need not be the host's.
    Outer {
        /// TCP or UDP.
        protocol: Protocol,
        /// A load balancer's address, one of `externalIPs`, or a `hostIP`.
        address: SocketAddrV4,
    },
    /// Not listened on. Lets the gateway find all endpoints of a Service whose ClusterIP is missing or covers only
    /// some.
    Nowhere {
        /// TCP or UDP.
        protocol: Protocol,
        /// The Service's uid.
        service: Uid,
        /// The Service port.
        port: u16,
    },
}

impl Listen {
    /// Returns `port` on `address`, or on all of the host's addresses if that is `None` or unspecified.
    pub fn outside(protocol: Protocol, address: Option<Ipv4Addr>, port: u16) -> Self {
        match address.filter(|address| !address.is_unspecified()) {
            Some(address) => Self::Outer { protocol, address: SocketAddrV4::new(address, port) },
            None => Self::Node { protocol, port },
        }
    }

    /// Parses the displayed form of a port [`outside`](Self::outside).
    pub fn parse(text: &str) -> Option<Self> {
        let (at, protocol) = text.split_once('/')?;
        let protocol = Protocol::of(Some(protocol))?;
        Some(match at.strip_prefix("port ") {
            Some(port) => Self::Node { protocol, port: port.parse().ok()? },
            None => Self::Outer { protocol, address: at.parse().ok()? },
        })
    }

    /// Returns the protocol and the socket address, which is 0.0.0.0 if there is no specific one.
    pub fn parts(self) -> (Protocol, SocketAddrV4) {
        match self {
            Self::Virtual { protocol, address } | Self::Outer { protocol, address } => (protocol, address),
            Self::Node { protocol, port } | Self::Nowhere { protocol, port, .. } => {
                (protocol, SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port))
            }
        }
    }
}

impl fmt::Display for Listen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parts() {
            (protocol, address) if address.ip().is_unspecified() => {
                write!(f, "port {}/{}", address.port(), protocol.name())
            }
            (protocol, address) => write!(f, "{address}/{}", protocol.name()),
        }
    }
}

/// A ready endpoint of a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Endpoint {
    /// Address and port of the pod.
    pub address: SocketAddrV4,
    /// The endpoint's node, or `None` if it is outside the cluster.
    pub node: Option<String>,
}
