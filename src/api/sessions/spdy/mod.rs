//! SPDY/3.1, the transport of client-go's streams: directly after an HTTP upgrade, or tunneled in WebSocket messages.

pub mod codec;
mod dictionary;

use std::time::Duration;

use axum::body::Body;
use axum::extract::ws::{Message, WebSocket};
use axum::http::header::{CONNECTION, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Response, StatusCode};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio_util::io::ReaderStream;

use skein_io::MAX_CHUNK_BYTES;
use skein_io::task;

use crate::serving::status::Status;
use crate::sessions::websocket::{close, header_list};

use codec::{ClientFrame, Reader};

const SPDY: &str = "SPDY/3.1";
const PROTOCOL_HEADER: &str = "x-stream-protocol-version";
/// Number of queued frames at which backpressure applies.
const QUEUE_CAPACITY: usize = 16;
/// Time that a client gets to read the last frames and close the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns whether a request asks for an upgrade to SPDY.
pub fn is_requested(headers: &HeaderMap) -> bool {
    header_list(headers, UPGRADE.as_str()).any(|protocol| protocol.eq_ignore_ascii_case(SPDY))
}

/// An accepted upgrade to SPDY.
pub struct Upgrade {
    /// The first of the client's stream protocols that the server supports.
    pub protocol: &'static str,
    connection: OnUpgrade,
}

impl Upgrade {
    /// Accepts an upgrade with one of `protocols`.
    ///
    /// # Errors
    /// 400 if the connection cannot be upgraded or the client names no protocol; 403 if none is supported.
    pub fn accept(mut head: Parts, protocols: &[&'static str]) -> Result<Self, Status> {
        let connection = head.extensions.remove().ok_or_else(|| Status::bad_request("Upgrade request required"))?;
        let offered: Vec<&str> = header_list(&head.headers, PROTOCOL_HEADER).collect();
        if offered.is_empty() {
            return Err(Status::bad_request("unable to upgrade: X-Stream-Protocol-Version is required"));
        }
        let protocol = offered.iter().find_map(|offer| protocols.iter().copied().find(|known| known == offer));
        let protocol = protocol.ok_or_else(|| {
            let (offered, protocols) = (offered.join(" "), protocols.join(" "));
            let message = format!(
                "unable to upgrade: unable to negotiate protocol: client supports [{offered}], server accepts \
                 [{protocols}]"
            );
            Status { code: 403, reason: "Forbidden", ..Status::bad_request(message) }
        })?;
        Ok(Self { protocol, connection })
    }

    /// Returns the 101 response, after which `session` runs with the connection.
    pub fn on_upgrade<F>(self, session: impl FnOnce(Transport) -> F + Send + 'static) -> Response<Body>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static(SPDY));
        headers.insert(PROTOCOL_HEADER, HeaderValue::from_static(self.protocol));
        task::spawn(async move {
            if let Ok(connection) = self.connection.await {
                session(Transport::Direct(connection)).await;
            }
        });
        response
    }
}

/// The connection that carries SPDY frames.
pub enum Transport {
    /// An upgraded HTTP connection.
    Direct(hyper::upgrade::Upgraded),
    /// A WebSocket, whose binary messages form the byte stream.
    Tunnel(Box<WebSocket>),
}

/// The client's frames.
pub struct Incoming<'a> {
    bytes: BoxStream<'a, Bytes>,
    reader: Reader,
}

impl Incoming<'_> {
    /// Returns the next frame, or `None` once the client has left or broken the protocol.
    pub async fn next(&mut self) -> Option<ClientFrame> {
        loop {
            match self.reader.next().inspect_err(|error| tracing::debug!(%error, "session ended")).ok()? {
                Some(frame) => return Some(frame),
                None => self.reader.push(&self.bytes.next().await?),
            }
        }
    }
}

/// One side of a SPDY connection's traffic.
pub trait Handler: Send {
    /// Reads the client's frames and sends encoded frames to `out`. The connection closes once this has returned and
    /// all frames are written.
    fn run(self, incoming: Incoming<'_>, out: mpsc::Sender<Bytes>) -> impl Future<Output = ()> + Send;
}

impl Transport {
    /// Runs `handler` on the connection, and then closes it.
    pub async fn serve(self, handler: impl Handler) {
        match self {
            Self::Direct(connection) => serve_direct(connection, handler).await,
            Self::Tunnel(socket) => serve_tunnel(*socket, handler).await,
        }
    }
}

async fn serve_direct(connection: hyper::upgrade::Upgraded, handler: impl Handler) {
    let (mut reader, mut writer) = tokio::io::split(TokioIo::new(connection));
    let (out, mut frames) = mpsc::channel::<Bytes>(QUEUE_CAPACITY);
    let chunks = ReaderStream::with_capacity(&mut reader, MAX_CHUNK_BYTES);
    let bytes = chunks.scan((), |(), chunk| std::future::ready(chunk.ok())).boxed();
    let sending = async {
        while let Some(frame) = frames.recv().await {
            writer.write_all(&frame).await?;
            writer.flush().await?;
        }
        writer.shutdown().await
    };
    drive(handler.run(Incoming { bytes, reader: Reader::new() }, out), sending).await;
    // Closing with unread input would reset the connection, and the client could lose output.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, tokio::io::copy(&mut reader, &mut tokio::io::sink())).await;
}

async fn serve_tunnel(socket: WebSocket, handler: impl Handler) {
    let (mut sink, mut stream) = socket.split();
    let (out, mut frames) = mpsc::channel(QUEUE_CAPACITY);
    let bytes = (&mut stream).scan((), |(), message| {
        std::future::ready(match message {
            Ok(Message::Binary(bytes)) => Some(bytes),
            Ok(Message::Close(_)) | Err(_) => None,
            Ok(_) => Some(Bytes::new()),
        })
    });
    let sending = async {
        while let Some(frame) = frames.recv().await {
            sink.send(Message::Binary(frame)).await?;
        }
        Ok::<_, axum::Error>(())
    };
    drive(handler.run(Incoming { bytes: bytes.boxed(), reader: Reader::new() }, out), sending).await;
    close(sink, stream).await;
}

/// Runs both until `sending` ends. Once the handler has returned, the queued frames get [`CLOSE_TIMEOUT`].
async fn drive(handling: impl Future<Output = ()>, sending: impl Future) {
    let handling = async {
        handling.await;
        tokio::time::sleep(CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        () = handling => {}
        _ = sending => {}
    }
}
