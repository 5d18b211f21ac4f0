//! The client, against servers and proxies on the loopback address.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use hyper::{Method, Request, Response};
use hyper_util::client::proxy::matcher::Matcher;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::dial::{self, Lookup};
use crate::route::{self, Route};
use crate::*;

const LIMIT: Duration = Duration::from_secs(20);
const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello";
/// The header for `ann:hunter2`, in lower case.
const PROXY_LOGIN: &str = "proxy-authorization: basic yw5uomh1bnrlcji=";

struct Server {
    address: SocketAddr,
    /// For each connection, the heads of its requests in lower case.
    seen: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// Gives every request the same answer. With a `relay`, then joins the connection to that address.
    async fn start(answer: &str, tls: Option<TlsAcceptor>, relay: Option<SocketAddr>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self { address: listener.local_addr().unwrap(), seen: Arc::default() };
        let (seen, answer) = (Arc::clone(&server.seen), answer.to_owned());
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let mut stream: Box<dyn Duplex> = match &tls {
                    Some(tls) => match tls.accept(socket).await {
                        Ok(stream) => Box::new(stream),
                        Err(_) => continue,
                    },
                    None => Box::new(socket),
                };
                seen.lock().unwrap().push(String::new());
                let mut head = [0; 4_096];
                while let Ok(length @ 1..) = stream.read(&mut head).await {
                    let head = String::from_utf8_lossy(&head[..length]).to_lowercase();
                    seen.lock().unwrap().last_mut().unwrap().push_str(&head);
                    stream.write_all(answer.as_bytes()).await.ok();
                    if let Some(relay) = relay {
                        copy_bidirectional(&mut stream, &mut TcpStream::connect(relay).await.unwrap()).await.ok();
                    }
                }
            }
        });
        server
    }

    async fn plain(answer: &str) -> Self {
        Self::start(answer, None, None).await
    }

    async fn tunnel_to(server: &Self) -> Self {
        Self::start("HTTP/1.1 200 OK\r\n\r\n", None, Some(server.address)).await
    }

    /// Serves with a self-signed CA certificate, and returns settings that trust it.
    async fn secure(answer: &str, name: &str) -> (Self, ClientConfig) {
        let (mut params, key) = (CertificateParams::new([name.to_owned()]).unwrap(), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let own = params.self_signed(&key).unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = config.with_single_cert(vec![own.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()));
        let server = Self::start(answer, Some(Arc::new(config.unwrap()).into()), None).await;
        (server, tls::trusting(tls::certificates(own.pem().as_bytes())))
    }

    fn url(&self, scheme: &str) -> String {
        format!("{scheme}://nas.test:{}/a?b", self.address.port())
    }

    fn seen(&self) -> String {
        self.seen.lock().unwrap().concat()
    }

    fn as_proxy(&self) -> Matcher {
        Matcher::builder().all(format!("http://ann:hunter2@{}", self.address)).no("exempt.test").build()
    }
}

/// Knows only `nas.test`, as a host that cannot resolve outside names.
fn lookup(host: &str, port: u16) -> Lookup {
    let found = (host == "nas.test").then(|| vec![(Ipv4Addr::LOCALHOST, port).into()]);
    Box::pin(async { found.ok_or_else(|| io::Error::other("no such host")) })
}

fn client(proxy: Option<&Server>) -> Client {
    let mut client = Client::new(100);
    client.proxies = Arc::new(proxy.map_or_else(|| Matcher::builder().build(), Server::as_proxy));
    client.lookup = lookup;
    client
}

fn request(url: &str) -> Request<Bytes> {
    Request::get(url).header("x-api-key", "secret").header("accept", "a/b").body(Bytes::new()).unwrap()
}

async fn get(client: &Client, url: &str) -> Result<Response<Bytes>, Error> {
    client.send(request(url), LIMIT).await
}

fn redirect(to: &str) -> String {
    format!("HTTP/1.1 302 Found\r\nlocation: {to}\r\ncontent-length: 0\r\n\r\n")
}

#[tokio::test]
async fn a_family_that_drops_packets_loses_the_race() {
    let (socket, server) = (TcpSocket::new_v4().unwrap(), Server::plain(OK).await);
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let (full, mut queued) = (socket.listen(1).unwrap(), Vec::new());
    let address = full.local_addr().unwrap();
    while let Ok(stream) = timeout(Duration::from_millis(300), TcpStream::connect(address)).await {
        queued.push(stream.unwrap());
    }
    let route = Route::Direct(vec![(Ipv4Addr::LOCALHOST.to_ipv6_mapped(), address.port()).into(), server.address]);
    let (stream, _) = timeout(LIMIT, dial::dial(route, &server.url("http").parse().unwrap())).await.unwrap().unwrap();
    assert_eq!(stream.peer_addr().unwrap(), server.address);
}

#[tokio::test]
async fn a_trusted_self_signed_certificate_is_accepted_for_its_name() {
    let ((server, trust), (other, other_trust)) = (Server::secure(OK, "nas.test").await, Server::secure(OK, "b").await);
    assert_eq!(get(&client(None).with_tls(trust), &server.url("https")).await.unwrap().body(), "hello");
    assert!(server.seen().starts_with("get /a?b http/1.1") && server.seen().contains("user-agent: skein/"));
    for url in [server.url("https"), other.url("https")] {
        let error = get(&client(None).with_tls(other_trust.clone()), &url).await.unwrap_err();
        assert!(matches!(error, Error::Tls(_)) && !error.is_transient(), "{error}");
    }
    let url = Server::plain(OK).await.url("https");
    assert!(matches!(get(&client(None).with_tls(other_trust), &url).await, Err(Error::NotTls)));
}

#[tokio::test]
async fn the_proxy_resolves_outside_names_and_keeps_its_login() {
    let (server, trust) = Server::secure(OK, "outside.test").await;
    let proxy = Server::tunnel_to(&server).await;
    assert_eq!(get(&client(Some(&proxy)).with_tls(trust), "https://outside.test").await.unwrap().body(), "hello");
    assert!(proxy.seen().starts_with("connect outside.test:443 ") && proxy.seen().contains(PROXY_LOGIN));
    assert!(server.seen().starts_with("get / ") && !server.seen().contains("proxy"));

    let proxy = Server::plain(OK).await;
    get(&client(Some(&proxy)), "http://user:word@outside.test/a?b").await.unwrap();
    assert!(proxy.seen().starts_with("get http://outside.test/a?b ") && proxy.seen().contains(PROXY_LOGIN));
}

#[tokio::test]
async fn an_error_of_the_proxy_hides_its_login() {
    let proxy = Server::plain("HTTP/1.1 407 hunter2\r\n\r\n").await;
    let error = get(&client(Some(&proxy)), "https://outside.test").await.unwrap_err();
    assert!(matches!(error, Error::Proxy(_)) && !format!("{error} {error:?}").contains("hunter2"), "{error}");
}

#[tokio::test]
async fn a_proxy_that_opens_no_tunnel_is_named() {
    let endless = "a".repeat(9_000);
    for (answer, expected) in [
        ("HTTP/1.1 502 No\r\ncontent-length: 2\r\n\r\nno", "refused the tunnel with 502 Bad Gateway"),
        ("HTTP/1.0 407\n\n", "refused the tunnel with 407 Proxy Authentication Required; check the user"),
        ("SSH-2.0 200\r\n\r\n", "opened no tunnel: its answer is not HTTP"),
        (endless.as_str(), "opened no tunnel: its answer is too long"),
    ] {
        let proxy = Server::plain(answer).await;
        let error = get(&client(Some(&proxy)), "https://outside.test").await.unwrap_err().to_string();
        assert!(
            error.starts_with(&format!("failed to connect through the proxy: {} {expected}", proxy.address)),
            "{error}"
        );
    }
}

#[tokio::test]
async fn private_names_and_addresses_bypass_the_proxy() {
    let (server, proxy) = (Server::plain(OK).await, Server::plain(OK).await);
    get(&client(Some(&proxy)), &server.url("http")).await.unwrap();
    assert_eq!(proxy.seen(), "");
    let proxy_for = |host: &str| route::proxy_for(&proxy.as_proxy(), &format!("https://{host}").parse().unwrap());
    for host in ["nas", "localhost", "a.b.svc", "a.b.svc.cluster.local.", "NAS.Home.Arpa", "a.exempt.test"] {
        assert!(proxy_for(host).is_none(), "{host}");
    }
    let is_direct = |ip: &str| {
        let found = vec![SocketAddr::new(ip.parse().unwrap(), 443)];
        matches!(route::choose(proxy_for("outside.test"), Ok(found), None), Ok(Route::Direct(_)))
    };
    assert!(
        ["10.0.0.1", "100.64.0.1", "169.254.0.1", "fd00::1", "fe80::1", "::ffff:10.0.0.1"].into_iter().all(is_direct)
    );
    assert!(!["192.0.2.1", "100.128.0.1", "2001:db8::1"].into_iter().any(is_direct));
}

#[tokio::test]
async fn a_rule_holds_through_a_proxy() {
    let server = Server::plain(OK).await;
    let proxy = Server::tunnel_to(&server).await;
    let unresolved = client(Some(&proxy)).send_checked(request("https://outside.test"), LIMIT, Some(&|_| Ok(()))).await;
    assert!(matches!(unresolved, Err(Error::Connect(_))) && proxy.seen().is_empty());

    let uri = "https://outside.test".parse().unwrap();
    let via = proxy.as_proxy().intercept(&uri).unwrap();
    let found: Vec<SocketAddr> = ["192.0.2.1:443", "192.0.2.2:443"].map(|it| it.parse().unwrap()).into();
    let rule = |to| if to == found[0] { Err("no".into()) } else { Ok(()) };
    let chosen = route::choose(Some(via.clone()), Ok(found.clone()), Some(&rule));
    assert!(matches!(chosen, Ok(Route::ByAddress(_, allowed)) if allowed == found[1..]));
    dial::dial(Route::ByAddress(via, vec![server.address]), &uri).await.unwrap();
    assert!(proxy.seen().starts_with(&format!("connect {} ", server.address)));
}

#[tokio::test]
async fn a_redirect_keeps_the_rule_and_drops_credentials() {
    let target = Server::plain(OK).await;
    let first = Server::plain(&redirect(&target.url("http"))).await;
    let (url, following) = (first.url("http"), client(None).following_redirects());
    assert_eq!(get(&client(None), &url).await.unwrap().status(), 302);
    assert_eq!(following.send(Request::post(&url).body(Bytes::new()).unwrap(), LIMIT).await.unwrap().status(), 302);
    let rule = |to| if to == target.address { Err("no".into()) } else { Ok(()) };
    assert!(matches!(following.send_checked(request(&url), LIMIT, Some(&rule)).await, Err(Error::Forbidden(_))));
    assert_eq!(target.seen(), "");
    assert_eq!(get(&following, &url).await.unwrap().body(), "hello");
    assert!(first.seen().contains("secret") && !target.seen().contains("secret") && target.seen().contains("a/b"));
}

#[tokio::test]
async fn redirects_neither_loop_nor_leave_https() {
    let (target, looping) = (Server::plain(OK).await, Server::plain(&redirect("/again")).await);
    let (first, trust) = Server::secure(&redirect(&target.url("http")), "nas.test").await;
    let client = client(None).with_tls(trust).following_redirects();
    for url in [first.url("https"), looping.url("http")] {
        assert!(matches!(get(&client, &url).await, Err(Error::Url(_))));
    }
    assert_eq!(target.seen(), "");
}

#[tokio::test]
async fn transfers_reuse_a_connection_and_fill_the_sink() {
    let (server, client, mut sink) = (Server::plain(OK).await, client(None).reusing_connections(), Vec::new());
    for _ in 0..2 {
        let request = Request::put(server.url("http")).body(&[][..]).unwrap();
        let response =
            client.transfer(request, TransferTimeouts { connect: LIMIT, stall: LIMIT }, Some(&mut sink)).await;
        assert!(response.unwrap().body().is_empty());
    }
    assert_eq!((&*sink, server.seen.lock().unwrap().len()), (&b"hellohello"[..], 1));
    assert!(server.seen().contains("content-length: 0"));
}

#[tokio::test]
async fn size_and_time_are_limited() {
    let large = Server::plain(&format!("HTTP/1.1 200 OK\r\ncontent-length: 101\r\n\r\n{:101}", "")).await;
    assert!(matches!(get(&client(None), &large.url("http")).await, Err(Error::TooLarge)));
    let (url, stall) = (Server::plain("").await.url("http"), Duration::from_millis(50));
    assert!(matches!(client(None).send(request(&url), stall).await, Err(Error::TimedOut(_))));
    let request = Request::get(url).body(&[][..]).unwrap();
    let stalled = client(None).transfer(request, TransferTimeouts { connect: LIMIT, stall }, None).await;
    assert!(matches!(stalled, Err(Error::Stalled(after)) if after == stall));
}

#[test]
fn only_idempotent_requests_are_retried() {
    assert_eq!(Retries::new(&Method::POST, LIMIT).after_failure(), None);
    let mut retries = Retries::new(&Method::PUT, LIMIT);
    assert!(retries.after_failure().unwrap() < retries.after_failure().unwrap());
}
