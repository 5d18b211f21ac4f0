//! One HTTP/1.1 request on a connection of its own, bounded in time and size. Redirects are not followed.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{HOST, USER_AGENT};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

use skein_net::proxy::system_roots;

const MAX_RESPONSE_BYTES: usize = 256 * 1024;

pub(super) type Error = Box<dyn std::error::Error + Send + Sync>;

/// Refuses an address, with the reason.
type AddressCheck<'a> = &'a (dyn Fn(SocketAddr) -> Result<(), String> + Sync);

/// A client that trusts the host's CAs, which it loads on its first HTTPS request.
#[derive(Clone, Default)]
pub struct Http {
    tls: Arc<OnceLock<TlsConnector>>,
    max_bytes: Option<usize>,
}

impl Http {
    /// Creates a client.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a client with its own TLS settings and limit for the size of a response.
    pub fn with(tls: Arc<ClientConfig>, max_bytes: usize) -> Self {
        Self { tls: Arc::new(TlsConnector::from(tls).into()), max_bytes: Some(max_bytes) }
    }

    /// Sends a request.
    ///
    /// # Errors
    /// Fails unless a whole response arrives within `limit`.
    pub async fn send(&self, request: Request<Bytes>, limit: Duration) -> Result<Response<Bytes>, Error> {
        self.send_checked(request, limit, &|_| Ok(())).await
    }

    /// Sends a request to an address of its host that passes `check`.
    ///
    /// # Errors
    /// As [`Self::send`], and if no address passes.
    pub async fn send_checked(
        &self,
        request: Request<Bytes>,
        limit: Duration,
        check: AddressCheck<'_>,
    ) -> Result<Response<Bytes>, Error> {
        let response = tokio::time::timeout(limit, Box::pin(self.exchange(request, check))).await;
        response.unwrap_or_else(|_| Err(format!("no answer within {} s", limit.as_secs()).into()))
    }

    async fn exchange(&self, request: Request<Bytes>, check: AddressCheck<'_>) -> Result<Response<Bytes>, Error> {
        let (mut head, body) = request.into_parts();
        let authority = head.uri.authority().ok_or("the URL has no host")?.clone();
        let is_plain = head.uri.scheme_str() == Some("http");
        head.uri = head.uri.path_and_query().map_or("/", |path| path.as_str()).parse()?;
        head.headers.insert(HOST, authority.as_str().parse()?);
        head.headers.insert(USER_AGENT, concat!("skein/", env!("CARGO_PKG_VERSION"), " instant-acme").parse()?);
        let host = authority.host().trim_matches(['[', ']']);
        let socket = connect(host, authority.port_u16().unwrap_or(if is_plain { 80 } else { 443 }), check).await?;
        let stream = if is_plain {
            Either::Left(socket)
        } else {
            Either::Right(self.tls.get_or_init(connector).connect(host.to_owned().try_into()?, socket).await?)
        };
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let (head, body) = sender.send_request(Request::from_parts(head, Full::new(body))).await?.into_parts();
        let body = Limited::new(body, self.max_bytes.unwrap_or(MAX_RESPONSE_BYTES));
        Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
    }
}

/// Dials the very addresses that were checked, which defeats DNS rebinding.
async fn connect(host: &str, port: u16, check: AddressCheck<'_>) -> Result<TcpStream, Error> {
    let (mut addresses, mut refusal) = (Vec::new(), None);
    for address in lookup_host((host, port)).await? {
        match check(address) {
            Ok(()) => addresses.push(address),
            Err(why) => refusal = Some(why),
        }
    }
    match refusal {
        Some(why) if addresses.is_empty() => Err(why.into()),
        _ => Ok(TcpStream::connect(&addresses[..]).await?),
    }
}

fn connector() -> TlsConnector {
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().expect("ring has both");
    Arc::new(builder.with_root_certificates(system_roots()).with_no_client_auth()).into()
}
