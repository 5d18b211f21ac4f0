//! Exec, attach and port-forward sessions on any node: local ones through Docker, remote ones through that node's
//! agent.
//!
//! Wire format: each frame is a four-byte big-endian length followed by that many bytes, the first of which is the
//! frame kind.

use std::io;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::{SinkExt, StreamExt as _};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use skein_io::task;
use skein_io::{
    Call, Frame, Framing, MAX_CHUNK_BYTES, Session, SessionChannel, SessionEnd, Sessions, Stream, session_pair,
};

use super::cluster_containers::ClusterContainers;

const INPUT: u8 = 0;
const OUTPUT: u8 = 1;
const ERROR: u8 = 2;
const ENDED: u8 = 3;
const RESIZE: u8 = 4;
const INPUT_END: u8 = 5;
/// Maximum size of a frame.
const MAX_FRAME_BYTES: usize = 64 * 1024;
/// Timeout for another node to start a session.
const START_TIMEOUT: Duration = Duration::from_secs(20);

impl Sessions for ClusterContainers {
    fn start_session(&self, node: &str, session: Session) -> BoxFuture<'static, Result<SessionChannel, String>> {
        if node == self.node {
            return self.local.start_session(node, session);
        }
        let call = self.calls.call(node, Call::Session(session));
        let node = node.to_owned();
        Box::pin(async move {
            let started = timeout(START_TIMEOUT, async { start_remote(call.await?).await }).await;
            let no_response = || format!("node {node} does not answer");
            started.map_err(|_| no_response())?.map_err(|e| format!("{}: {e}", no_response()))?
        })
    }
}

/// Waits until the remote side has started the session, then spawns a task that forwards its frames.
async fn start_remote(stream: Stream) -> io::Result<Result<SessionChannel, String>> {
    let (mut reader, writer) = halves(stream);
    let first = reader.next().await.ok_or(io::ErrorKind::UnexpectedEof)?;
    if let Frame::Ended(SessionEnd::Failed(reason)) = decode(first?)? {
        return Ok(Err(reason));
    }
    let (near, far) = session_pair();
    task::spawn(forward_frames(reader, writer, far));
    Ok(Ok(near))
}

/// Serves a local session to another node, until either side disconnects.
///
/// # Errors
/// Returns any I/O error on the stream.
pub async fn serve(local: &dyn skein_io::Containers, session: Session, stream: Stream) -> io::Result<()> {
    let (reader, mut writer) = halves(stream);
    match local.start_session("", session).await {
        Ok(channel) => {
            writer.send(encode(Frame::Output(Bytes::new()))).await?;
            forward_frames(reader, writer, channel).await
        }
        Err(reason) => {
            writer.send(encode(Frame::Ended(SessionEnd::Failed(reason)))).await?;
            SinkExt::<Bytes>::close(&mut writer).await
        }
    }
}

type Reader<T> = FramedRead<tokio::io::ReadHalf<T>, LengthDelimitedCodec>;
type Writer<T> = FramedWrite<tokio::io::WriteHalf<T>, LengthDelimitedCodec>;

fn halves<T: AsyncRead + AsyncWrite>(stream: T) -> (Reader<T>, Writer<T>) {
    let codec = || Framing::new(MAX_FRAME_BYTES).codec();
    let (reader, writer) = tokio::io::split(stream);
    (FramedRead::new(reader, codec()), FramedWrite::new(writer, codec()))
}

/// Forwards frames in both directions. When one side disconnects, the other is closed.
async fn forward_frames<T: AsyncRead + AsyncWrite>(
    mut reader: Reader<T>,
    mut writer: Writer<T>,
    mut channel: SessionChannel,
) -> io::Result<()> {
    let inbound = async {
        while let Some(frame) = reader.next().await {
            // A side that has stopped reading may still have output to send.
            let _ = channel.tx.send(decode(frame?)?).await;
        }
        Ok(())
    };
    let outbound = async {
        while let Some(frame) = channel.rx.recv().await {
            for part in split_frame(frame) {
                writer.send(encode(part)).await?;
            }
        }
        SinkExt::<Bytes>::close(&mut writer).await
    };
    tokio::select! {
        done = inbound => done,
        done = outbound => done,
    }
}

/// Splits data that is too long for one frame.
fn split_frame(frame: Frame) -> Vec<Frame> {
    let split = |bytes: Bytes, variant: fn(Bytes) -> Frame| {
        let ends = (0..bytes.len().max(1)).step_by(MAX_CHUNK_BYTES);
        ends.map(|at| variant(bytes.slice(at..bytes.len().min(at + MAX_CHUNK_BYTES)))).collect()
    };
    match frame {
        Frame::Input(bytes) => split(bytes, Frame::Input),
        Frame::Output(bytes) => split(bytes, Frame::Output),
        Frame::Error(bytes) => split(bytes, Frame::Error),
        other => vec![other],
    }
}

fn encode(frame: Frame) -> Bytes {
    let with = |kind: u8, rest: &[u8]| {
        let mut bytes = BytesMut::with_capacity(1 + rest.len());
        bytes.put_u8(kind);
        bytes.put_slice(rest);
        bytes.freeze()
    };
    match frame {
        Frame::Input(bytes) => with(INPUT, &bytes),
        Frame::Output(bytes) => with(OUTPUT, &bytes),
        Frame::Error(bytes) => with(ERROR, &bytes),
        Frame::InputEnd => with(INPUT_END, &[]),
        Frame::Resize(columns, rows) => with(RESIZE, &[columns.to_be_bytes(), rows.to_be_bytes()].concat()),
        Frame::Ended(SessionEnd::Exit(code)) => with(ENDED, &[&[0], code.to_be_bytes().as_slice()].concat()),
        Frame::Ended(SessionEnd::Failed(reason)) => {
            let end = reason.floor_char_boundary(MAX_CHUNK_BYTES);
            with(ENDED, &[&[1], &reason.as_bytes()[..end]].concat())
        }
    }
}

fn decode(bytes: BytesMut) -> io::Result<Frame> {
    let bytes = bytes.freeze();
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "malformed session frame");
    let (kind, rest) = (*bytes.first().ok_or_else(malformed)?, bytes.slice(1..));
    let number = |at: usize| rest.get(at..at + 2).and_then(|n| n.try_into().ok()).map(u16::from_be_bytes);
    Ok(match (kind, rest.first()) {
        (INPUT, _) => Frame::Input(rest),
        (OUTPUT, _) => Frame::Output(rest),
        (ERROR, _) => Frame::Error(rest),
        (INPUT_END, _) => Frame::InputEnd,
        (RESIZE, _) => Frame::Resize(number(0).ok_or_else(malformed)?, number(2).ok_or_else(malformed)?),
        (ENDED, Some(0)) => {
            let code = rest[1..].try_into().map_err(|_| malformed())?;
            Frame::Ended(SessionEnd::Exit(i64::from_be_bytes(code)))
        }
        (ENDED, Some(_)) => Frame::Ended(SessionEnd::Failed(String::from_utf8_lossy(&rest[1..]).into_owned())),
        _ => return Err(malformed()),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_io::{Calls, LogOptions, LogStream, Logs, Meters};

    use super::*;

    /// A fake runtime whose commands echo their input and exit when it ends.
    struct Echo;

    impl Logs for Echo {
        fn open(&self, _: &str, _: &str, _: LogOptions) -> BoxFuture<'static, Result<LogStream, String>> {
            Box::pin(async { Err("sessions only".to_owned()) })
        }
    }

    impl Meters for Echo {}

    impl Sessions for Echo {
        fn start_session(&self, _: &str, session: Session) -> BoxFuture<'static, Result<SessionChannel, String>> {
            Box::pin(async move {
                if session == forward(81) {
                    return Err("connection refused".into());
                }
                let (near, mut far) = session_pair();
                tokio::spawn(async move {
                    while let Some(frame) = far.rx.recv().await {
                        let answer = match frame {
                            Frame::Input(bytes) if bytes == "vanish" => return,
                            Frame::Input(bytes) => Frame::Output(bytes),
                            Frame::Resize(columns, rows) => Frame::Error(format!("{columns}x{rows}").into()),
                            _ => Frame::Ended(SessionEnd::Exit(-3)),
                        };
                        let _ = far.tx.send(answer).await;
                    }
                });
                Ok(near)
            })
        }
    }

    /// A fake mesh with one other node, n2.
    struct FakeMesh;

    impl Calls for FakeMesh {
        fn call(&self, node: &str, call: Call) -> BoxFuture<'static, io::Result<Stream>> {
            let known = node == "n2";
            Box::pin(async move {
                let Call::Session(session) = call else { return Err(io::ErrorKind::Unsupported.into()) };
                if !known {
                    return Err(io::ErrorKind::NotConnected.into());
                }
                let (near, far) = tokio::io::duplex(1024);
                tokio::spawn(async move { serve(&Echo, session, Box::new(far)).await });
                Ok(Box::new(near) as Stream)
            })
        }
    }

    fn forward(port: u16) -> Session {
        Session::Forward { container: "c".into(), port }
    }

    async fn start_on(node: &str, port: u16) -> Result<SessionChannel, String> {
        let containers = ClusterContainers { node: "n1".into(), local: Arc::new(Echo), calls: Arc::new(FakeMesh) };
        containers.start_session(node, forward(port)).await
    }

    #[tokio::test]
    async fn forwards_frames_intact_and_in_order() {
        for node in ["n1", "n2"] {
            let mut channel = start_on(node, 80).await.unwrap();
            let big = Bytes::from(vec![7; 3 * MAX_CHUNK_BYTES + 1]);
            channel.tx.send(Frame::Input(big.clone())).await.unwrap();
            channel.tx.send(Frame::Resize(80, 24)).await.unwrap();
            channel.tx.send(Frame::InputEnd).await.unwrap();
            let (mut out, mut rest) = (BytesMut::new(), Vec::new());
            while let Some(frame) = channel.rx.recv().await {
                match frame {
                    Frame::Output(bytes) => out.extend_from_slice(&bytes),
                    Frame::Ended(ended) => {
                        rest.push(Frame::Ended(ended));
                        break;
                    }
                    other => rest.push(other),
                }
            }
            assert_eq!(out, big);
            assert_eq!(rest, [Frame::Error("80x24".into()), Frame::Ended(SessionEnd::Exit(-3))], "{node}");
        }
    }

    #[tokio::test]
    async fn start_failure_reports_reason() {
        for node in ["n1", "n2"] {
            assert_eq!(start_on(node, 81).await.err().as_deref(), Some("connection refused"));
        }
        assert!(start_on("n3", 80).await.unwrap_err().contains("node n3 does not answer"));
    }

    #[tokio::test]
    async fn disconnect_ends_the_session() {
        let mut channel = start_on("n2", 80).await.unwrap();
        channel.tx.send(Frame::Input("vanish".into())).await.unwrap();
        let end = timeout(Duration::from_secs(5), channel.rx.recv()).await;
        assert_eq!(end.expect("in time"), None, "an interrupted session has no final status");
    }

    #[test]
    fn malformed_frame_is_an_error() {
        for bytes in [&b""[..], &[9], &[RESIZE, 0, 80], &[ENDED], &[ENDED, 0, 1]] {
            assert!(decode(BytesMut::from(bytes)).is_err(), "{bytes:?}");
        }
    }
}
