//! The log archive: the logs of the containers that this node has removed.
//!
//! The daemon's files are opened before a removal and copied after it, so a removal waits for no copy and nothing is
//! written while no container goes. A log stays until its [owner](LogOwner) is gone, or newer ones push it out.

mod source;
mod store;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use skein_base::ids::Uid;
use skein_base::time::Wall;
use skein_io::{EndedLog, EndedLogsRequest, LogOptions, LogStream, task};

use super::client::Client;
use super::error::Error;
use super::inventory::Container;
use super::log_copy::local_log;
use super::{Engine, lock, logs};
use source::DaemonLog;
use store::{Header, Store};

pub use store::Limits;

/// The archive's directory, in the runtime's.
pub const DIR: &str = "ended-logs";
/// Maximum number of logs that wait to be copied. Each holds up to two open files.
const MAX_PENDING: usize = 256;
/// Minimum interval between two checks of the owners.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3);
/// Time for which the logs of a deleted Job wait for the Job that replaces it.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(600);
/// Time for which a reader waits for a log that is being copied. It is below the timeout of a call from another node.
const PENDING_TIMEOUT: Duration = Duration::from_secs(8);
/// Number of bytes read at once.
const CHUNK_BYTES: u64 = 64 << 10;

/// The workload that a log belongs to. A container has it in a label, since its pod may be deleted before it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogOwner {
    /// The namespace's uid.
    pub namespace: Uid,
    /// The workload's uid.
    pub workload: Uid,
    /// Whether it is a Job, which can run again only as a new object.
    #[serde(rename = "job")]
    pub is_job: bool,
}

/// Whether a log still has an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The owner or its successor exists, or may exist.
    Present,
    /// The owner is deleted, but a successor may be about to be created.
    MayBeReplaced,
    /// The owner is deleted.
    Gone,
}

/// The cluster's state, as far as it concerns the archive.
pub trait LogOwners: Send + Sync {
    /// Returns the owner of a pod's logs, if the pod and its workload are known.
    fn of_pod(&self, pod: Uid) -> Option<LogOwner>;

    /// Returns the standing of the logs of an owner's container.
    fn standing(&self, owner: LogOwner, container: &str) -> Standing;

    /// Resolves at the first change of the state after this call.
    fn changed(&self) -> BoxFuture<'static, ()>;
}

/// The archive of one node.
pub struct Archive {
    store: Store,
    is_enabled: bool,
    owners: Arc<dyn LogOwners>,
    /// The logs that are not copied yet, each with a token that is cancelled once it is.
    pending: Mutex<BTreeMap<String, (Header, CancellationToken)>>,
    /// Held during a copy.
    writer: tokio::sync::Mutex<()>,
    saved: Notify,
}

impl Archive {
    pub fn new(engine: &Engine, limits: Limits, owners: Arc<dyn LogOwners>) -> Self {
        Self {
            store: Store::new(engine.config.dir.join(DIR), limits),
            is_enabled: limits.max_bytes > 0,
            owners,
            pending: Mutex::default(),
            writer: tokio::sync::Mutex::default(),
            saved: Notify::new(),
        }
    }

    /// Deletes the logs whose owners are gone, forever.
    pub async fn sweep(self: Arc<Self>) {
        let mut orphaned = BTreeMap::new();
        loop {
            let changed = self.owners.changed();
            let archive = Arc::clone(&self);
            let step = move || (archive.sweep_once(&mut orphaned), orphaned);
            let Ok((has_logs, returned)) = task::blocking(step).await else { return };
            orphaned = returned;
            tokio::select! {
                () = changed, if has_logs => {}
                () = self.saved.notified() => {}
                () = sleep(REPLACEMENT_TIMEOUT / 10), if !orphaned.is_empty() => {}
            }
            sleep(SWEEP_INTERVAL).await;
        }
    }

    /// Returns whether there were any logs. `orphaned` says since when each log has waited for a new owner.
    fn sweep_once(&self, orphaned: &mut BTreeMap<String, Instant>) -> bool {
        self.store.trim();
        let logs = self.store.list();
        let earlier = std::mem::take(orphaned);
        let mut standings = BTreeMap::new();
        for (id, Header { owner, container, .. }) in &logs {
            let since = earlier.get(id).copied().unwrap_or_else(Instant::now);
            match *standings.entry((owner, container)).or_insert_with(|| self.owners.standing(*owner, container)) {
                Standing::Present => {}
                Standing::MayBeReplaced if since.elapsed() < REPLACEMENT_TIMEOUT => {
                    orphaned.insert(id.clone(), since);
                }
                Standing::MayBeReplaced | Standing::Gone => self.store.remove(id),
            }
        }
        !logs.is_empty()
    }

    /// Describes a container's log, if it has an owner.
    fn header(&self, container: &Container) -> Option<Header> {
        let owner = self.owners.of_pod(container.pod.uid).or(container.owner).filter(|_| !container.is_sandbox())?;
        let (pod, started) = (container.pod.name.clone(), container.started);
        Some(Header { owner, pod, container: container.name.clone(), started })
    }

    async fn save(self: Arc<Self>, id: String, header: Header, log: DaemonLog) {
        let _writer = self.writer.lock().await;
        let archive = Arc::clone(&self);
        let copy = move || {
            let pod = header.pod.clone();
            if let Err(error) = archive.store.save(&id, header, &log) {
                tracing::warn!(pod, %error, "failed to keep the log of a removed container");
            }
            archive.finish(&id);
        };
        task::blocking(copy).await.ok();
        self.saved.notify_one();
    }

    fn finish(&self, id: &str) {
        if let Some((_, done)) = lock(&self.pending).remove(id) {
            done.cancel();
        }
    }
}

impl Engine {
    /// Returns the value of the label that names the owner of a new container's log.
    pub(super) fn log_owner_label(&self, pod: Uid) -> String {
        let owner = self.archive.get().and_then(|archive| archive.owners.of_pod(pod));
        owner.and_then(|owner| serde_json::to_string(&owner).ok()).unwrap_or_default()
    }

    /// Removes a container, and starts to copy its log into the archive.
    pub(super) async fn remove_keeping_log(&self, client: &Client, pod: Uid, id: &str) -> Result<(), Error> {
        let opened = self.open_for_archive(pod, id).await;
        let Some((archive, header, log)) = opened else { return client.remove(id).await };
        // The guard also starts the copy if this future is dropped, since the daemon goes on with the removal.
        let removed = CancellationToken::new();
        let _guard = removed.clone().drop_guard();
        let owned_id = id.to_owned();
        self.tasks.spawn(async move {
            removed.cancelled().await;
            archive.save(owned_id, header, log).await;
        });
        client.remove(id).await
    }

    /// Opens a container's log and marks it as pending, if it is to be kept.
    async fn open_for_archive(&self, pod: Uid, id: &str) -> Option<(Arc<Archive>, Header, DaemonLog)> {
        let archive = self.archive.get().filter(|archive| archive.is_enabled)?;
        let container = lock(&self.inventory).get(pod, id)?;
        let header = archive.header(&container)?;
        if archive.owners.standing(header.owner, &header.container) == Standing::Gone {
            return None;
        }
        let is_binary = container.log.is_none();
        let path = container.log.clone().unwrap_or_else(|| local_log(&self.docker_root(), id));
        let log = task::blocking(move || DaemonLog::open(&path, is_binary)).await.ok()??;
        let mut pending = lock(&archive.pending);
        if pending.contains_key(id) {
            return None;
        }
        if pending.len() >= MAX_PENDING {
            tracing::warn!(pod = header.pod, "too many logs wait to be kept; dropping one");
            return None;
        }
        pending.insert(id.to_owned(), (header.clone(), CancellationToken::new()));
        Some((Arc::clone(archive), header, log))
    }
}

/// Answers a request about the logs of ended containers: those in the archive, and those that the daemon still has.
pub async fn answer(engine: Arc<Engine>, request: EndedLogsRequest) -> Result<LogStream, String> {
    let archive = Arc::clone(engine.archive.get().ok_or("this node keeps no logs")?);
    // A log goes from the daemon through `pending` to the store, so a search in that order cannot miss it.
    let exited = lock(&engine.inventory).exited();
    let mut known = Vec::from_iter(exited.iter().filter_map(|it| Some((it.id.clone(), archive.header(it)?))));
    let (namespace, container, tail_lines, since) = match request {
        EndedLogsRequest::Read { namespace, container, tail_lines, since } => (namespace, container, tail_lines, since),
        EndedLogsRequest::List { namespace } => {
            known.extend(lock(&archive.pending).iter().map(|(id, (header, _))| (id.clone(), header.clone())));
            known.extend(task::blocking(move || archive.store.list()).await.map_err(|e| e.to_string())?);
            return list(known, namespace);
        }
    };
    let is_in_daemon = known.iter().any(|(id, header)| *id == container && header.owner.namespace == namespace);
    let is_pending = lock(&archive.pending).contains_key(&container);
    let options = LogOptions { tail_lines, since, timestamps: true, ..LogOptions::default() };
    let mut failure = None;
    if is_in_daemon && !is_pending {
        match logs::open(Arc::clone(&engine), container.clone(), options).await {
            Ok(log) => return Ok(log),
            Err(error) => failure = Some(error),
        }
    }
    let done = lock(&archive.pending).get(&container).map(|(_, done)| done.clone());
    if let Some(done) = done {
        timeout(PENDING_TIMEOUT, done.cancelled()).await.map_err(|_| "the log is still being saved: try again")?;
    }
    let opened = task::blocking(move || archive.store.open(namespace, &container, tail_lines, since)).await;
    let file = opened.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
    file.map(chunks).ok_or_else(|| failure.unwrap_or_else(|| "the node has not kept this log".into()))
}

fn list(known: Vec<(String, Header)>, namespace: Uid) -> Result<LogStream, String> {
    let mut logs = BTreeMap::new();
    // A container that never started has no log.
    let is_wanted = |header: &Header| header.owner.namespace == namespace && header.started > Wall(0);
    for (id, header) in known.into_iter().filter(|(_, header)| is_wanted(header)) {
        let Header { owner, pod, container, started } = header;
        let log = EndedLog { id: id.clone(), node: String::new(), workload: owner.workload, pod, container, started };
        logs.insert(id, log);
    }
    let json = serde_json::to_vec(&Vec::from_iter(logs.values())).map_err(|e| e.to_string())?;
    Ok(stream::iter([Ok(Bytes::from(json))]).boxed())
}

fn chunks(file: File) -> LogStream {
    let read = |file: File| -> io::Result<Option<(Bytes, File)>> {
        let mut chunk = Vec::new();
        (&file).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
        Ok((!chunk.is_empty()).then(|| (chunk.into(), file)))
    };
    let next = move |file| async move {
        task::blocking(move || read(file)).await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
    };
    stream::try_unfold(file, next).boxed()
}
