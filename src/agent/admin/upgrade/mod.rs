//! A node's part in `agent upgrade`: it takes another build, tries it, and keeps it when it is told to.
//!
//! ```text
//! the command -> its own agent ~~mesh~~> a node:  Take -> the old build watches the new one (`trial`) -> Keep -> it is installed
//!                                                                 `-> it ends, or no Keep comes within a minute: the old one again
//! ```
//!
//! Who says `Keep` has reached the new build over the mesh, so a build that others cannot talk to is never kept. Every later build
//! has to understand what is said here, and by `trial`: fields may only be added.

pub mod signature;
pub mod trial;

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use skein_base::features;
use skein_handle::Handle;
use skein_io::safe_fs::unless_gone;

use crate::agent::host::machine;
use crate::agent::peer::wire;
use crate::config::{AcceptBuilds, Config};

use super::invite;

use signature::ReleaseKeys;

/// The hidden subcommand by which a build tells its feature level.
pub const LEVEL_COMMAND: &str = "feature-level";
/// The largest build that is taken.
const LARGEST: u64 = 1 << 30;
/// How long the other end, or a build that is asked for its level, may say nothing.
const PATIENCE: Duration = Duration::from_secs(30);

/// Longest time that one step may take, the transfer of a build over a slow link included.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A binary of the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// Its BLAKE3, hexadecimal.
    pub digest: String,
    /// Its bytes.
    pub size: u64,
    /// What it runs on: `x86_64`, `arm64` or `armv7`.
    pub machine: String,
}

impl Build {
    /// Reads a file.
    ///
    /// # Errors
    /// One sentence: it cannot be read, or is no program.
    pub fn of(path: &Path) -> anyhow::Result<Self> {
        let (mut file, mut head) = (std::fs::File::open(path).with_context(|| path.display().to_string())?, [0; 20]);
        let is_elf = file.read_exact(&mut head).is_ok() && head.starts_with(b"\x7fELF");
        ensure!(is_elf, "{} is no binary of the agent", path.display());
        let machine = match u16::from_le_bytes([head[18], head[19]]) {
            62 => "x86_64".into(),
            183 => "arm64".into(),
            40 => "armv7".into(),
            other => format!("machine {other}"),
        };
        let mut hasher = blake3::Hasher::new();
        hasher.update(&head).update_reader(file)?;
        Ok(Self { digest: hasher.finalize().to_string(), size: hasher.count(), machine })
    }
}

/// A build that a node is to try. Earlier agents read it as a [`Build`], and earlier commands send one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Offer {
    /// The build.
    #[serde(flatten)]
    pub build: Build,
    /// The content of its `.minisig` file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signature: Option<String>,
}

/// Loads the keys that this node requires a build to be signed with; `None` if it accepts any build.
///
/// # Errors
/// As [`ReleaseKeys::load`].
pub fn required_keys(config: &Config) -> anyhow::Result<Option<ReleaseKeys>> {
    let keys = (config.accept_builds == AcceptBuilds::Signed).then(|| ReleaseKeys::load(&config.release_keys));
    keys.transpose().context("accept-builds is signed")
}

/// What a node is asked. It answers with a [`Standing`], or why not.
#[derive(Debug, Serialize, Deserialize)]
pub enum Step {
    /// Nothing but that.
    Tell,
    /// To try a build, whose bytes follow the answer. A second one follows them.
    Take(Offer),
    /// To keep the one that it tries.
    Keep,
}

/// How a node is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Standing {
    /// What it runs.
    pub build: Build,
    /// What that calls itself.
    pub version: String,
    /// Whether that is only tried.
    pub on_trial: bool,
    /// Whether its Node is Ready.
    pub ready: bool,
    /// Why it has gone back to this build, if it has.
    pub failed: Option<String>,
}

/// Serves those who upgrade this node.
pub struct Upgrader {
    node: String,
    data: PathBuf,
    handle: Handle,
    /// Has the agent end, to try what is staged.
    trying: CancellationToken,
    own: OnceCell<Build>,
    taking: Mutex<()>,
    required_keys: Option<ReleaseKeys>,
}

impl Upgrader {
    /// Makes the one of a node with this data folder.
    pub fn new(node: String, data: PathBuf, handle: Handle, trying: CancellationToken) -> Self {
        Self { node, data, handle, trying, own: OnceCell::new(), taking: Mutex::new(()), required_keys: None }
    }

    /// Accepts only builds that are signed with one of `keys`, if there are any.
    #[must_use]
    pub fn requiring(self, keys: Option<ReleaseKeys>) -> Self {
        Self { required_keys: keys, ..self }
    }

    /// Does one step.
    ///
    /// # Errors
    /// The stream's.
    pub async fn serve(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let step = timeout(PATIENCE, wire::read(&mut stream)).await??;
        let done = match &step {
            Step::Tell | Step::Keep => Ok(None),
            Step::Take(offer) => self.take(offer, &mut stream).await.map(Some),
        };
        let answer = match &done {
            Ok(_) => self.standing().await,
            Err(why) => Err(format!("{why:#}")),
        };
        wire::write(&mut stream, &answer).await?;
        // The answer must have arrived before the mesh ends.
        timeout(PATIENCE, stream.read_u8()).await.ok();
        match (step, done) {
            (Step::Keep, _) => trial::keep(),
            (_, Ok(Some(_taking))) => self.trying.cancel(),
            _ => {}
        }
        Ok(())
    }

    async fn standing(&self) -> Result<Standing, String> {
        let read = || async { tokio::task::spawn_blocking(|| Build::of("/proc/self/exe".as_ref())).await? };
        Ok(Standing {
            build: self.own.get_or_try_init(read).await.map_err(|why: anyhow::Error| why.to_string())?.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            on_trial: trial::is_on(),
            ready: machine::is_ready(&self.handle.snapshot(), &self.node),
            failed: trial::failure().filter(|_| self.taking.try_lock().is_ok() && !self.trying.is_cancelled()),
        })
    }

    async fn take(
        &self,
        Offer { build, signature }: &Offer,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> anyhow::Result<tokio::sync::MutexGuard<'_, ()>> {
        let taking = self.taking.try_lock().ok().filter(|_| !trial::is_on() && !self.trying.is_cancelled());
        let taking = taking.context("another upgrade is under way")?;
        ensure!(build.size <= LARGEST, "a build has {LARGEST} bytes at most, and this {}", build.size);
        let unsigned = "it accepts only signed builds: upgrade to a version, or put FILE.minisig beside the file";
        ensure!(self.required_keys.is_none() || signature.is_some(), unsigned);
        let staged = trial::staged(&self.data)?;
        let taken = async {
            unless_gone(std::fs::remove_file(&staged))?;
            let file = tokio::fs::OpenOptions::new().write(true).create_new(true).mode(0o755).open(&staged).await;
            let file = file.with_context(|| format!("{} cannot be written", staged.display()))?;
            wire::write(stream, &self.standing().await).await?;
            receive(stream, file, build).await?;
            // Before the build is run to ask for its level.
            self.check_signature(&staged, signature.clone().unwrap_or_default()).await?;
            let (its, clusters) = (level_of(&staged).await?, invite::level(&self.data)?);
            ensure!(its >= clusters, features::too_old(its, clusters));
            Ok(taking)
        };
        taken.await.inspect_err(|_| drop(std::fs::remove_file(&staged)))
    }

    async fn check_signature(&self, staged: &Path, signature: String) -> anyhow::Result<()> {
        let Some(keys) = self.required_keys.clone() else { return Ok(()) };
        let own = self.standing().await.map_err(anyhow::Error::msg)?;
        let staged = staged.to_owned();
        let check =
            move || signature::refuse_downgrade(&keys.verify(&staged, &signature, &own.build.machine)?, &own.version);
        tokio::task::spawn_blocking(check).await?.context("the build is refused")
    }
}

/// Forwards one step between the command and another node, until either of them closes its end.
pub(crate) async fn forward(command: impl AsyncRead + AsyncWrite, node: impl AsyncRead + AsyncWrite) {
    let (mut from_command, mut to_command) = tokio::io::split(command);
    let (mut from_node, mut to_node) = tokio::io::split(node);
    tokio::select! {
        _ = tokio::io::copy(&mut from_command, &mut to_node) => {}
        _ = tokio::io::copy(&mut from_node, &mut to_command) => {}
        () = sleep(STEP_TIMEOUT) => {}
    }
    timeout(PATIENCE, to_node.shutdown()).await.ok();
}

/// Reads all bytes even if the disk takes no more: who sends them listens only afterwards.
async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
    mut file: tokio::fs::File,
    build: &Build,
) -> anyhow::Result<()> {
    let (mut bytes, mut piece) = (stream.take(build.size), vec![0; 64 << 10]);
    let (mut hasher, mut written) = (blake3::Hasher::new(), Ok(()));
    while let length @ 1.. = timeout(PATIENCE, bytes.read(&mut piece)).await?? {
        hasher.update(&piece[..length]);
        if written.is_ok() {
            written = file.write_all(&piece[..length]).await;
        }
    }
    written.and(file.flush().await).and(file.sync_all().await).context("the build cannot be written")?;
    ensure!(hasher.finalize().to_string() == build.digest, "the build has not arrived as it was sent");
    Ok(())
}

async fn level_of(program: &Path) -> anyhow::Result<u32> {
    let mut command = tokio::process::Command::new(program);
    command.arg(LEVEL_COMMAND).stdin(Stdio::null()).env_remove("NOTIFY_SOCKET").kill_on_drop(true);
    for _ in 0..20 {
        match timeout(PATIENCE, command.output()).await.context("the build does not answer")? {
            // A process that was started while the file was open has it open for a moment.
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => sleep(Duration::from_millis(100)).await,
            Err(error) => bail!("the build cannot be run here: {error}"),
            Ok(done) => {
                let said = String::from_utf8_lossy(&done.stderr).lines().next().unwrap_or_default().to_owned();
                let level = String::from_utf8_lossy(&done.stdout).trim().parse().ok().filter(|_| done.status.success());
                return level.with_context(|| {
                    format!("the build is no agent that can be upgraded to, or does not run here: {said:?}")
                });
            }
        }
    }
    bail!("the build's file stays busy")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_are_compatible_with_the_released_wire_format() {
        #[derive(Serialize, Deserialize)]
        enum Released {
            Take(Build),
        }
        let build = Build { digest: "00".into(), size: 7, machine: "arm64".into() };
        let new = serde_json::to_string(&Step::Take(Offer { build: build.clone(), signature: Some("s".into()) }));
        assert!(matches!(serde_json::from_str(&new.unwrap()), Ok(Released::Take(read)) if read == build));
        let old = serde_json::to_string(&Released::Take(build.clone())).unwrap();
        let read = serde_json::from_str(&old);
        assert!(matches!(read, Ok(Step::Take(Offer { build: read, signature: None })) if read == build));
    }
}
