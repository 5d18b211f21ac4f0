//! The volume manager: watches the cluster for volumes that concern this node and runs one worker for each.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use skein_base::ids::{ClusterId, Revision};
use skein_base::time::Wall;
use skein_io::Calls;
use skein_node_handle::Handle;
use skein_object::{Note, NoteType, kinds};
use skein_runtime::Writers;
use skein_state::storage::disk::StorageNode;
use skein_state::storage::{self, VolumeBinding, snapshots};
use skein_state::store::{Change, Entry, Rejected, Snapshot};

use super::locks::Locks;
use super::stats::VolumeStats;
use super::synchronous::{PendingLinks, Seeded, Supervisors, Vouched};
use super::trash::Sizes;
use super::volume_dir::{self, VolumeDir};
use super::worker::VolumeWorker;
use super::{Config, Mounter, run_detached, socket};

/// Interval between periodic checks, since directories vanish and disks fail without notice.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Poll interval while the node has no volumes, when only the disk size can change.
pub(super) const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of imports that run at once.
const MAX_IMPORTS: usize = 4;
/// Delay for batching changes, so that a busy cluster does not keep the manager busy.
const DEBOUNCE: Duration = Duration::from_millis(10);

/// State shared by all volume tasks of a node.
pub struct VolumeManager {
    pub(super) config: Config,
    pub(super) cluster: ClusterId,
    pub(super) handle: Handle,
    pub(super) calls: Arc<dyn Calls>,
    pub(super) writers: Arc<dyn Writers>,
    pub(super) clock: fn() -> Wall,
    pub(super) locks: Locks,
    /// Permits for imports, each of which takes a thread and some megabytes.
    pub(super) import_permits: Semaphore,
    /// A lock for each namespace with an import, so that one tenant cannot hold all permits.
    pub(super) importers: Locks,
    /// Semaphores that limit concurrent syncs, by destination node.
    pub(super) sync_permits: Mutex<BTreeMap<String, Arc<Semaphore>>>,
    /// Rate limiter state: the time by which the bytes sent so far fit the bandwidth limit.
    pub(super) throttled_until: Mutex<Instant>,
    /// Notified when claims, volumes or bindings change.
    pub(super) changes: watch::Sender<()>,
    /// The moment that the last sync of each replica reflects, by volume and node.
    pub(super) synced: Mutex<BTreeMap<(String, String), Wall>>,
    pub(super) stats: Mutex<BTreeMap<String, VolumeStats>>,
    pub(super) volume_sizes: Sizes,
    /// Host paths have a thread of their own, since one of them may hang.
    pub(super) folder_sizes: Sizes,
    /// Notified when a volume enters or leaves the trash.
    pub(super) trash_changed: Notify,
    /// Notified when a replaced host path comes or goes.
    pub(super) paths_replaced: Arc<Notify>,
    pub(super) supervisors: Supervisors,
    pub(super) pending_links: PendingLinks,
    pub(super) seeded: Seeded,
    pub(super) vouched: Vouched,
    /// The volumes to hand over because the machine is shutting down, each with its next primary.
    pub(super) handovers: watch::Receiver<BTreeMap<String, String>>,
    /// The volumes that cannot be used here, as last reported to the node.
    damaged: Mutex<BTreeSet<String>>,
}

impl VolumeManager {
    /// Creates a manager, which does nothing until [`Self::run`].
    pub fn new(
        config: Config,
        cluster: ClusterId,
        handle: Handle,
        calls: Arc<dyn Calls>,
        writers: Arc<dyn Writers>,
        clock: fn() -> Wall,
        handovers: watch::Receiver<BTreeMap<String, String>>,
    ) -> Self {
        Self {
            config,
            cluster,
            handle,
            calls,
            writers,
            clock,
            locks: Locks::default(),
            import_permits: Semaphore::new(MAX_IMPORTS),
            importers: Locks::default(),
            sync_permits: Mutex::default(),
            throttled_until: Mutex::new(Instant::now()),
            changes: watch::Sender::new(()),
            synced: Mutex::default(),
            stats: Mutex::default(),
            volume_sizes: Sizes::default(),
            folder_sizes: Sizes::default(),
            trash_changed: Notify::new(),
            paths_replaced: Arc::default(),
            supervisors: Supervisors::default(),
            pending_links: PendingLinks::default(),
            seeded: Seeded::default(),
            vouched: Vouched::default(),
            handovers,
            damaged: Mutex::default(),
        }
    }

    /// Manages volumes and CSI drivers until `shutdown`.
    pub async fn run(self: Arc<Self>, mounter: Arc<Mounter>, shutdown: CancellationToken) {
        let all = async {
            tokio::join!(
                self.watch(),
                self.supervise_workers(),
                mounter.drivers.watch_registry(&self),
                socket::serve(&self),
                self.sweep_trash(),
                self.report_kept_data()
            )
        };
        shutdown.run_until_cancelled(all).await;
    }

    async fn watch(&self) {
        let (mut changes, mut seen) = (self.handle.changes(), Revision::default());
        while changes.changed().await.is_ok() {
            let view = self.handle.snapshot();
            if has_storage_changes(&view, std::mem::replace(&mut seen, view.revision())) || view.has_unsaved() {
                self.changes.send_replace(());
            }
            drop(view);
            sleep(DEBOUNCE).await;
        }
    }

    async fn supervise_workers(self: &Arc<Self>) {
        let (mut changes, mut tasks, mut workers) = (self.changes.subscribe(), JoinSet::new(), BTreeMap::new());
        loop {
            let Config { node, dir, .. } = &self.config;
            let root = dir.clone();
            let scan = tokio::task::spawn_blocking(move || (volume_dir::volumes(&root), volume_dir::capacity(&root)));
            let Ok((mut names, capacity)) = scan.await else { return };
            names.extend(VolumeBinding::of_node(&self.handle.snapshot(), node).map(|binding| binding.volume));
            while tasks.try_join_next().is_some() {}
            workers.retain(|_, task: &mut tokio::task::AbortHandle| !task.is_finished());
            self.synced.lock().await.retain(|(volume, _), _| workers.contains_key(volume));
            self.stats.lock().await.retain(|volume, _| workers.contains_key(volume));
            for (volume_dir, name) in names.into_iter().filter_map(|name| Some((self.volume_dir(&name).ok()?, name))) {
                workers
                    .entry(name.clone())
                    .or_insert_with(|| tasks.spawn(VolumeWorker::new(Arc::clone(self), name, volume_dir).run()));
            }
            let updated = self.write(|view| StorageNode::of(view, node)?.update_capacity(capacity?)).await;
            let done = updated.and(self.erase_snapshots().await);
            let done = done.inspect_err(|error| tracing::debug!(%error, "failed to reconcile volumes; will retry"));
            let is_idle = matches!(done, Ok(0)) && workers.is_empty();
            timeout_at(Instant::now() + if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL }, changes.changed())
                .await
                .ok();
        }
    }

    /// Deletes the data and contents of deleted snapshots. Returns how many were due for deletion.
    async fn erase_snapshots(&self) -> io::Result<usize> {
        let deletable: Vec<_> = {
            let view = self.handle.snapshot();
            snapshots::deletable(&view.with_unsaved().unwrap_or(view), &self.config.node).into_iter().cloned().collect()
        };
        let mut erased = Vec::new();
        for content in &deletable {
            // A new volume may be being populated from this snapshot.
            let Ok(_lock) = tokio::time::timeout(DEBOUNCE, self.locks.lock(&content.key.name)).await else { continue };
            let volume_dir = self.volume_dir(&content.key.name)?;
            run_detached(move || volume_dir.erase()).await?;
            erased.push(content);
        }
        // Commit only after erasing all of them: the WAL may need the freed space.
        for content in erased {
            self.commit(storage::delete(content)).await?;
        }
        Ok(deletable.len())
    }

    /// Records in the status of the Node whether a volume cannot be used here.
    pub(super) async fn set_damaged(&self, volume: &str, is_damaged: bool) {
        let mut damaged = self.damaged.lock().await;
        let is_new = if is_damaged { damaged.insert(volume.to_owned()) } else { damaged.remove(volume) };
        if is_new {
            self.handle.report_damaged_volumes(damaged.clone()).await;
        }
    }

    /// Returns the node that gets a volume now because this machine is shutting down.
    pub(super) fn successor(&self, volume: &str) -> Option<String> {
        self.handovers.borrow().get(volume).cloned()
    }

    /// Waits until a volume has a [successor](Self::successor).
    pub(super) async fn handover_due(&self, volume: &str) {
        let is_closed = self.handovers.clone().wait_for(|all| all.contains_key(volume)).await.is_err();
        if is_closed {
            std::future::pending::<()>().await;
        }
    }

    pub(super) fn volume_dir(&self, name: &str) -> io::Result<VolumeDir> {
        VolumeDir::of(&self.config.dir, name)
    }

    /// Commits a change and returns whether it applied. Losing a race is not an error, because a notification follows.
    pub(super) async fn commit(&self, change: Change) -> io::Result<bool> {
        match self.handle.commit(change, false).await {
            Ok(_) => Ok(true),
            Err(Rejected::Stale { .. } | Rejected::NotFound { .. } | Rejected::AlreadyExists { .. }) => Ok(false),
            Err(rejected) => Err(io::Error::other(rejected.to_string())),
        }
    }

    /// Commits the change that `plan` returns, if any, and replans after a conflict.
    pub(super) async fn write(&self, plan: impl Fn(&Snapshot) -> Option<Change>) -> io::Result<()> {
        for _ in 0..20 {
            let Some(change) = plan(&self.handle.snapshot()) else { return Ok(()) };
            if self.commit(change).await? {
                return Ok(());
            }
            sleep(5 * DEBOUNCE).await;
        }
        Err(io::Error::other("failed to update the object: too many conflicts"))
    }

    pub(super) fn emit_event(&self, about: &Entry, kind: NoteType, reason: &'static str, message: String) {
        tracing::info!(about = %about.key, reason, detail = ?message, "volume");
        let (regarding, uid) = (about.key.clone(), about.uid);
        self.handle.note(Note {
            regarding,
            uid,
            field_path: String::new(),
            kind,
            reason,
            message,
            component: "volume-keeper",
            cause: None,
        });
    }
}

fn has_storage_changes(view: &Snapshot, since: Revision) -> bool {
    view.kinds().filter(|kind| view.last_change(kind) > since).any(|kind| {
        let Ok(mut events) = view.events_since(kind, since) else { return true };
        events.any(|event| storage::is_storage_event(event) || *kind == kinds::NODE && event.old.is_none())
    })
}
