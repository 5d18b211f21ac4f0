//! Opens the TCP connection of a [`Route`], racing the address families (RFC 8305).

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Intercept;
use tokio::net::{TcpStream, lookup_host};
use tower::Service;

use crate::Error;
use crate::route::Route;

/// The URL that a [`connector`] is called with. It has no port, so the addresses keep theirs.
const RESOLVED: &str = "http://resolved/";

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
        Route::ByName(proxy) if uri.scheme_str() == Some("http") => {
            let stream = race(addresses_of(&proxy).await?).await;
            Ok((stream.map_err(|error| Error::Proxy(error.to_string()))?, Some(proxy)))
        }
        Route::ByName(proxy) => Ok((tunnel(&proxy, uri.clone()).await?, None)),
        Route::ByAddress(proxy, addresses) => {
            // This host cannot tell whether the proxy has IPv6.
            let address = addresses.iter().min_by_key(|address| address.is_ipv6());
            let to = address.and_then(|address| format!("https://{address}").parse().ok());
            Ok((tunnel(&proxy, to.ok_or(Error::Url("the host has no address"))?).await?, None))
        }
    }
}

async fn race(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let stream = connector(addresses).call(Uri::from_static(RESOLVED)).await;
    Ok(stream.map_err(|error| io::Error::other(root_cause(&error)))?.into_inner())
}

async fn tunnel(proxy: &Intercept, to: Uri) -> Result<TcpStream, Error> {
    let mut tunnel = Tunnel::new(Uri::from_static(RESOLVED), connector(addresses_of(proxy).await?));
    if let Some(login) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(login.clone());
    }
    Ok(tunnel.call(to).await.map_err(|error| Error::Proxy(root_cause(&error)))?.into_inner())
}

async fn addresses_of(proxy: &Intercept) -> Result<Vec<SocketAddr>, Error> {
    if proxy.uri().scheme_str() != Some("http") {
        return Err(Error::Proxy("its URL must begin with http://".into()));
    }
    let (host, port) = endpoint(proxy.uri())?;
    lookup(host, port).await.map_err(|error| Error::Proxy(error.to_string()))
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
