//! Connection security: TLS, with a fallback to Noise for members whose builds support nothing else.

use std::io;

use futures_rustls::TlsStream;
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade, UpgradeInfo};
use libp2p::futures::future::{BoxFuture, Either};
use libp2p::futures::{AsyncRead, AsyncWrite, FutureExt, TryFutureExt};
use libp2p::identity::Keypair;
use libp2p::{PeerId, noise};

use super::tls::{PROTOCOL, Tls};

/// The security upgrade, which offers TLS first.
#[derive(Clone)]
pub(super) struct Secure {
    tls: Tls,
    noise: noise::Config,
}

/// An authenticated peer and its encrypted connection.
type Secured<C> = (PeerId, Either<TlsStream<C>, noise::Output<C>>);

impl Secure {
    /// Creates an upgrade that authenticates with `key`.
    ///
    /// # Errors
    /// Fails if the key cannot sign.
    pub(super) fn new(key: &Keypair) -> io::Result<Self> {
        Ok(Self { tls: Tls::new(key)?, noise: noise::Config::new(key).map_err(io::Error::other)? })
    }
}

impl UpgradeInfo for Secure {
    type Info = &'static str;
    type InfoIter = std::iter::Chain<std::iter::Once<&'static str>, std::iter::Once<&'static str>>;

    fn protocol_info(&self) -> Self::InfoIter {
        std::iter::once(PROTOCOL).chain(self.noise.protocol_info())
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C> for Secure {
    type Output = Secured<C>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Secured<C>>>;

    fn upgrade_inbound(self, io: C, protocol: &'static str) -> Self::Future {
        match protocol {
            PROTOCOL => self.tls.accept(io).map_ok(|(peer, io)| (peer, Either::Left(io))).boxed(),
            _ => by_noise(self.noise.upgrade_inbound(io, protocol)),
        }
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C> for Secure {
    type Output = Secured<C>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Secured<C>>>;

    fn upgrade_outbound(self, io: C, protocol: &'static str) -> Self::Future {
        match protocol {
            PROTOCOL => self.tls.connect(io).map_ok(|(peer, io)| (peer, Either::Left(io))).boxed(),
            _ => by_noise(self.noise.upgrade_outbound(io, protocol)),
        }
    }
}

fn by_noise<C: Send + 'static>(
    handshake: BoxFuture<'static, Result<(PeerId, noise::Output<C>), noise::Error>>,
) -> BoxFuture<'static, io::Result<Secured<C>>> {
    handshake.map_ok(|(peer, io)| (peer, Either::Right(io))).map_err(io::Error::other).boxed()
}
