//! The handles through which the rest of the agent reaches the [supervisor](super::supervisor) of each primary helper.

use std::collections::BTreeMap;
use std::io::{self, Error, Read as _};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use skein_volume_blockdev::control::{Command, Report};

use crate::manager::VolumeManager;
use crate::transfer::answer;

/// The start of the line with which a client of the volume socket lets a volume go on alone. Its name follows.
pub const ALONE_COMMAND: &str = "alone ";
/// Time without an answer after which the helper counts as stalled.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a helper as its supervisor last saw it.
#[derive(Clone, Default)]
pub struct Seen {
    pub report: Report,
    /// Whether a replica is on record, or none can be for now.
    pub is_settled: bool,
    pub is_stalled: bool,
}

/// A command, the descriptor that goes with it, and the receiver of its completion.
pub(super) type Request = (Command, Option<OwnedFd>, oneshot::Sender<()>);

/// The means to reach a supervisor. It has ended if `requests` is closed.
#[derive(Clone)]
pub struct Supervised {
    pub seen: watch::Receiver<Seen>,
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) task: tokio::task::AbortHandle,
}

impl Supervised {
    /// Returns whether an app's `fsync` would wait.
    pub fn is_waiting(&self) -> bool {
        let seen = self.seen.borrow();
        seen.is_stalled || !seen.report.status.can_flush()
    }

    /// Gives the helper a command, between two of the supervisor's own steps.
    pub async fn ask(&self, command: Command) -> io::Result<()> {
        self.ask_with(command, None).await
    }

    /// Like [`Self::ask`], and passes a descriptor.
    pub async fn ask_with(&self, command: Command, passed: Option<OwnedFd>) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        self.requests.send((command, passed, done)).await.ok();
        timeout(STALL_TIMEOUT, answer).await?.map_err(|_| Error::other("the volume's helper has exited"))
    }

    /// Gives the helper a command that may be lost.
    pub fn notify(&self, command: Command) {
        self.requests.try_send((command, None, oneshot::channel().0)).ok();
    }
}

/// The supervisors of a node, by volume.
#[derive(Default)]
pub struct Supervisors(Mutex<BTreeMap<String, Supervised>>);

impl Supervisors {
    pub fn get(&self, volume: &str) -> Option<Supervised> {
        self.lock().get(volume).filter(|it| !it.requests.is_closed()).cloned()
    }

    /// Waits until the helper that serves a volume now has exited, and for ever if there is none.
    pub async fn exited(&self, volume: &str) {
        match self.get(volume) {
            Some(supervised) => supervised.requests.closed().await,
            None => std::future::pending().await,
        }
    }

    pub(super) fn insert(&self, volume: &str, supervised: Supervised) {
        self.lock().insert(volume.to_owned(), supervised);
    }

    /// Ends a supervisor. It writes nothing more once this returns.
    pub async fn end(&self, volume: &str) {
        let Some(supervised) = self.lock().remove(volume) else { return };
        supervised.task.abort();
        supervised.requests.closed().await;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Supervised>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Lets a volume of the agent at `socket` complete its flushes without its replica, and without a quorum.
///
/// # Errors
/// Fails if that agent does not serve the volume.
pub fn go_alone(socket: &Path, volume: &str) -> io::Result<()> {
    let mut refusal = String::new();
    crate::socket::connect(socket, &format!("{ALONE_COMMAND}{volume}"))?.read_to_string(&mut refusal)?;
    if refusal == "\n" { Ok(()) } else { Err(Error::other(refusal)) }
}

impl VolumeManager {
    /// Serves [`ALONE_COMMAND`]. The answer is an empty line or a refusal.
    pub(crate) async fn serve_alone(&self, volume: &str, stream: tokio::net::UnixStream) -> io::Result<()> {
        let done = match self.supervisors.get(volume) {
            None => Err(Error::other(format!("node {} does not serve it as a synchronous volume", self.config.node))),
            Some(it) if it.seen.borrow().report.status.can_flush() => Err(Error::other("its writes are not waiting")),
            Some(it) => it.ask(Command::GoAlone).await,
        };
        answer(stream, done.map_or_else(|error| error.to_string(), |()| "\n".into()).as_bytes()).await
    }
}
