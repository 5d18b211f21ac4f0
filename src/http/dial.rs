//! Opens the TCP connection of a [`Route`], racing the address families (RFC 8305).

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::{StatusCode, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::proxy::matcher::Intercept;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};
use tower::Service;

use crate::Error;
use crate::route::Route;

/// The URL that a [`connector`] is called with. It has no port, so the addresses keep theirs.
const RESOLVED: &str = "http://resolved/";
/// Maximum size of a proxy's answer to CONNECT.
const MAX_HEAD_BYTES: usize = 8 << 10;

pub(crate) type Lookup = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// Asks the host's resolver.
pub(crate) fn lookup(host: &str, port: u16) -> Lookup {
    let host = host.to_owned();
    Box::pin(async move { Ok(lookup_host((host, port)).await?.collect()) })
}

/// Returns a URL's host without brackets, and its port.
pub(crate) fn endpoint(uri: &Uri) -> Result<(&str, u16), Error> {
    let host = uri.host().ok_or(Error::Url("the URL has no host"))?;
    let default_port = match uri.scheme_str() {
        Some("https") => 443,
        Some("http") => 80,
        _ => return Err(Error::Url("only http:// and https:// URLs are supported")),
    };
    Ok((host.trim_matches(['[', ']']), uri.port_u16().unwrap_or(default_port)))
}

/// Connects to the server of `uri`. For plain HTTP through a proxy, connects to the proxy and returns it too, since
/// most proxies allow CONNECT only to port 443.
pub(crate) async fn dial(route: Route, uri: &Uri) -> Result<(TcpStream, Option<Intercept>), Error> {
    match route {
        Route::Direct(addresses) => Ok((race(addresses).await.map_err(Error::Connect)?, None)),
        Route::ByName(proxy) if uri.scheme_str() == Some("http") => Ok((connect_to(&proxy).await?, Some(proxy))),
        Route::ByName(proxy) => Ok((tunnel(&proxy, &authority(uri)?).await?, None)),
        Route::ByAddress(proxy, addresses) => {
            // This host cannot tell whether the proxy has IPv6.
            let address = addresses.iter().min_by_key(|address| address.is_ipv6());
            let to = address.ok_or(Error::Url("the host has no address"))?;
            Ok((tunnel(&proxy, &to.to_string()).await?, None))
        }
    }
}

/// Returns a URL's `HOST:PORT`.
fn authority(uri: &Uri) -> Result<String, Error> {
    let (_, port) = endpoint(uri)?;
    Ok(format!("{}:{port}", uri.host().unwrap_or_default()))
}

async fn race(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let stream = connector(addresses).call(Uri::from_static(RESOLVED)).await;
    Ok(stream.map_err(|error| io::Error::other(root_cause(&error)))?.into_inner())
}

async fn tunnel(proxy: &Intercept, to: &str) -> Result<TcpStream, Error> {
    // Only a proxy that has accepted a connection is named: the host of a malformed URL may be a part of its login.
    let (mut stream, name) = (connect_to(proxy).await?, authority(proxy.uri())?);
    let why = match request_tunnel(&mut stream, proxy, to).await {
        Ok(status) if status.is_success() => return Ok(stream),
        Ok(status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED) => {
            format!("{name} refused the tunnel with {status}; check the user and password in its URL")
        }
        Ok(status) => format!("{name} refused the tunnel with {status}"),
        Err(error) => format!("{name} opened no tunnel: {error}"),
    };
    Err(Error::Proxy(why))
}

/// Sends CONNECT (RFC 9110, section 9.3.6) and returns the status, which hyper-util's `Tunnel` does not report.
async fn request_tunnel(stream: &mut TcpStream, proxy: &Intercept, to: &str) -> io::Result<StatusCode> {
    let login = proxy.basic_auth().and_then(|login| login.to_str().ok());
    let login = login.map(|login| format!("Proxy-Authorization: {login}\r\n")).unwrap_or_default();
    stream.write_all(format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n{login}\r\n").as_bytes()).await?;
    // Byte by byte, since all that follows the head belongs to the tunnel.
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == MAX_HEAD_BYTES {
            return Err(io::Error::other("its answer is too long"));
        }
        head.push(stream.read_u8().await?);
    }
    let code = head.strip_prefix(b"HTTP/1.").and_then(|rest| rest.split(u8::is_ascii_whitespace).nth(1));
    code.and_then(|code| StatusCode::from_bytes(code).ok()).ok_or_else(|| io::Error::other("its answer is not HTTP"))
}

async fn connect_to(proxy: &Intercept) -> Result<TcpStream, Error> {
    if proxy.uri().scheme_str() != Some("http") {
        return Err(Error::Proxy("its URL must begin with http://".into()));
    }
    let (host, port) = endpoint(proxy.uri())?;
    let failed = |error: io::Error| Error::Proxy(error.to_string());
    race(lookup(host, port).await.map_err(failed)?).await.map_err(failed)
}

fn connector(addresses: Vec<SocketAddr>) -> HttpConnector<Resolved> {
    let mut connector = HttpConnector::new_with_resolver(Resolved(addresses));
    connector.set_nodelay(true);
    connector
}

fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// A resolver that answers with the addresses that were checked, which defeats DNS rebinding.
#[derive(Clone)]
struct Resolved(Vec<SocketAddr>);

impl Service<Name> for Resolved {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Name) -> Self::Future {
        ready(Ok(self.0.clone().into_iter()))
    }
}
