//! The agent's side: finds or starts its data path, and hands it what comes by the mesh.

use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpStream, UnixStream};
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use skein_base::ids::NodeId;
use skein_io::{Call, Calls, Stream};

use super::wire::{Hello, Setup, receive, send, send_file};
use super::{estate, ways};

/// The hidden subcommand that is the data path.
pub const COMMAND: &str = "traffic";

const PATIENCE: Duration = Duration::from_secs(5);

/// Leads to a node's data path. Cheap to clone.
#[derive(Clone)]
pub struct Door {
    setup: Arc<Setup>,
    /// For the streams that go through the agent, which take a file each.
    room: Arc<Semaphore>,
}

impl Door {
    /// Starts nothing yet.
    pub fn new(setup: Setup) -> Self {
        Self { room: Arc::new(Semaphore::new(setup.proxy.connections + setup.proxy.exits)), setup: Arc::new(setup) }
    }

    /// Returns a connection for orders and reports.
    ///
    /// # Errors
    /// One sentence on why there can be no data path.
    pub async fn attach(&self) -> io::Result<UnixStream> {
        if let Ok(Ok(stream)) = timeout(PATIENCE, self.greet()).await {
            return Ok(stream);
        }
        let mut command = Command::new("/proc/self/exe");
        // It holds nothing of the agent's: not its terminal, nor a pipe that somebody waits to see closed.
        command.arg0("skein-traffic").arg(COMMAND).process_group(0).current_dir("/").env_remove("SKEIN_TOKEN");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let failed = |error: io::Error| io::Error::other(format!("the data path's process does not start: {error}"));
        let mut child = command.spawn().map_err(failed)?;
        let (mut input, mut output) = child.stdin.take().zip(child.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
        tokio::spawn(async move { child.wait().await });
        tokio::io::AsyncWriteExt::write_all(&mut input, &serde_json::to_vec(&*self.setup)?).await.map_err(failed)?;
        drop(input);
        receive::<Result<(), String>>(&mut output).await.map_err(failed)?.map_err(io::Error::other)?;
        self.greet().await
    }

    async fn greet(&self) -> io::Result<UnixStream> {
        let mut stream = self.open(&Hello::Attach(self.setup.fingerprint()?)).await?;
        if receive(&mut stream).await? { Ok(stream) } else { Err(io::Error::other("another data path is at work")) }
    }

    async fn open(&self, hello: &Hello) -> io::Result<UnixStream> {
        let mut stream = UnixStream::connect(&self.setup.socket).await?;
        send(&mut stream, hello).await.map(|()| stream)
    }

    /// Hands over a connection that was dialled for a trunk.
    pub fn trunk(&self, socket: TcpStream) {
        let door = self.clone();
        self.spawn(async move { send_file(&door.open(&Hello::Trunk).await?, &socket).await });
    }

    /// Hands on a call for traffic.
    pub fn call(&self, from: NodeId, call: Call, mut stream: Stream) {
        let door = self.clone();
        self.spawn(async move {
            tokio::io::copy_bidirectional(&mut door.open(&Hello::Call(from, call)).await?, &mut stream).await.map(drop)
        });
    }

    /// Returns what makes the calls by `mesh` for which the data path has no trunk.
    ///
    /// # Errors
    /// Its socket cannot be made.
    pub fn lend(self, mesh: Arc<dyn Calls>) -> io::Result<impl Future<Output = ()>> {
        let listener = estate::listen(&self.setup.agent_socket())?;
        Ok(async move {
            loop {
                let mesh = Arc::clone(&mesh);
                match listener.accept().await {
                    Ok((near, _)) => self.spawn(async move { ways::carry(near, &*mesh).await }),
                    Err(_) => sleep(Duration::from_millis(100)).await,
                }
            }
        })
    }

    /// What finds no room is dropped, by which the caller knows.
    fn spawn(&self, work: impl Future<Output = io::Result<()>> + Send + 'static) {
        let Ok(room) = Arc::clone(&self.room).try_acquire_owned() else { return };
        tokio::spawn(async move {
            work.await.unwrap_or_else(|error| tracing::debug!(%error, "traffic through the agent ended early"));
            drop(room);
        });
    }
}
