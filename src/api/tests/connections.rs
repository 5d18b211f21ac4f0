//! Tests over real loopback sockets: TLS with and without client certificates, HTTP/1.1 and HTTP/2, and shutdown.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, Response};
use futures_util::{SinkExt as _, StreamExt as _};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::KeyPair;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use skein_auth::trust::{ADMINS, Ca};

use crate::serving::clock::now;
use crate::{Config, MAX_BODY, Server, Tls, serve};

use super::sessions::with_pod;
use super::{Cluster, FakeContainers, MAPS, PODS};

const NAME: &str = "kubernetes";

/// A running server and its CA.
pub(super) struct TestServer {
    pub(super) cluster: Cluster,
    address: std::net::SocketAddr,
    ca: Ca,
    server: JoinHandle<()>,
}

/// A client's TLS settings.
#[derive(Clone, Copy)]
struct Client<'a> {
    versions: &'static [&'static SupportedProtocolVersion],
    alpn: &'static [&'static str],
    /// The CA that signed the client's certificate; `None` for a client without one.
    signed_by: Option<&'a Ca>,
}

async fn served() -> TestServer {
    serving(Cluster::new().await).await
}

pub(super) async fn serving(cluster: Cluster) -> TestServer {
    serving_with_limit(cluster, usize::MAX).await
}

/// Starts a server with a limit of `max_connections`.
async fn serving_with_limit(cluster: Cluster, max_connections: usize) -> TestServer {
    let ca = Ca::new(KeyPair::generate().unwrap(), "skein", now()).unwrap();
    let key = KeyPair::generate().unwrap();
    let chain = ca.server(&key, &[NAME.into()], &["127.0.0.1".parse().unwrap()], now()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let tls = Tls { chain, key: key.serialize_pem(), client_ca: ca.pem().to_owned() };
    let server = Server::new(Arc::clone(&cluster.api), &tls).unwrap().with_max_connections(max_connections);
    let shutdown = cluster.shutdown.clone();
    let server = tokio::spawn(async move { server.run(listener, shutdown).await });
    TestServer { server, cluster, address, ca }
}

impl TestServer {
    /// Connects as admin over HTTP/1.1 and sends a GET. The caller reads the response.
    pub(super) async fn send_get(&self, path: &str) -> TlsStream<TcpStream> {
        let client = Client { alpn: &[], signed_by: Some(&self.ca), ..ANONYMOUS };
        let mut stream = self.connect(client).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: {NAME}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream
    }

    async fn connect(&self, client: Client<'_>) -> std::io::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.ca.pem().as_bytes()).unwrap()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(client.versions).unwrap();
        let builder = builder.with_root_certificates(roots);
        let mut config = match client.signed_by {
            None => builder.with_no_client_auth(),
            Some(ca) => {
                let key = KeyPair::generate().unwrap();
                let pem = ca.client(&key, "admin", &[ADMINS.into()], now()).unwrap();
                let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
                let key = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap();
                builder.with_client_auth_cert(vec![certificate], key).unwrap()
            }
        };
        config.alpn_protocols = client.alpn.iter().map(|p| p.as_bytes().to_vec()).collect();
        let stream = TcpStream::connect(self.address).await?;
        let name = ServerName::try_from(NAME).unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, stream).await
    }

    /// Sends one request on a new connection.
    async fn get(&self, client: Client<'_>, path: &str) -> Response<Incoming> {
        let stream = self.connect(client).await.unwrap();
        let http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        let request = Request::get(format!("https://{NAME}{path}")).body(Body::empty()).unwrap();
        if http2 {
            let io = TokioIo::new(stream);
            let (mut send, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
            tokio::spawn(connection);
            send.send_request(request).await.unwrap()
        } else {
            let (mut send, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
            tokio::spawn(connection);
            send.send_request(request).await.unwrap()
        }
    }
}

const BOTH: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13, &rustls::version::TLS12];
const TLS12: &[&SupportedProtocolVersion] = &[&rustls::version::TLS12];
const ANONYMOUS: Client<'static> = Client { versions: BOTH, alpn: &["h2", "http/1.1"], signed_by: None };

#[tokio::test]
async fn all_tls_and_http_versions_are_served() {
    let served = served().await;
    for (versions, alpn, version) in [
        (BOTH, &["h2", "http/1.1"][..], axum::http::Version::HTTP_2),
        (BOTH, &["http/1.1"], axum::http::Version::HTTP_11),
        (BOTH, &[], axum::http::Version::HTTP_11),
        (TLS12, &["h2"], axum::http::Version::HTTP_2),
        (TLS12, &[], axum::http::Version::HTTP_11),
    ] {
        let client = Client { versions, alpn, signed_by: Some(&served.ca) };
        let response = served.get(client, MAPS).await;
        assert_eq!((response.status().as_u16(), response.version()), (200, version), "{alpn:?}");
    }
}

#[tokio::test]
async fn only_valid_cluster_certificates_authenticate() {
    let served = served().await;
    let foreign = Ca::new(KeyPair::generate().unwrap(), "skein", now()).unwrap();
    let expired = Ca::new(KeyPair::generate().unwrap(), "skein", skein_base::time::Wall(0)).unwrap();
    for (signed_by, code, reason) in
        [(None, 403, "Forbidden"), (Some(&foreign), 401, "Unauthorized"), (Some(&expired), 401, "Unauthorized")]
    {
        let client = Client { signed_by, ..ANONYMOUS };
        let open = if signed_by.is_some() { 401 } else { 200 };
        assert_eq!(served.get(client, "/version").await.status(), open);
        let response = served.get(client, MAPS).await;
        assert_eq!(response.status(), code);
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert!(std::str::from_utf8(&body).unwrap().contains(&format!("\"reason\":\"{reason}\"")));
    }
    let ours = Client { signed_by: Some(&served.ca), ..ANONYMOUS };
    assert_eq!(served.get(ours, MAPS).await.status(), 200);
}

#[tokio::test]
async fn non_tls_input_does_not_break_server() {
    let served = served().await;
    for rubbish in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"\x16\x03\x01\xff\xff", b""] {
        let mut stream = TcpStream::connect(served.address).await.unwrap();
        stream.write_all(rubbish).await.unwrap();
        drop(stream);
    }
    assert_eq!(served.get(ANONYMOUS, "/healthz").await.status(), 200);
}

#[tokio::test]
async fn shutdown_ends_watches_cleanly() {
    let served = served().await;
    served.cluster.config_map("a", "x").await;
    for alpn in [&["h2"][..], &[]] {
        let client = Client { alpn, signed_by: Some(&served.ca), ..ANONYMOUS };
        let mut response = served.get(client, &format!("{MAPS}?watch=true")).await;
        let first = response.frame().await.unwrap().unwrap().into_data().unwrap();
        assert!(first.starts_with(b"{\"type\":\"ADDED\""));
        if alpn.is_empty() {
            served.cluster.shutdown.cancel();
            let rest = tokio::time::timeout(Duration::from_secs(5), response.collect()).await.unwrap();
            assert!(rest.expect("ends without a reset").to_bytes().is_empty());
        }
    }
    let ended = tokio::time::timeout(Duration::from_secs(5), served.server).await;
    ended.expect("the server ends soon").unwrap();
    assert!(TcpStream::connect(served.address).await.is_err(), "the listener is closed");
}

#[tokio::test]
async fn idle_unauthenticated_connections_do_not_block_clients() {
    let served = serving_with_limit(Cluster::new().await, 40).await;
    let ours = Client { signed_by: Some(&served.ca), ..ANONYMOUS };
    let mut watch = served.get(ours, &format!("{MAPS}?watch=true")).await;
    let mut idle = Vec::new();
    for _ in 0..200 {
        idle.push(TcpStream::connect(served.address).await.unwrap());
    }
    assert_eq!(served.get(ours, MAPS).await.status(), 200);
    assert_eq!(served.get(ANONYMOUS, "/version").await.status(), 200);
    served.cluster.config_map("a", "x").await;
    let event = watch.frame().await.unwrap().unwrap().into_data().unwrap();
    assert!(event.starts_with(b"{\"type\":\"ADDED\""), "an authenticated connection is not evicted");
    let ended = |stream: &TcpStream| !matches!(stream.try_read(&mut [0]), Err(e) if e.kind() == ErrorKind::WouldBlock);
    let gone = async {
        while idle.iter().filter(|stream| ended(stream)).count() < 190 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), gone).await.expect("one address keeps at most ten connections");
}

#[tokio::test]
async fn client_that_is_still_sending_gets_full_response() {
    let served = served().await;
    let ours = Client { alpn: &[], signed_by: Some(&served.ca), ..ANONYMOUS };
    let mut stream = served.connect(ours).await.unwrap();
    let length = 4 * MAX_BODY;
    let head = format!(
        "POST {MAPS} HTTP/1.1\r\nhost: {NAME}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    stream.write_all(&vec![b' '; length]).await.expect("the body is drained");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("it ends without a reset");
    assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
}

#[tokio::test]
async fn session_closes_without_reset_while_client_is_sending() {
    let served = serving(with_pod().await).await;
    let ours = Client { alpn: &[], signed_by: Some(&served.ca), ..ANONYMOUS };
    for _ in 0..20 {
        let path = format!("{PODS}/web/exec?command=hello&command=0&stdin=1&stdout=1");
        let mut request = format!("wss://{NAME}{path}").into_client_request().unwrap();
        request.headers_mut().insert("sec-websocket-protocol", "v5.channel.k8s.io".parse().unwrap());
        let stream = served.connect(ours).await.unwrap();
        let (mut socket, _) = tokio_tungstenite::client_async(request, stream).await.unwrap();
        socket.send(Message::Binary(b"\xff\0"[..].into())).await.unwrap();
        for _ in 0..20 {
            socket.feed(Message::Binary(vec![0; 10_000].into())).await.unwrap();
        }
        socket.flush().await.unwrap();
        let mut last = None;
        while let Some(message) = socket.next().await {
            last = Some(message.expect("it ends without a reset"));
        }
        assert!(matches!(last, Some(Message::Close(Some(frame))) if frame.code == CloseCode::Normal));
    }
}

#[tokio::test]
async fn invalid_certificates_give_clear_error() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let tls = Tls { chain: "rubbish".into(), key: "rubbish".into(), client_ca: "rubbish".into() };
    let cluster = Cluster::new().await;
    let served =
        serve(Config { listener, tls }, cluster.handle.clone(), Arc::new(FakeContainers), cluster.shutdown.clone());
    assert_eq!(
        served.await.unwrap_err().to_string(),
        "failed to load the API server's certificates: no certificate in the PEM text"
    );
}
