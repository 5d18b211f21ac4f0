//! A gRPC client for plugins on Unix sockets.

use std::io::{self, Error};
use std::path::Path;
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::UnixStream;
use tokio_util::task::AbortOnDropHandle;

use skein_io::safe_fs;

/// Timeout for a driver call, the same as the kubelet's.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Calls a method on a Unix socket. Each call opens a new connection, since calls are rare and drivers restart.
pub async fn call<Q: Message + 'static, A: Message + Default + 'static>(
    socket: &Path,
    method: &'static str,
    message: Q,
) -> io::Result<A> {
    let exchange = async {
        // Connect through a file descriptor: a socket address is limited to 107 bytes, and the driver bound it under a
        // shorter path.
        let found = rustix::fs::open(
            socket,
            rustix::fs::OFlags::PATH | rustix::fs::OFlags::CLOEXEC,
            rustix::fs::Mode::empty(),
        )?;
        let stream = TokioIo::new(UnixStream::connect(safe_fs::fd_path(&found)).await?);
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.map_err(Error::other)?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let service = tower::service_fn(move |request| sender.send_request(request));
        let mut client = tonic::client::Grpc::with_origin(service, hyper::Uri::from_static("http://localhost"));
        let path = hyper::http::uri::PathAndQuery::from_static(method);
        match client.unary(tonic::Request::new(message), path, tonic_prost::ProstCodec::default()).await {
            Ok(response) => Ok(response.into_inner()),
            Err(status) => {
                Err(Error::other(format!("rpc error: code = {:?} desc = {}", status.code(), status.message())))
            }
        }
    };
    tokio::time::timeout(CALL_TIMEOUT, exchange).await?
}
