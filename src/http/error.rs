//! The ways in which a request fails.

use std::io;
use std::time::Duration;

/// A request without a whole response. No message holds the URL's path or a proxy's login.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URL cannot be requested, or a redirect is not allowed.
    #[error("{0}")]
    Url(&'static str),
    /// The [`AddressRule`](crate::AddressRule) allows none of the host's addresses.
    #[error("{0}")]
    Forbidden(String),
    /// The name has no address, or no address accepts a connection.
    #[error("{0}")]
    Connect(io::Error),
    /// The proxy cannot be reached, or does not open a tunnel.
    #[error("failed to connect through the proxy: {0}")]
    Proxy(String),
    /// The server answered the handshake in another protocol, such as plain HTTP.
    #[error("the server does not speak TLS")]
    NotTls,
    /// The handshake failed, as for a certificate that is not trusted.
    #[error("{0}")]
    Tls(io::Error),
    /// The connection broke, or the response is malformed.
    #[error("{0}")]
    Transfer(#[from] hyper::Error),
    /// The time for the whole request is over.
    #[error("no answer within {} s", .0.as_secs())]
    TimedOut(Duration),
    /// A limit of [`TransferTimeouts`](crate::TransferTimeouts) is over.
    #[error("the server did not respond for {} s", .0.as_secs())]
    Stalled(Duration),
    /// The response's body exceeds the client's limit.
    #[error("the server's response is too large")]
    TooLarge,
    /// The [`Sink`](crate::Sink) failed.
    #[error("failed to store the response: {0}")]
    Sink(io::Error),
}

impl Error {
    /// Returns whether the same request may succeed a moment later.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Connect(_) | Self::Proxy(_) | Self::Transfer(_) | Self::TimedOut(_) | Self::Stalled(_) => true,
            // The errors of rustls have this kind, unlike those of the socket.
            Self::Tls(error) => error.kind() != io::ErrorKind::InvalidData,
            Self::Url(_) | Self::Forbidden(_) | Self::NotTls | Self::TooLarge | Self::Sink(_) => false,
        }
    }
}
