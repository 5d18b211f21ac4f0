//! The HTTPS client for ACME servers. The library's own client has no time or size limits and does not expose
//! `Retry-After`.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{HOST, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use skein_base::time::Wall;
use skein_net::proxy::system_roots;
use skein_routing::certificates::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
const MAX_RESPONSE_BYTES: usize = 256 * 1024;
/// Maximum `Retry-After` that is honored. The value is stored, so one absurd value would otherwise stop all renewals.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 86_400);

pub(super) type Error = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone)]
pub(super) struct Client {
    tls: TlsConnector,
    clock: fn() -> Wall,
    reached: Arc<OnceLock<()>>,
    not_before: Arc<OnceLock<Wall>>,
}

impl Client {
    pub fn new(clock: fn() -> Wall) -> Self {
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().expect("ring has both");
        let tls = Arc::new(builder.with_root_certificates(system_roots()).with_no_client_auth()).into();
        Self { tls, clock, reached: Arc::default(), not_before: Arc::default() }
    }

    pub fn failure(&self, why: String) -> Failure {
        Failure { why, reached: self.reached.get().is_some(), not_before: self.not_before.get().copied() }
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        if let Some(time) = self.not_before.get() {
            return Err(format!("the server asked not to retry until {time}").into());
        }
        let (mut head, body) = request.into_parts();
        let authority = head.uri.authority().ok_or("the URL has no host")?.clone();
        head.uri = head.uri.path_and_query().map_or("/", |path| path.as_str()).parse()?;
        head.headers.insert(HOST, authority.as_str().parse()?);
        head.headers.insert(USER_AGENT, concat!("skein/", env!("CARGO_PKG_VERSION"), " instant-acme").parse()?);
        let host = authority.host().trim_matches(['[', ']']);
        let socket = TcpStream::connect((host, authority.port_u16().unwrap_or(443))).await?;
        let stream = self.tls.connect(host.to_owned().try_into()?, socket).await?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let (head, body) = sender
            .send_request(Request::from_parts(head, Full::new(body.collect().await?.to_bytes())))
            .await?
            .into_parts();
        self.reached.get_or_init(|| ());
        let wanted = head.headers.get(RETRY_AFTER).filter(|_| matches!(head.status.as_u16(), 429 | 503));
        if let Some(time) = wanted.and_then(|value| retry_after(value.to_str().ok()?, (self.clock)())) {
            self.not_before.get_or_init(|| time);
        }
        Ok(Response::from_parts(head, Full::new(Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes()))
            .into())
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.clone().send(request));
        response
            .map(|response| response.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(instant_acme::Error::Other))
            .boxed()
    }
}

/// Parses a `Retry-After` value, which is either seconds or a date.
fn retry_after(value: &str, now: Wall) -> Option<Wall> {
    let date = || {
        jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(value).ok().map(|time| Wall(time.as_microsecond()))
    };
    let time = value.parse::<u32>().ok().map(|seconds| now + Duration::from_secs(seconds.into())).or_else(date)?;
    Some(time.min(now + MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_accepts_seconds_and_dates() {
        let read = |value| retry_after(value, Wall::from_secs(100));
        assert_eq!(read("7200"), Some(Wall::from_secs(7_300)));
        assert_eq!(read("Fri, 02 Jan 1970 00:00:00 GMT"), Some(Wall::from_secs(86_400)));
        assert_eq!(read("soon"), None);
    }

    #[test]
    fn retry_after_is_capped_at_a_week() {
        for value in ["4000000000", "Fri, 01 Jan 2100 00:00:00 GMT"] {
            assert_eq!(retry_after(value, Wall(0)), Some(Wall::from_secs(604_800)));
        }
    }
}
