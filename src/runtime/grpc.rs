//! A gRPC client for plugins on Unix sockets: CSI drivers and device plugins.

use std::io::{self, Error};
use std::path::Path;
use std::time::Duration;

use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use rustix::fs::{Mode, OFlags};
use tokio::net::UnixStream;
use tokio_util::task::AbortOnDropHandle;

use skein_io::safe_fs;
use skein_io::task;

/// Timeout for a driver call, the same as the kubelet's.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Calls a method on a Unix socket. Each call opens a new connection, since calls are rare and drivers restart.
pub async fn call<Q: Message + 'static, A: Message + Default + 'static>(
    socket: &Path,
    method: &'static str,
    message: Q,
) -> io::Result<A> {
    let exchange = async {
        let mut responses = stream::<Q, A>(socket, method, message).await?;
        let response = responses.receive().await?.ok_or_else(|| Error::other("the response has no message"))?;
        // The status follows the message.
        responses.receive().await.map(|_| response)
    };
    tokio::time::timeout(CALL_TIMEOUT, exchange).await?
}

/// Calls a method that returns any number of messages, without a timeout.
pub(crate) async fn stream<Q: Message + 'static, A: Message + Default + 'static>(
    socket: &Path,
    method: &'static str,
    message: Q,
) -> io::Result<Responses<A>> {
    let connection = connect(socket).await?;
    let mut sender = connection.sender.clone();
    let service = tower::service_fn(move |request| sender.send_request(request));
    let mut client = tonic::client::Grpc::with_origin(service, hyper::Uri::from_static("http://localhost"));
    let path = hyper::http::uri::PathAndQuery::from_static(method);
    let response =
        client.server_streaming(tonic::Request::new(message), path, tonic_prost::ProstCodec::default()).await;
    Ok(Responses { messages: response.map_err(|status| rpc_error(&status))?.into_inner(), _connection: connection })
}

/// The messages that a call returns. Dropping it cancels the call.
pub(crate) struct Responses<A> {
    messages: tonic::Streaming<A>,
    _connection: Connection,
}

impl<A> Responses<A> {
    /// Waits for the next message. Returns `None` once the call has succeeded.
    pub async fn receive(&mut self) -> io::Result<Option<A>> {
        self.messages.message().await.map_err(|status| rpc_error(&status))
    }
}

struct Connection {
    sender: SendRequest<tonic::body::Body>,
    _task: AbortOnDropHandle<hyper::Result<()>>,
}

async fn connect(socket: &Path) -> io::Result<Connection> {
    // Connect through a file descriptor: a socket address is limited to 107 bytes, and the driver bound it under a
    // shorter path.
    let found = rustix::fs::open(socket, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let stream = TokioIo::new(UnixStream::connect(safe_fs::fd_path(&found)).await?);
    let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.map_err(Error::other)?;
    Ok(Connection { sender, _task: AbortOnDropHandle::new(task::spawn(connection)) })
}

fn rpc_error(status: &tonic::Status) -> Error {
    Error::other(format!("rpc error: code = {:?} desc = {}", status.code(), status.message()))
}
