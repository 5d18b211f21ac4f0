//! Exec, attach and port-forward sessions.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc;
use tokio_util::codec::FramedRead;

use skein_io::{Frame, MAX_CHUNK_BYTES, Session, SessionChannel, SessionEnd, Streams, session_pair};
use skein_kubelet::action::labels;

use super::client::{Client, label_of};
use super::container::is_running;
use super::error::{Error, reason};
use super::hijack::{Hijacked, OutputDecoder};
use super::{Engine, network};

/// Time to wait for a command's exit code after its output has ended.
const EXIT_CODE_TIMEOUT: Duration = Duration::from_secs(5);
const EXIT_CODE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Connect timeout for a port forward.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens a session with a container managed by this node.
pub fn start(engine: Arc<Engine>, session: Session) -> BoxFuture<'static, Result<SessionChannel, String>> {
    Box::pin(async move {
        match session {
            Session::Exec { container, command, streams } => exec(&engine, &container, command, streams).await,
            Session::Attach { container, streams } => attach(&engine, container, streams).await,
            Session::Forward { container, port } => forward(&engine, &container, port).await,
        }
        .map_err(|error| error.to_string())
    })
}

/// Checks that a container is running and managed by this node, and returns a client and its main PID.
async fn running(engine: &Engine, container: &str) -> Result<(Client, u32), Error> {
    let client = engine.client()?;
    let found = client.inspect(container).await?;
    if label_of(&found, labels::NODE) != Some(&engine.config.node) {
        return Err(Error::Refused { status: 404, message: format!("No such container: {container}") });
    }
    let pid = found.state.as_ref().and_then(|s| s.pid).and_then(|pid| u32::try_from(pid).ok());
    match pid {
        Some(pid) if is_running(&found) && pid != 0 => Ok((client, pid)),
        _ => Err(Error::Refused { status: 409, message: format!("container {container} is not running") }),
    }
}

impl Engine {
    /// Runs a session until it ends or the agent shuts down.
    fn spawn(&self, session: impl Future<Output = ()> + Send + 'static) {
        let shutdown = self.shutdown.clone();
        self.tasks.spawn(async move { shutdown.run_until_cancelled(session).await });
    }
}

async fn exec(
    engine: &Arc<Engine>,
    container: &str,
    command: Vec<String>,
    streams: Streams,
) -> Result<SessionChannel, Error> {
    let (client, _) = running(engine, container).await?;
    let thawed = engine.wait_for_thaw().await;
    let id = client.create_exec(container, command, streams).await?;
    let stream = client.start_exec(&id, streams.tty).await?;
    thawed.send(id.clone()).ok();
    let (client_end, server_end) = session_pair();
    engine.spawn(relay_process(stream, streams, server_end, Process::Command(client, id)));
    Ok(client_end)
}

/// The process behind a session.
enum Process {
    /// An exec instance, by ID.
    Command(Client, String),
    /// A container's main process. `once` is `stdinOnce`: its stdin may be closed.
    Main { client: Client, container: String, once: bool },
}

impl Process {
    async fn resize(&self, columns: u16, rows: u16) {
        let done = match self {
            Self::Command(client, id) => client.resize_exec(id, columns, rows).await,
            Self::Main { client, container, .. } => client.resize(container, columns, rows).await,
        };
        // A process that has just exited has no terminal.
        if let Err(error) = done {
            tracing::debug!(%error, "failed to resize a terminal");
        }
    }

    /// Returns the exit status once the output has ended. An attached client gets the main process's exit code from the
    /// pod status instead.
    async fn ended(&self) -> SessionEnd {
        let Self::Command(client, id) = self else { return SessionEnd::Exit(0) };
        let polled = tokio::time::timeout(EXIT_CODE_TIMEOUT, async {
            loop {
                match client.exit_code(id).await {
                    Ok(Some(code)) => return SessionEnd::Exit(code),
                    Ok(None) => tokio::time::sleep(EXIT_CODE_POLL_INTERVAL).await,
                    Err(error) => return SessionEnd::Failed(error.to_string()),
                }
            }
        });
        polled.await.unwrap_or_else(|_| SessionEnd::Failed("the output ended but the command is still running".into()))
    }
}

async fn attach(engine: &Arc<Engine>, container: String, mut streams: Streams) -> Result<SessionChannel, Error> {
    let (client, _) = running(engine, &container).await?;
    // The TTY and stdin settings were fixed when the container was created.
    let found = client.inspect(&container).await?;
    let config = found.config.clone().unwrap_or_default();
    streams.tty = config.tty.unwrap_or_default();
    streams.stdin &= config.open_stdin.unwrap_or_default();
    let once = config.stdin_once.unwrap_or_default();
    let stream = client.attach(&container, streams).await?;
    engine.release(&found).await?;
    let (client_end, server_end) = session_pair();
    engine.spawn(relay_process(stream, streams, server_end, Process::Main { client, container, once }));
    Ok(client_end)
}

/// Relays data between a process and the client until the process's output ends or the client disconnects.
async fn relay_process(stream: Hijacked, streams: Streams, channel: SessionChannel, process: Process) {
    let SessionChannel { tx, rx } = channel;
    let (reader, writer) = stream.into_split();
    let forward_output = async {
        let mut output =
            FramedRead::with_capacity(reader, OutputDecoder { tty: streams.tty, remaining: (0, 0) }, MAX_CHUNK_BYTES);
        while let Some(frame) = output.next().await {
            match frame {
                Ok(frame) => tx.send(frame).await.map_err(|_| ())?,
                Err(error) => return tx.send(Frame::Ended(SessionEnd::Failed(reason(&error)))).await.map_err(|_| ()),
            }
        }
        tx.send(Frame::Ended(process.ended().await)).await.map_err(|_| ())
    };
    tokio::select! {
        _ = forward_output => {}
        () = forward_input(streams.stdin.then_some(writer), rx, &process) => {}
    }
}

/// Forwards the client's input and resize requests until it disconnects.
async fn forward_input(mut input: Option<OwnedWriteHalf>, mut rx: mpsc::Receiver<Frame>, process: &Process) {
    while let Some(frame) = rx.recv().await {
        match frame {
            Frame::Input(bytes) => {
                // A process that has closed its stdin is not an error; its output continues.
                if let Some(open) = &mut input
                    && open.write_all(&bytes).await.is_err()
                {
                    input = None;
                }
            }
            // Without `stdinOnce`, stdin stays open for later clients, and the daemon would treat a half-close as the
            // end of the whole session.
            Frame::InputEnd if matches!(process, Process::Main { once: false, .. }) => {}
            Frame::InputEnd => {
                if let Some(mut open) = input.take() {
                    let _ = open.shutdown().await;
                }
            }
            Frame::Resize(columns, rows) => process.resize(columns, rows).await,
            Frame::Output(_) | Frame::Error(_) | Frame::Ended(_) => {}
        }
    }
}

async fn forward(engine: &Arc<Engine>, container: &str, port: u16) -> Result<SessionChannel, Error> {
    let (client, pid) = running(engine, container).await?;
    let at = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
    let namespace = network::namespace_to_dial(pid)?;
    // The PID still belongs to the container, so the opened namespace is the container's.
    if running(engine, container).await?.1 != pid {
        return Err(Error::Refused { status: 409, message: format!("container {container} is not running") });
    }
    drop(client);
    let dial = async {
        match network::dial_within(&namespace, at.into()).await {
            // A server on `localhost` may be listening on IPv6 only.
            Err(error) => network::dial_within(&namespace, (Ipv6Addr::LOCALHOST, port).into()).await.or(Err(error)),
            connected => connected,
        }
    };
    let dialled = tokio::time::timeout(DIAL_TIMEOUT, dial).await;
    let failed = |why: String| Error::Refused { status: 502, message: format!("dial tcp {at}: {why}") };
    let stream = dialled.map_err(|_| failed("i/o timeout".into()))?.map_err(|e| failed(reason(&e)))?;
    let (client_end, server_end) = session_pair();
    engine.spawn(async move {
        let status_tx = server_end.tx.clone();
        let done = relay(stream, server_end).await;
        let ended = done.map_or_else(|error| SessionEnd::Failed(reason(&error)), |()| SessionEnd::Exit(0));
        let _ = status_tx.send(Frame::Ended(ended)).await;
    });
    Ok(client_end)
}

/// Relays a TCP connection until the server closes it or the client disconnects.
async fn relay(stream: TcpStream, channel: SessionChannel) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let SessionChannel { tx, mut rx } = channel;
    let (mut reader, mut writer) = stream.into_split();
    let up = async {
        while let Some(frame) = rx.recv().await {
            // Ignore write errors: a server that stopped reading may still send a response.
            let _ = match frame {
                Frame::Input(bytes) => writer.write_all(&bytes).await,
                Frame::InputEnd => writer.shutdown().await,
                _ => Ok(()),
            };
        }
    };
    let down = async {
        loop {
            let mut chunk = BytesMut::with_capacity(MAX_CHUNK_BYTES);
            if reader.read_buf(&mut chunk).await? == 0 {
                return Ok(());
            }
            if tx.send(Frame::Output(Bytes::from(chunk))).await.is_err() {
                return Ok(());
            }
        }
    };
    tokio::select! {
        () = up => Ok(()),
        done = down => done,
    }
}
