//! A blocking HTTP/1.1 client for one server. It follows no redirect and uses no proxy.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use url::{Position, Url};

use skein_io::Stream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A request fails after a whole period in which no byte moved. Its total time is not limited, as uplinks are slow.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const FRAME_BYTES: usize = 64 << 10;
/// Twice the largest pack that restic writes.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

pub struct Client {
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
    tls: Option<TlsConnector>,
    idle: Mutex<Vec<SendRequest<Upload>>>,
}

pub struct Response {
    pub status: StatusCode,
    pub body: Bytes,
}

impl Client {
    pub fn new(server: &Url, ca_pem: Option<&str>) -> io::Result<Self> {
        let tls = (server.scheme() == "https").then(|| connector(ca_pem)).transpose()?;
        Ok(Self { runtime: Some(Builder::new_current_thread().enable_all().build()?), tls, idle: Mutex::default() })
    }

    pub fn send(
        &self,
        method: &Method,
        url: &Url,
        header: Option<(&str, &str)>,
        body: &[Bytes],
    ) -> io::Result<Response> {
        let progress = Arc::new(AtomicBool::new(false));
        let upload = Upload { reversed: body.iter().rev().cloned().collect(), progress: Arc::clone(&progress) };
        let mut request = Request::builder().method(method).uri(&url[Position::BeforePath..]);
        request = request.header("host", &url[Position::BeforeHost..Position::AfterPort]);
        if method == Method::PUT {
            request = request.header("content-length", upload.size_hint().lower());
        }
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        let request = request.body(upload).map_err(io::Error::other)?;
        let result = self.runtime.as_ref().expect("it is taken only in drop").block_on(async {
            let mut exchange = pin!(self.exchange(url, request, &progress));
            loop {
                match timeout(STALL_TIMEOUT, &mut exchange).await {
                    Ok(result) => return result,
                    Err(_) if progress.swap(false, Ordering::Relaxed) => {}
                    Err(_) => return Err(timed_out(STALL_TIMEOUT)),
                }
            }
        });
        // The other connections are probably dead too.
        result.inspect_err(|_| self.idle().clear())
    }

    async fn exchange(&self, url: &Url, request: Request<Upload>, progress: &AtomicBool) -> io::Result<Response> {
        let pooled = self.idle().pop().filter(|sender| !sender.is_closed());
        let mut sender = match pooled {
            Some(sender) => sender,
            None => timeout(CONNECT_TIMEOUT, self.connect(url)).await.map_err(|_| timed_out(CONNECT_TIMEOUT))??,
        };
        sender.ready().await.map_err(io::Error::other)?;
        let mut response = sender.send_request(request).await.map_err(io::Error::other)?;
        let mut body = Vec::new();
        while let Some(frame) = response.frame().await {
            progress.store(true, Ordering::Relaxed);
            body.extend_from_slice(&frame.map_err(io::Error::other)?.into_data().unwrap_or_default());
            if body.len() > MAX_RESPONSE_BYTES {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the server's response is too large"));
            }
        }
        self.idle().push(sender);
        Ok(Response { status: response.status(), body: body.into() })
    }

    async fn connect(&self, url: &Url) -> io::Result<SendRequest<Upload>> {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let tcp = TcpStream::connect((host, url.port_or_known_default().unwrap_or_default())).await?;
        tcp.set_nodelay(true)?;
        let mut stream: Stream = Box::new(tcp);
        if let Some(tls) = &self.tls {
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            stream = Box::new(tls.connect(name, stream).await?);
        }
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        Ok(sender)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<SendRequest<Upload>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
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

/// A request body that records when it is consumed.
struct Upload {
    reversed: Vec<Bytes>,
    progress: Arc<AtomicBool>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(mut part) = self.reversed.pop() else { return Poll::Ready(None) };
        if part.len() > FRAME_BYTES {
            self.reversed.push(part.split_off(FRAME_BYTES));
        }
        self.progress.store(true, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.reversed.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.reversed.iter().map(|part| part.len() as u64).sum())
    }
}

fn connector(ca_pem: Option<&str>) -> io::Result<TlsConnector> {
    let certificates = match ca_pem {
        Some(pem) => CertificateDer::pem_slice_iter(pem.trim_start_matches('\u{feff}').as_bytes())
            .map_while(Result::ok)
            .collect(),
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        let place = if ca_pem.is_some() { "the given CA" } else { "this host's trust store" };
        return Err(io::Error::other(format!("{place} holds no PEM certificate")));
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().map_err(io::Error::other)?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()).into())
}

fn timed_out(after: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("the server did not respond for {} s", after.as_secs()))
}
