//! A blocking wrapper of the HTTP client, for one server. It follows no redirect, since the URLs are signed.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, Request, StatusCode};
use tokio::runtime::{Builder, Runtime};
use url::Url;

use skein_http::{Error, TransferTimeouts, tls};

const TIMEOUTS: TransferTimeouts =
    TransferTimeouts { connect: Duration::from_secs(10), stall: Duration::from_secs(30) };
/// Twice the largest pack that restic writes.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

pub struct Client {
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    http: skein_http::Client,
}

pub struct Response {
    pub status: StatusCode,
    pub body: Bytes,
}

impl Client {
    pub fn new(server: &Url, ca_pem: Option<&str>) -> io::Result<Self> {
        let mut http = skein_http::Client::new(MAX_RESPONSE_BYTES).reusing_connections();
        if server.scheme() == "https" {
            let trusted = ca_pem.map_or_else(tls::host_certificates, |pem| tls::certificates(pem.as_bytes()));
            if trusted.is_empty() {
                let place = if ca_pem.is_some() { "the given CA" } else { "this host's trust store" };
                return Err(io::Error::other(format!("{place} holds no PEM certificate")));
            }
            http = http.with_tls(tls::trusting(trusted));
        }
        Ok(Self { runtime: Some(Builder::new_current_thread().enable_all().build()?), http })
    }

    pub fn send(
        &self,
        method: &Method,
        url: &Url,
        header: Option<(&str, &str)>,
        body: &[Bytes],
    ) -> Result<Response, Error> {
        let mut request = Request::builder().method(method).uri(url.as_str());
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let request = request.body(body).map_err(|_| Error::Url("the URL is invalid"))?;
        let runtime = self.runtime.as_ref().expect("it is taken only in drop");
        let response = runtime.block_on(self.http.transfer(request, TIMEOUTS, None))?;
        Ok(Response { status: response.status(), body: response.into_body() })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // A plain drop would wait for a DNS lookup, and panic in async code.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
