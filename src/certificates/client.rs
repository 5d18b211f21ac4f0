//! The HTTPS client for ACME servers. The library's own client has no time or size limits and does not expose
//! `Retry-After`.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::header::{HeaderValue, RETRY_AFTER, USER_AGENT};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};

use skein_base::time::Wall;
use skein_gateway::certificates::Failure;

use crate::{Error, MAX_RESPONSE_BYTES};

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// RFC 8555, section 6.1, asks for the name of the ACME software.
const AGENT: &str = concat!("skein/", env!("CARGO_PKG_VERSION"), " instant-acme");
/// Maximum `Retry-After` that is honored. The value is stored, so one absurd value would otherwise stop all renewals.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 86_400);

#[derive(Clone)]
pub(super) struct Client {
    http: skein_http::Client,
    clock: fn() -> Wall,
    reached: Arc<OnceLock<()>>,
    not_before: Arc<Mutex<Option<Wall>>>,
}

impl Client {
    pub fn new(clock: fn() -> Wall) -> Self {
        Self {
            http: skein_http::Client::new(MAX_RESPONSE_BYTES),
            clock,
            reached: Arc::default(),
            not_before: Arc::default(),
        }
    }

    pub fn failure(&self, why: String) -> Failure {
        Failure { why, reached: self.reached.get().is_some(), not_before: *self.not_before() }
    }

    /// Returns the server's `Retry-After` time and lifts it, for a limit that concerns only some names.
    pub fn take_not_before(&self) -> Option<Wall> {
        self.not_before().take()
    }

    fn not_before(&self) -> MutexGuard<'_, Option<Wall>> {
        self.not_before.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let not_before = *self.not_before();
        if let Some(time) = not_before {
            return Err(format!("the server asked not to retry until {time}").into());
        }
        if request.uri().scheme_str() != Some("https") {
            return Err("the ACME server gave a URL without https".into());
        }
        let (mut head, body) = request.into_parts();
        head.headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let response = self.http.send(request, REQUEST_TIMEOUT).await?;
        self.reached.get_or_init(|| ());
        let wanted = response.headers().get(RETRY_AFTER).filter(|_| matches!(response.status().as_u16(), 429 | 503));
        *self.not_before() = wanted.and_then(|value| retry_after(value.to_str().ok()?, (self.clock)()));
        Ok(response.map(Full::new).into())
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        self.clone().send(request).map(|response| response.map_err(instant_acme::Error::Other)).boxed()
    }
}

/// Parses a `Retry-After` value, which is either seconds or a date.
pub(super) fn retry_after(value: &str, now: Wall) -> Option<Wall> {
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
