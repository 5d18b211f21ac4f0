//! Container logs of any node: local ones from Docker, remote ones through that node's agent.
//!
//! Wire format: each frame is a four-byte big-endian length followed by that many bytes, the first of which is
//! [`CHUNK`] or [`ERROR`]. The first frame, which may be empty, is sent once the log is open.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use skein_io::{Call, Containers, EndedLogsRequest, Framing, LogOptions, LogStream, Logs, Stream};

use super::cluster_containers::ClusterContainers;

const CHUNK: u8 = 0;
const ERROR: u8 = 1;
const FRAMING: Framing = Framing { max_bytes: 1 << 20, too_large: invalid_length };
/// Maximum log data sent in one frame.
const MAX_CHUNK_BYTES: usize = 64 * 1024;
/// Timeout for another node to open a log.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

impl Logs for ClusterContainers {
    fn open(&self, node: &str, container: &str, options: LogOptions) -> BoxFuture<'static, Result<LogStream, String>> {
        if node == self.node {
            return self.local.open(node, container, options);
        }
        self.call_for_log(node, Call::Log { container: container.to_owned(), options })
    }

    fn ended(&self, node: &str, request: EndedLogsRequest) -> BoxFuture<'static, Result<LogStream, String>> {
        if node == self.node {
            return self.local.ended(node, request);
        }
        self.call_for_log(node, Call::EndedLogs(request))
    }
}

impl ClusterContainers {
    fn call_for_log(&self, node: &str, call: Call) -> BoxFuture<'static, Result<LogStream, String>> {
        let call = self.calls.call(node, call);
        let node = node.to_owned();
        Box::pin(async move {
            let opened = timeout(OPEN_TIMEOUT, async { receive(call.await?).await }).await;
            let no_response = || format!("node {node} does not answer");
            opened.map_err(|_| no_response())?.map_err(|e| format!("{}: {e}", no_response()))?
        })
    }
}

/// Waits for the first frame, which confirms that the log is open, and returns the log stream.
async fn receive(mut stream: Stream) -> io::Result<Result<LogStream, String>> {
    let first = match read(&mut stream).await? {
        Some(Ok(chunk)) => chunk,
        Some(Err(error)) => return Ok(Err(error)),
        None => return Err(io::ErrorKind::UnexpectedEof.into()),
    };
    let rest = stream::unfold(Some(stream), |stream| async move {
        let mut stream = stream?;
        match read(&mut stream).await {
            Ok(Some(Ok(chunk))) => Some((Ok(chunk), Some(stream))),
            Ok(Some(Err(error))) => Some((Err(error), None)),
            Ok(None) => None,
            Err(error) => Some((Err(error.to_string()), None)),
        }
    });
    let first = stream::iter((!first.is_empty()).then_some(Ok(first)));
    Ok(Ok(first.chain(rest).boxed()))
}

/// Reads a frame, or `None` at the end of the stream.
async fn read(stream: &mut Stream) -> io::Result<Option<Result<Bytes, String>>> {
    let Some(frame) = FRAMING.next(stream).await? else { return Ok(None) };
    match frame.first() {
        Some(&CHUNK) => Ok(Some(Ok(Bytes::from(frame).slice(1..)))),
        Some(_) => Ok(Some(Err(String::from_utf8_lossy(&frame[1..]).into_owned()))),
        None => Err(invalid_length(0)),
    }
}

fn invalid_length(length: usize) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid log frame length: {length} bytes"))
}

/// Streams a local container's log to another node, until the log ends or the caller disconnects.
///
/// # Errors
/// Returns any I/O error on the stream.
pub async fn serve(local: &dyn Containers, container: &str, options: LogOptions, stream: Stream) -> io::Result<()> {
    send(local.open("", container, options).await, stream).await
}

/// Streams a log, or the reason that it could not be opened.
///
/// # Errors
/// Returns any I/O error on the stream.
pub async fn send(opened: Result<LogStream, String>, mut stream: Stream) -> io::Result<()> {
    let mut log = match opened {
        Ok(log) => log,
        Err(error) => return write(&mut stream, ERROR, error.as_bytes()).await,
    };
    write(&mut stream, CHUNK, &[]).await?;
    let mut probe = [0; 1];
    loop {
        let chunk = tokio::select! {
            chunk = log.next() => chunk,
            // The caller sends nothing more, so a completed read means that it has disconnected.
            _ = stream.read(&mut probe) => return Ok(()),
        };
        match chunk {
            Some(Ok(chunk)) => {
                for part in chunk.chunks(MAX_CHUNK_BYTES) {
                    write(&mut stream, CHUNK, part).await?;
                }
            }
            Some(Err(error)) => return write(&mut stream, ERROR, error.as_bytes()).await,
            None => return stream.shutdown().await,
        }
    }
}

async fn write(stream: &mut Stream, kind: u8, bytes: &[u8]) -> io::Result<()> {
    let bytes = &bytes[..bytes.len().min(MAX_CHUNK_BYTES)];
    FRAMING.write(stream, &[&[kind], bytes].concat()).await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skein_io::{Calls, Meters, Session, SessionChannel, Sessions};

    use super::*;

    /// A fake runtime whose log behavior is selected by the container name.
    struct Echo;

    impl Logs for Echo {
        fn open(&self, node: &str, container: &str, _: LogOptions) -> BoxFuture<'static, Result<LogStream, String>> {
            let (node, text) = (node.to_owned(), container.to_owned());
            Box::pin(async move {
                match text.as_str() {
                    "missing" => Err("No such container: missing".to_owned()),
                    "breaks" => Ok(stream::iter([Ok("begin".into()), Err("it broke".to_owned())]).boxed()),
                    "silent" => Ok(stream::pending().boxed()),
                    "long" => Ok(stream::iter([Ok(Bytes::from(vec![b'x'; 3 * MAX_CHUNK_BYTES + 1]))]).boxed()),
                    _ => Ok(stream::iter([Ok(format!("{text} of {node}").into())]).boxed()),
                }
            })
        }
    }

    impl Meters for Echo {}

    impl Sessions for Echo {
        fn start_session(&self, _: &str, _: Session) -> BoxFuture<'static, Result<SessionChannel, String>> {
            Box::pin(async { Err("logs only".to_owned()) })
        }
    }

    /// A fake mesh with one other node, n2.
    struct FakeMesh;

    impl Calls for FakeMesh {
        fn call(&self, node: &str, call: Call) -> BoxFuture<'static, io::Result<Stream>> {
            let known = node == "n2";
            Box::pin(async move {
                let Call::Log { container, options } = call else { return Err(io::ErrorKind::Unsupported.into()) };
                if !known {
                    return Err(io::ErrorKind::NotConnected.into());
                }
                let (client, server) = tokio::io::duplex(1024);
                tokio::spawn(async move { serve(&Echo, &container, options, Box::new(server)).await });
                Ok(Box::new(client) as Stream)
            })
        }
    }

    async fn open(node: &str, container: &str) -> Result<LogStream, String> {
        let logs = ClusterContainers { node: "n1".into(), local: Arc::new(Echo), calls: Arc::new(FakeMesh) };
        logs.open(node, container, LogOptions::default()).await
    }

    async fn all(node: &str, container: &str) -> (usize, String, Option<String>) {
        let chunks: Vec<_> = open(node, container).await.expect("opens").collect().await;
        let text: Vec<u8> = chunks.iter().flatten().flat_map(|b| b.to_vec()).collect();
        let error = chunks.iter().find_map(|p| p.clone().err());
        (text.len(), String::from_utf8_lossy(&text[..text.len().min(20)]).into_owned(), error)
    }

    #[tokio::test]
    async fn reads_local_and_remote_logs() {
        assert_eq!(all("n1", "app").await, (9, "app of n1".into(), None));
        assert_eq!(all("n2", "app").await, (7, "app of ".into(), None));
        assert_eq!(all("n2", "long").await.0, 3 * MAX_CHUNK_BYTES + 1);
    }

    #[tokio::test]
    async fn reports_errors() {
        assert_eq!(open("n2", "missing").await.err().as_deref(), Some("No such container: missing"));
        assert_eq!(all("n2", "breaks").await, (5, "begin".into(), Some("it broke".into())));
        assert!(open("n3", "app").await.err().unwrap().contains("n3"));
    }

    #[tokio::test]
    async fn silent_log_opens_immediately() {
        let opened = timeout(Duration::from_secs(5), open("n2", "silent")).await;
        assert!(opened.expect("in time").is_ok());
    }
}
