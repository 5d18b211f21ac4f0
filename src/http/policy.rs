//! Decides which redirects are followed and which requests are repeated.

use std::time::{Duration, Instant};

use hyper::header::{ACCEPT, HeaderName, LOCATION, RANGE};
use hyper::http::{request, response};
use hyper::{Method, StatusCode};
use url::Url;

use crate::Error;

const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The headers that follow a redirect to another origin. Any other could hold a credential.
const PUBLIC_HEADERS: [HeaderName; 2] = [ACCEPT, RANGE];

/// The exponential backoff of one request.
pub struct Retries {
    period: Duration,
    first_failure: Option<Instant>,
    backoff: Duration,
}

impl Retries {
    /// Allows retries for `period` after the first failure, and none unless `method` is idempotent (RFC 9110).
    pub fn new(method: &Method, period: Duration) -> Self {
        let period = if method.is_idempotent() { period } else { Duration::ZERO };
        Self { period, first_failure: None, backoff: MIN_BACKOFF }
    }

    /// Records a transient failure. Returns the pause before the next attempt, or `None` to give up.
    pub fn after_failure(&mut self) -> Option<Duration> {
        let pause = self.backoff;
        self.backoff = MAX_BACKOFF.min(pause * 2);
        (self.first_failure.get_or_insert_with(Instant::now).elapsed() < self.period).then_some(pause)
    }
}

/// Returns whether a request that got `status` may succeed a moment later.
pub fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500 | 502..=504)
}

/// Returns the request that follows a redirect, or `None` if `response` is final.
pub(crate) fn redirect(request: &request::Parts, response: &response::Parts) -> Result<Option<request::Parts>, Error> {
    let is_redirect = matches!(response.status.as_u16(), 301..=303 | 307 | 308);
    let is_followed = is_redirect && matches!(request.method, Method::GET | Method::HEAD);
    let Some(location) = response.headers.get(LOCATION).filter(|_| is_followed) else { return Ok(None) };
    let invalid = || Error::Url("the server redirects to an invalid URL");
    let from = Url::parse(&request.uri.to_string()).map_err(|_| invalid())?;
    let to = location.to_str().ok().and_then(|location| from.join(location).ok()).ok_or_else(invalid)?;
    if to.scheme() != "https" && to.scheme() != from.scheme() {
        return Err(Error::Url("the server redirects to a URL without https"));
    }
    let mut next = request.clone();
    next.uri = to.as_str().parse().map_err(|_| invalid())?;
    if to.origin() != from.origin() {
        for name in request.headers.keys().filter(|name| !PUBLIC_HEADERS.contains(name)) {
            next.headers.remove(name);
        }
    }
    Ok(Some(next))
}
