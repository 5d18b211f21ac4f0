//! The Docker runtime. Containers are managed through Docker's API; Skein sets up pod networking itself.
//!
//! One worker task per pod runs its steps in order ([`worker`]). A single task watches the daemon ([`watch`]): it lists
//! containers, reports unsolicited events and reconnects indefinitely. Only containers with this node's label are ever
//! touched. No state depends on the agent's memory: container names, labels, the name of each pod's veth and the records
//! of [`deferred`] sandboxes are enough to adopt running pods after a restart.
//!
//! Reports are ordered: a listing never contradicts an earlier report, and a container's exit never precedes its start.

pub mod local;

mod ahead;
mod allocation;
mod archive;
mod atomic_writer;
mod body;
mod cgroup;
mod cleanup;
mod client;
mod confine;
mod container;
mod counters;
mod daemon;
mod deferred;
mod equip;
mod error;
mod freezer;
mod gate;
mod gauges;
mod held;
mod hijack;
mod history;
mod host_paths;
mod identity;
mod images;
mod incomplete;
mod inventory;
mod kept;
mod kill;
mod legacy_secrets;
mod lines;
mod listing;
mod log_copy;
mod log_links;
mod logs;
mod measure;
mod mounts;
mod naming;
mod netlink;
mod network;
mod options;
mod parent_cgroup;
mod paths;
mod persistent;
mod platform;
mod podman;
mod probe;
mod probe_dial;
mod probe_grpc;
mod probe_http;
mod process_user;
mod pull;
mod pulled;
mod quirks;
mod reuse;
mod sample;
mod sandbox;
mod seed;
mod sessions;
mod stats;
mod store;
mod units;
mod usage;
mod volumes;
mod watch;
mod worker;

pub use archive::{DIR as ARCHIVE_DIR, Limits as ArchiveLimits, LogOwner, LogOwners, Standing};
pub use cleanup::{remove_all, remove_containers, remove_leftovers};
pub use host_paths::{overlaps, remember_node};
pub use images::normalize as normalize_image;
pub use log_links::remove_all as remove_log_links;
pub use mounts::unescape as unescape_mount;
pub use network::remove_bridge;
pub use pull::{RegistryFiles, Settings as RegistrySettings, Source};

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use bollard::models::ContainerCreateBody;
use futures_util::future::BoxFuture;
use ipnet::Ipv4Net;
use tokio::sync::{Notify, RwLock, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use skein_base::ids::Uid;
use skein_base::time::Wall;
use skein_image_transfer::Images;
use skein_io::stats::{Detail, NodeStats, RuntimeMetrics};
use skein_io::task::{self, Tasks};
use skein_io::{
    EndedLogsRequest, LogOptions, LogStream, Logs, Meters, PodFilter, Session, SessionChannel, Sessions, Usage,
};
use skein_kubelet::action::{Action, Observation, PodEvent, PodRef};
use skein_kubelet::gauges::HostAction;

use super::{Mounts, Runtime, Traffic, device_plugins};

use client::Client;
use error::Error;
use network::Network;
use volumes::PodDir;
use worker::PodState;

/// Maximum concurrent container starts. Starts are CPU-bound, so more would only slow each other down.
const MAX_CONCURRENT_STARTS: usize = 4;
/// Maximum concurrent pod removals. They are as expensive, and removing hundreds of pods must not starve starts.
const MAX_CONCURRENT_REMOVALS: usize = 2;

/// Time that running tasks get to finish at agent shutdown. Partial work is found again by its labels.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Configuration of the Docker runtime.
#[derive(Clone, Debug)]
pub struct Config {
    /// The daemon's socket.
    pub socket: PathBuf,
    /// Directory for volumes, hosts files and termination messages.
    pub dir: PathBuf,
    /// The cluster and node identity, used as the value of [`labels::NODE`](skein_kubelet::action::labels::NODE). Only
    /// containers with this label are managed.
    pub node: String,
    /// Name of the pod bridge, at most 15 characters. Created if missing.
    pub bridge: String,
    /// This node's pod CIDR. The first address is the bridge's.
    pub pod_range: Ipv4Net,
    /// Maximum number of processes and threads per container; `None` or 0 for no limit.
    pub pids_limit: Option<u32>,
}

/// The Docker runtime.
pub struct Docker {
    engine: Arc<Engine>,
}

impl Docker {
    /// Creates a runtime that reports to `observations`. It does nothing until [`run`](Self::run). Must be called
    /// within a tokio runtime.
    pub fn new(config: Config, observations: mpsc::Sender<Observation>, shutdown: CancellationToken) -> Self {
        let network = Network::new(config.bridge.clone(), config.pod_range);
        // Resolve symlinks, so that the path matches the kernel's mount table.
        let dir = std::fs::canonicalize(&config.dir).or_else(|_| std::path::absolute(&config.dir));
        let dir = dir.unwrap_or_else(|_| config.dir.clone());
        let waiting = format!("cannot reach Docker at {}: not tried yet", config.socket.display());
        let engine = Engine {
            config: Config { dir, ..config },
            network,
            reporter: Reporter { order: tokio::sync::Mutex::new(()), out: observations },
            shutdown,
            tasks: Tasks::default(),
            executor: tokio::runtime::Handle::current(),
            probe_executor: OnceLock::new(),
            client: Mutex::new(Err(waiting)),
            pods: Mutex::default(),
            starts: Semaphore::new(MAX_CONCURRENT_STARTS),
            removals: Semaphore::new(MAX_CONCURRENT_REMOVALS),
            needs_relist: AtomicBool::new(false),
            network_ready: AtomicBool::new(false),
            systemd: AtomicBool::new(false),
            apparmor: AtomicBool::new(false),
            selinux: AtomicBool::new(false),
            oom_score_floor: AtomicBool::new(false),
            meter: tokio::sync::Mutex::default(),
            inventory: Mutex::default(),
            inventory_changed: Notify::new(),
            history: Mutex::default(),
            host: Mutex::default(),
            slice_weighted: AtomicBool::new(false),
            pulls: pull::PullQueue::default(),
            pause_import: tokio::sync::Mutex::default(),
            registry_files: OnceLock::new(),
            images: OnceLock::new(),
            images_changed: Notify::new(),
            kept_images: Mutex::default(),
            mounter: OnceLock::new(),
            device_plugins: OnceLock::new(),
            traffic: OnceLock::new(),
            archive: OnceLock::new(),
            freeze_lock: Arc::default(),
            start_lock: RwLock::default(),
            freezes: AtomicU32::new(0),
        };
        Self { engine: Arc::new(engine) }
    }

    /// Sets the mounter for persistent volumes. Only the first call has an effect.
    pub fn set_mounter(&self, mounts: Arc<dyn Mounts>) {
        self.engine.mounter.get_or_init(|| mounts);
    }

    /// Lets device plugins register below `kubelet_dir`, an absolute path. Must be called before [`run`](Self::run).
    pub fn enable_device_plugins(&self, kubelet_dir: &Path) {
        let (data_dir, observations) = (&self.engine.config.dir, self.engine.reporter.out.clone());
        self.engine.device_plugins.get_or_init(|| device_plugins::Registry::new(kubelet_dir, data_dir, observations));
    }

    /// Makes pulls use the node's mirrors and logins, and logs the faults in those files. Only the first call has an
    /// effect.
    pub fn set_registry_files(&self, files: RegistryFiles) {
        for problem in pull::Settings::load(self.engine.registry_files.get_or_init(|| files)).problems {
            tracing::warn!("{problem}");
        }
    }

    /// Makes pulls ask other members first, and lets `images` serve this node's. Only the first call has an effect.
    pub fn share_images(&self, images: Arc<Images>) {
        images.set_store(Arc::new(store::DockerStore(Arc::downgrade(&self.engine))));
        self.engine.images.get_or_init(|| images);
    }

    /// Makes container starts and stops wait until `traffic` has settled.
    pub fn set_traffic(&self, traffic: Arc<dyn Traffic>) {
        self.engine.traffic.get_or_init(|| traffic);
    }

    /// Runs TCP and plain HTTP probes on `runtime`. On the thread that asks for them, they wake no other thread.
    pub fn set_probe_executor(&self, runtime: tokio::runtime::Handle) {
        self.engine.probe_executor.get_or_init(|| probe::Executor::new(runtime));
    }

    /// Reports the host's available resources every few seconds until the shutdown token is cancelled.
    pub async fn report_gauges(self: Arc<Self>) {
        self.engine.shutdown.run_until_cancelled(gauges::run(&self.engine)).await;
    }

    /// Maintains links to the containers' logs in `logs/pods` and `logs/containers`, until the shutdown token is
    /// cancelled. Logs that must be copied for that wait for a pod that mounts those directories, unless `is_read`.
    pub async fn link_logs(self: Arc<Self>, logs: PathBuf, is_read: bool) {
        self.engine.shutdown.run_until_cancelled(log_links::run(Arc::clone(&self.engine), logs, is_read)).await;
    }

    /// Keeps the logs of the containers that are removed from now on. The future deletes those whose owners are gone,
    /// and never ends.
    pub fn archive_logs(&self, limits: ArchiveLimits, owners: Arc<dyn LogOwners>) -> BoxFuture<'static, ()> {
        let archive = self.engine.archive.get_or_init(|| Arc::new(archive::Archive::new(&self.engine, limits, owners)));
        Box::pin(Arc::clone(archive).sweep())
    }

    /// Watches the daemon until the shutdown token is cancelled. Pods keep running afterwards.
    pub async fn run(self: Arc<Self>) {
        self.engine.thaw_leftovers().await;
        if let Some(plugins) = self.engine.device_plugins.get() {
            self.engine.shutdown.run_until_cancelled(plugins.start()).await;
        }
        watch::run(&self.engine).await;
        if let Some(plugins) = self.engine.device_plugins.get() {
            plugins.stop().await;
        }
        self.engine.tasks.close();
        if tokio::time::timeout(DRAIN_TIMEOUT, self.engine.tasks.wait()).await.is_err() {
            tracing::warn!("pod workers were still busy when the agent stopped");
        }
    }
}

impl Runtime for Docker {
    fn act(&self, action: Action) {
        worker::act(&self.engine, action);
    }

    fn act_on_host(&self, action: HostAction) {
        match action {
            // Not in a task, which a later set could overtake.
            HostAction::KeepImages(ids) => self.engine.keep_images(ids),
            action => worker::spawn(&self.engine, gauges::execute(self.engine.clone(), action)),
        }
    }
}

impl Logs for Docker {
    fn open(&self, _node: &str, container: &str, options: LogOptions) -> BoxFuture<'static, Result<LogStream, String>> {
        logs::open(self.engine.clone(), container.to_owned(), options)
    }

    fn ended(&self, _node: &str, request: EndedLogsRequest) -> BoxFuture<'static, Result<LogStream, String>> {
        Box::pin(archive::answer(self.engine.clone(), request))
    }
}

impl Sessions for Docker {
    fn start_session(&self, _node: &str, session: Session) -> BoxFuture<'static, Result<SessionChannel, String>> {
        sessions::start(self.engine.clone(), session)
    }
}

impl Meters for Docker {
    fn usage(&self, _node: &str) -> BoxFuture<'static, Result<Usage, String>> {
        Box::pin(usage::usage(self.engine.clone()))
    }

    fn recent_usage(&self, _node: &str, pods: Option<PodFilter>) -> BoxFuture<'static, Result<Usage, String>> {
        Box::pin(usage::recent(self.engine.clone(), pods))
    }

    fn stats(&self, detail: Detail) -> BoxFuture<'static, Result<NodeStats, String>> {
        Box::pin(stats::read(self.engine.clone(), detail))
    }

    fn runtime_metrics(&self) -> RuntimeMetrics {
        let sandboxes = lock(&self.engine.pods).values().filter(|pod| pod.sandbox.is_some()).count();
        lock(&self.engine.inventory).metrics(sandboxes)
    }
}

/// State shared by all tasks of the runtime.
struct Engine {
    config: Config,
    network: Network,
    reporter: Reporter,
    shutdown: CancellationToken,
    tasks: Tasks,
    executor: tokio::runtime::Handle,
    probe_executor: OnceLock<probe::Executor>,
    /// The daemon connection, or the reason that there is none.
    client: Mutex<Result<Client, String>>,
    pods: Mutex<BTreeMap<Uid, PodState>>,
    starts: Semaphore,
    removals: Semaphore,
    /// Set when the daemon's state is uncertain, e.g. after an unanswered call. Triggers a new listing.
    needs_relist: AtomicBool,
    /// Whether the bridge and firewall rules were verified since the last connect.
    network_ready: AtomicBool,
    /// Whether the daemon uses the systemd cgroup driver.
    systemd: AtomicBool,
    /// Whether the daemon has AppArmor enabled.
    apparmor: AtomicBool,
    /// Whether the daemon has SELinux enabled.
    selinux: AtomicBool,
    /// Whether the daemon cannot lower OOM scores, because it lacks `CAP_SYS_RESOURCE`.
    oom_score_floor: AtomicBool,
    host: Mutex<daemon::Host>,
    /// Whether systemd was given the CPU weight of pods since the last connect.
    slice_weighted: AtomicBool,
    pulls: pull::PullQueue,
    /// Held while the pause image is imported.
    pause_import: tokio::sync::Mutex<()>,
    registry_files: OnceLock<RegistryFiles>,
    images: OnceLock<Arc<Images>>,
    /// Triggers a new image listing.
    images_changed: Notify,
    /// The IDs of the images to [keep](kept); `None` while the kubelet may yet name some after a start.
    kept_images: Mutex<Option<BTreeSet<String>>>,
    mounter: OnceLock<Arc<dyn Mounts>>,
    device_plugins: OnceLock<Arc<device_plugins::Registry>>,
    traffic: OnceLock<Arc<dyn Traffic>>,
    archive: OnceLock<Arc<archive::Archive>>,
    /// Write-locked while containers are frozen; read-locked by operations that must not overlap a freeze.
    freeze_lock: Arc<RwLock<()>>,
    /// Held for reading while a container with persistent volumes starts.
    start_lock: RwLock<()>,
    /// Number of freezes so far.
    freezes: AtomicU32,
    /// The last usage measurement.
    meter: tokio::sync::Mutex<usage::Meter>,
    history: Mutex<history::History>,
    inventory: Mutex<inventory::Inventory>,
    /// Triggers an update of the log links.
    inventory_changed: Notify,
}

impl Engine {
    fn client(&self) -> Result<Client, Error> {
        lock(&self.client).clone().map_err(Error::Disconnected)
    }

    /// Returns the daemon's data root.
    fn docker_root(&self) -> PathBuf {
        lock(&self.host).root.clone()
    }

    fn dir(&self, uid: Uid) -> PodDir {
        PodDir::new(&self.config.dir, uid)
    }

    /// Places a container below the cgroup of all pods. An at-most-once pod has its own there, where it can be found
    /// without Docker.
    fn with_cgroup_parent(&self, pod: &PodRef, at_most_once: bool, body: ContainerCreateBody) -> ContainerCreateBody {
        body::with_cgroup_parent(body, at_most_once.then_some(pod), self.systemd.load(Ordering::Relaxed))
    }

    /// Runs a closure on a pod's state, creating the state if needed.
    fn with_pod<T>(&self, uid: Uid, f: impl FnOnce(&mut PodState) -> T) -> T {
        f(lock(&self.pods).entry(uid).or_default())
    }

    /// Requests a new listing if `error` leaves the call's outcome unknown.
    fn relist_if_unknown(&self, error: &Error) {
        if error.is_outcome_unknown() {
            self.needs_relist.store(true, Ordering::Relaxed);
        }
    }

    async fn ensure_network(&self) -> Result<(), Error> {
        if !self.network_ready.load(Ordering::Relaxed) {
            self.network.ensure().await?;
            self.network_ready.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn report(&self, pod: &PodRef, event: PodEvent) {
        let _order = self.reporter.order.lock().await;
        self.reporter.send(Observation::Pod { pod: pod.clone(), event }).await;
    }
}

/// Sends observations in a consistent order.
struct Reporter {
    /// Held during a listing, so that newer events cannot overtake it.
    order: tokio::sync::Mutex<()>,
    out: mpsc::Sender<Observation>,
}

impl Reporter {
    async fn send(&self, observation: Observation) {
        // The receiver is gone when the agent stops.
        let _ = self.out.send(observation).await;
    }
}

/// Locks a mutex and ignores poisoning. Only for data that a panic cannot leave inconsistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs file I/O on the blocking thread pool.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    match task::blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(Error::Files(format!("a file I/O task failed: {error}"))),
    }
}

fn now() -> Wall {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Wall::default() + since
}

/// Parses Docker's RFC 3339 timestamps. Its zero time (year 1) and invalid input become zero.
fn wall(text: Option<&str>) -> Wall {
    let time = text.and_then(|t| t.parse::<jiff::Timestamp>().ok());
    Wall(time.map_or(0, |t| t.as_microsecond().max(0)))
}
