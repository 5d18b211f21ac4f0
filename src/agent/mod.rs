//! The composition root: owns the node, executes its outputs, ticks, starts and drains tasks.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod admin;
pub mod bootstrap;
pub mod driver;
pub mod host;
mod parts;
pub mod peer;
pub mod pki;
pub mod traffic;

pub use skein_kubelet::node_status::{CLOCK_SKEWED, DATA_LOST};
pub use skein_node::partition::Partition;
pub use skein_node::{CARETAKER, LEADER};

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use anyhow::{anyhow, bail};
use sd_notify::NotifyState;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use skein_base::features;
use skein_handle::Handle;

use crate::config::Config;
use crate::disk::DataFolder;
use crate::disk::identity::IDENTITY;

use admin::{backup, farewell, upgrade};
use bootstrap::genesis::{self, Genesis};
pub use bootstrap::join::Ticket;
use bootstrap::{checks, join, settings, waiting};
use driver::{Parting, damage, stopping};
use host::{clock, machine, routes};
use parts::Site;

/// How long a leader that stops waits for another to take over.
const HAND_OVER: Duration = Duration::from_millis(300);
/// How long systemd waits for the node to be Ready: it gives up after 90 s, or 45 on some systems.
const UNREADY: Duration = Duration::from_secs(30);
/// How long tasks may take to end after a signal.
const DRAIN: Duration = Duration::from_secs(10);

/// Runs an agent until SIGTERM, SIGINT or SIGPWR. With a `token` the machine joins its cluster first, unless it is a member.
///
/// # Errors
/// One sentence on why it cannot start, is not admitted, or is a member no more.
pub async fn run(mut config: Config, ticket: Option<Ticket>) -> anyhow::Result<()> {
    let folder = enter(&config, ticket.as_ref()).await?;
    if let Some(why) = upgrade::trial::failure() {
        tracing::warn!("the new build is given up: {why}");
    }
    let listener = listen(config.listen, config.api_port).await?;
    genesis::adopt(&folder.files()?, &mut config)?;
    match checks::ranges(&config, &routes::all().await) {
        // A member cannot choose other ranges, and a VPN that is up at its start must not keep it down.
        Err(overlap) if folder.path().join(IDENTITY).exists() => tracing::warn!("{}", overlap.for_joiner()),
        checked => checked?,
    }
    let now = clock::now().wall;
    let genesis = genesis::load_traced(&mut folder.files()?, &config, now, &|me| damage::traces(&folder, me))?;
    understands(&genesis)?;
    checks::role(&config, genesis::role_of(&genesis.identity))?;
    routes::keep_in_main(&config, &genesis, true).await;
    let (shutdown, tasks) = (CancellationToken::new(), TaskTracker::new());
    let parting = Parting { grace: config.shutdown_grace, ..Parting::default() };
    let site = Site {
        config: &config,
        genesis: &genesis,
        folder: &folder,
        tasks: &tasks,
        parting: &parting,
        shutdown: &shutdown,
    };
    let handle = parts::start(&site, listener).await?;
    stopping::wait(&parting).await?;
    parting.asked.cancel();
    // Whom the others cannot do without for longer than this, they replace as one that has crashed.
    tokio::time::timeout(HAND_OVER, parting.done.cancelled()).await.ok();
    shutdown.cancel();
    tasks.close();
    if tokio::time::timeout(DRAIN, tasks.wait()).await.is_err() {
        tracing::warn!("some tasks did not end within {DRAIN:?}");
    }
    if let Some(sentence) = farewell::sentence(&handle.roll(), &genesis.node_id()) {
        skein_runtime::docker::remove_bridge(&settings::docker_config(&config, &genesis).bridge).await;
        farewell::wipe(folder.path(), &sentence)?;
        routes::keep_in_main(&config, &genesis, false).await;
        bail!(Removed(sentence));
    }
    if parting.trying.is_cancelled() {
        bail!("the new build cannot be tried: {}", upgrade::trial::begin(folder.path()));
    }
    Ok(())
}

/// This machine is a member no more; to start it again does not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Removed(String);

/// Waits for what a start needs and opens the data folder. With a `ticket` the machine joins, unless it is a member.
///
/// # Errors
/// As [`run`].
pub async fn enter(config: &Config, ticket: Option<&Ticket>) -> anyhow::Result<DataFolder> {
    checks::root()?;
    // Before a token is spent on a machine that then cannot start.
    upgrade::required_keys(config)?;
    let folder = open_folder(&config.data).await?;
    backup::whole(&folder)?;
    if let Some(sentence) = farewell::read(folder.path()) {
        // A crash may have come in between.
        farewell::wipe(folder.path(), &sentence)?;
        anyhow::ensure!(ticket.is_some(), Removed(sentence));
    }
    let is_here = || std::net::UdpSocket::bind((config.listen, 0)).is_ok();
    waiting::until(&format!("the address {} of --listen", config.listen), is_here).await;
    wait_for_clock(&folder, ticket.is_some()).await?;
    if let Some(ticket) = ticket {
        ports_are_free(config)?;
        join::join(config, &folder, ticket).await?;
        skein_io::safe_fs::unless_gone(std::fs::remove_file(folder.path().join(farewell::FILE)))?;
    }
    Ok(folder)
}

/// Opens the data folder, once the disk is there that it is on: without it this node would found another cluster.
async fn open_folder(path: &Path) -> anyhow::Result<DataFolder> {
    if !path.join(IDENTITY).exists()
        && let Some(disk) = checks::missing_disk(path)
    {
        let what =
            format!("the disk of the data folder {}: /etc/fstab mounts it at {}", path.display(), disk.display());
        waiting::until(&what, || checks::missing_disk(path).is_none()).await;
    }
    Ok(DataFolder::open(path)?)
}

/// Boards without a battery begin in 1970. A member goes on from when it last wrote something, until others tell it the time. A
/// founder waits until the clock is set, for certificates and tokens have dates.
async fn wait_for_clock(folder: &DataFolder, joins: bool) -> anyhow::Result<()> {
    if clock::is_set() {
        return Ok(());
    }
    let says = clock::now().wall;
    if genesis::cluster_in(&folder.files()?)?.is_some() {
        let last = clock::go_on_from(folder.path());
        tracing::warn!("the clock says {says}: going on from {last}, until a member or the network tells the time");
    } else if joins {
        clock::guess_to_join();
    } else {
        waiting::until(&format!("the clock: it says {says}"), clock::is_set).await;
    }
    Ok(())
}

async fn listen(address: Ipv4Addr, port: u16) -> anyhow::Result<TcpListener> {
    TcpListener::bind((address, port)).await.map_err(|error| cannot_listen(port, &error, "api-port"))
}

/// Looks before anything is asked of the cluster: a token must not be spent on a machine that then cannot start.
fn ports_are_free(config: &Config) -> anyhow::Result<()> {
    for (port, setting) in [(config.api_port, "api-port"), (config.mesh_port, "mesh-port")] {
        std::net::TcpListener::bind((config.listen, port)).map_err(|error| cannot_listen(port, &error, setting))?;
    }
    Ok(())
}

fn cannot_listen(port: u16, error: &std::io::Error, setting: &str) -> anyhow::Error {
    match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            anyhow!("port {port} is taken by another program: stop that, or choose another port with --{setting}")
        }
        _ => anyhow!("port {port} cannot be listened on: {error}"),
    }
}

/// An agent that is older than what its cluster uses already would not understand what it is told.
fn understands(genesis: &Genesis) -> anyhow::Result<()> {
    let level = genesis.level();
    if level > features::LEVEL {
        bail!("this agent cannot be part of its cluster: {}", features::too_old(features::LEVEL, level));
    }
    Ok(())
}

fn announce(config: &Config, genesis: &Genesis, address: Ipv4Addr) {
    let cluster = &genesis.identity.cluster[..16];
    let node = &config.node_name;
    let deed = if genesis.fresh { "founded a cluster" } else { "resuming" };
    tracing::info!(cluster, node, %address, pods = %genesis.identity.pod_range, services = %config.services, "{deed}");
    if !checks::memory_cgroup() {
        tracing::warn!(
            "the kernel's memory cgroup is off, so memory limits are not enforced: \
             boot with cgroup_enable=memory cgroup_memory=1"
        );
    }
}

/// Replaces a file that only its owner may read, at once.
fn replace_file(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    use std::io::Write as _;
    use std::os::unix::fs::OpenOptionsExt as _;
    let draft = path.with_extension("tmp");
    let mut options = std::fs::OpenOptions::new();
    options.create(true).truncate(true).write(true).mode(0o600).open(&draft)?.write_all(bytes)?;
    std::fs::rename(draft, path)
}

/// Tells systemd when the node is Ready, or after a while that it is not yet: the agent does all else without Docker, and
/// would be ended if it said nothing. A unit without Type=notify hears nothing.
fn tell_systemd(handle: &Handle, name: String, tasks: &TaskTracker, shutdown: &CancellationToken) {
    let (handle, shutdown) = (handle.clone(), shutdown.clone());
    let work = async move {
        let mut ready = std::pin::pin!(async { handle.until(|view| machine::is_ready(view, &name)).await.is_some() });
        let found = match tokio::time::timeout(UNREADY, &mut ready).await {
            Ok(found) => found,
            Err(_) => {
                let why = "the node is not Ready: `agent status` says why";
                let _ = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(why)]);
                ready.await
            }
        };
        if found {
            tracing::info!("ready");
            // Nobody listens: nothing to do about it.
            let _ = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status("ready")]);
        }
    };
    tasks.spawn(async move { shutdown.run_until_cancelled(work).await });
}
