//! Byte streams to proxy backends.

use std::io;

use bytes::BytesMut;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, split};
use tokio_rustls::TlsConnector;

use skein_io::task;
use skein_io::tls::insecure_client_config;
use skein_io::{Frame, MAX_CHUNK_BYTES, SessionChannel, Stream};

/// Adapts a port-forward session to a byte stream.
pub fn from_session(mut session: SessionChannel) -> Stream {
    let (here, there) = duplex(2 * MAX_CHUNK_BYTES);
    task::spawn(async move {
        let (mut reader, mut writer) = split(there);
        let up = async {
            let mut chunk = BytesMut::with_capacity(MAX_CHUNK_BYTES);
            while reader.read_buf(&mut chunk).await.is_ok_and(|n| n > 0) {
                if session.tx.send(Frame::Input(chunk.split().freeze())).await.is_err() {
                    break;
                }
                chunk.reserve(MAX_CHUNK_BYTES);
            }
            let _ = session.tx.send(Frame::InputEnd).await;
            // Half-close: the other side may keep sending.
            std::future::pending::<()>().await;
        };
        let down = async {
            while let Some(frame) = session.rx.recv().await {
                match frame {
                    Frame::Output(bytes) if writer.write_all(&bytes).await.is_err() => break,
                    Frame::Ended(_) => break,
                    _ => {}
                }
            }
            let _ = writer.shutdown().await;
        };
        tokio::select! {
            () = up => {}
            () = down => {}
        }
    });
    Box::new(here)
}

/// Performs a TLS handshake without verifying the server's certificate. Upstream does the same: the backend is reached
/// by a cluster address, which its certificate need not name.
///
/// # Errors
/// Fails if the handshake does.
pub async fn tls_unverified(stream: Stream) -> io::Result<Stream> {
    let name = ServerName::try_from("skein.invalid").map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(insecure_client_config()).connect(name, stream).await?))
}

#[cfg(test)]
mod tests {
    use skein_io::{SessionEnd, session_pair};

    use super::*;

    #[tokio::test]
    async fn bytes_flow_both_ways_until_eof() {
        let (here, mut there) = session_pair();
        let mut stream = from_session(here);
        stream.write_all(b"question").await.unwrap();
        assert_eq!(there.rx.recv().await, Some(Frame::Input("question".into())));
        there.tx.send(Frame::Output("answer".into())).await.unwrap();
        there.tx.send(Frame::Ended(SessionEnd::Exit(0))).await.unwrap();
        let mut received = String::new();
        stream.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "answer");
    }

    #[tokio::test]
    async fn half_closed_stream_still_receives() {
        let (here, mut there) = session_pair();
        let mut stream = from_session(here);
        stream.shutdown().await.unwrap();
        assert_eq!(there.rx.recv().await, Some(Frame::InputEnd));
        there.tx.send(Frame::Output("late".into())).await.unwrap();
        drop(there);
        let mut received = String::new();
        stream.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "late");
    }
}
