//! Serves calls from other agents over the mesh: traffic, logs, sessions, volumes, certificates and joins.

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use skein_api::{Api, Relay};
use skein_base::ids::NodeId;
use skein_datapath::process::DataPathClient;
use skein_host::address_book::AddressBook;
use skein_image_tasks::peers;
use skein_image_transfer::Images;
use skein_io::shares::Shares;
use skein_io::task::Tasks;
use skein_io::{Call, Containers, EndedLogsRequest, Session, Stream, VolumeOp};
use skein_node_handle::Handle;
use skein_pki::cluster_ca::CaProvider;
use skein_pki::node_certs;
use skein_state::storage::VolumeBinding;
use skein_state::store::Entry;
use skein_volume_manager::VolumeManager;

use crate::admin::saved_files;
use crate::admin::upgrade::Upgrader;
use crate::bootstrap::join_handshake::JoinServer;
use crate::doctor::survey;
use crate::peer::api_relay::{MAX_RELAYED, RelayServer};
use crate::peer::{logs, sessions, stats, usage};
use crate::ports::ui::Ui;

/// Maximum number of container logs streamed to other nodes at once.
const MAX_LOG_STREAMS: usize = 256;
/// Maximum number of open sessions from other nodes.
const MAX_SESSIONS: usize = 256;
/// Maximum number of concurrent volume syncs from other nodes. Each uses a thread.
const MAX_VOLUME_SYNCS: usize = 16;
/// Maximum number of concurrent calls about images. Each holds about 1 MB while it sends a layer.
const MAX_IMAGE_CALLS: usize = 64;
/// Maximum number of concurrent probes for `agent doctor`. Each takes one of a peer's handshake slots.
const MAX_PROBE_CALLS: usize = 4;
/// Maximum number of concurrent calls of other kinds. Joins, scrapes and saved files each have a limit of the same size.
const MAX_OTHER_CALLS: usize = 16;
/// Timeout for usage, signing and join calls. An unknown peer's connection lives no longer than this either.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Dispatches incoming mesh calls to local services. Cheap to clone.
#[derive(Clone)]
pub struct CallServer(Arc<Inner>);

/// The local services that other nodes may call.
pub struct LocalServices {
    /// Forwards traffic to local pods.
    pub data_path: Option<DataPathClient>,
    /// The container runtime.
    pub containers: Arc<dyn Containers>,
    /// The volume manager; `None` on a witness.
    pub volume_manager: Option<Arc<VolumeManager>>,
    /// The handle to the node's event loop.
    pub handle: Handle,
    /// The API server for relayed requests; `None` on a worker.
    pub api: Option<RelayServer>,
    /// The web UI; `None` on a worker.
    pub ui: Option<Arc<Ui>>,
    /// Builds this node's metrics and statistics.
    pub pages: Option<Arc<Api>>,
    /// Serves this node's images.
    pub images: Option<Arc<Images>>,
    /// Receives new builds.
    pub upgrader: Arc<Upgrader>,
    /// The data directory.
    pub dir: PathBuf,
}

struct Inner {
    data_path: Option<DataPathClient>,
    containers: Arc<dyn Containers>,
    volume_manager: Option<Arc<VolumeManager>>,
    sync_permits: Arc<Semaphore>,
    browse_permits: Arc<Semaphore>,
    ca_provider: CaProvider,
    handle: Handle,
    api: Option<RelayServer>,
    ui: Option<Arc<Ui>>,
    pages: Option<Arc<Api>>,
    scrape_permits: Arc<Semaphore>,
    images: Option<Arc<Images>>,
    image_permits: Arc<Semaphore>,
    upgrader: Arc<Upgrader>,
    dir: PathBuf,
    saved_file_permits: Arc<Semaphore>,
    relay_permits: Arc<Semaphore>,
    join_permits: Arc<Semaphore>,
    probe_permits: Arc<Semaphore>,
    join_server: JoinServer,
    address_book: watch::Receiver<AddressBook>,
    log_permits: Shares,
    session_permits: Shares,
    other_permits: Arc<Semaphore>,
    tasks: Tasks,
    shutdown: CancellationToken,
}

impl CallServer {
    /// Creates a server that runs calls on `tasks` until `shutdown`. It signs certificates only if this node holds the
    /// CA key.
    pub fn new(
        LocalServices { data_path, containers, volume_manager, handle, api, ui, pages, images, upgrader, dir }: LocalServices,
        ca_provider: CaProvider,
        join_server: JoinServer,
        address_book: watch::Receiver<AddressBook>,
        tasks: Tasks,
        shutdown: CancellationToken,
    ) -> Self {
        let permits = |count| Arc::new(Semaphore::new(count));
        let (log_permits, session_permits, other_permits) =
            (Shares::new(MAX_LOG_STREAMS), Shares::new(MAX_SESSIONS), permits(MAX_OTHER_CALLS));
        Self(Arc::new(Inner {
            data_path,
            containers,
            volume_manager,
            sync_permits: permits(MAX_VOLUME_SYNCS),
            browse_permits: permits(MAX_SESSIONS),
            ca_provider,
            handle,
            api,
            ui,
            pages,
            scrape_permits: permits(MAX_OTHER_CALLS),
            images,
            image_permits: permits(MAX_IMAGE_CALLS),
            upgrader,
            dir,
            saved_file_permits: permits(MAX_OTHER_CALLS),
            relay_permits: permits(MAX_RELAYED),
            join_permits: permits(MAX_OTHER_CALLS),
            probe_permits: permits(MAX_PROBE_CALLS),
            join_server,
            address_book,
            log_permits,
            session_permits,
            other_permits,
            tasks,
            shutdown,
        }))
    }

    /// Hands an incoming tunnel connection to the data path, or a synchronous volume's link to its manager.
    pub fn accept_tunnel(&self, socket: tokio::net::TcpStream) {
        if !skein_volume_manager::synchronous::is_link(&socket) {
            if let Some(data_path) = &self.0.data_path {
                data_path.hand_over_tunnel_socket(socket);
            }
        } else if let Some(volume_manager) = &self.0.volume_manager {
            volume_manager.accept_link(socket);
        }
    }

    /// Serves a call in its own task. A call that cannot be served is dropped, which the caller sees as a closed
    /// stream.
    pub fn serve(&self, from: NodeId, address: Option<IpAddr>, call: Call, stream: Stream) {
        let inner = Arc::clone(&self.0);
        if !self.allows(&from, &call) {
            return;
        }
        match call {
            Call::Tcp(_) | Call::Udp(_) | Call::For { .. } | Call::Packets | Call::Fence => {
                if let Some(data_path) = &inner.data_path {
                    data_path.call(from, call, stream);
                }
            }
            Call::Log { container, options } => {
                self.spawn_with(self.0.log_permits.try_acquire(&self.namespace_of(&container)), async move {
                    logs::serve(&*inner.containers, &container, options, stream).await
                });
            }
            Call::EndedLogs(request) => {
                let (EndedLogsRequest::List { namespace } | EndedLogsRequest::Read { namespace, .. }) = &request;
                let name = self.0.handle.snapshot().by_uid(*namespace).map(|found| found.key.name.clone());
                self.spawn_with(self.0.log_permits.try_acquire(&name.unwrap_or_default()), async move {
                    logs::send(inner.containers.ended("", request).await, stream).await
                });
            }
            Call::Session(session) => {
                let (Session::Exec { container, .. }
                | Session::Attach { container, .. }
                | Session::Forward { container, .. }) = &session;
                self.spawn_with(self.0.session_permits.try_acquire(&self.namespace_of(container)), async move {
                    sessions::serve(&*inner.containers, session, stream).await
                });
            }
            Call::Volume { volume, primary, generation, op } => {
                // Long downloads must not take the places of syncs.
                let permits = if op == VolumeOp::Browse { &self.0.browse_permits } else { &self.0.sync_permits };
                self.spawn(permits, async move {
                    let volume_manager = inner.volume_manager.as_ref().ok_or(io::ErrorKind::Unsupported)?;
                    volume_manager.serve(&volume, (&primary, generation), op, stream).await
                });
            }
            Call::Usage => self.spawn(&self.0.other_permits, async move {
                timeout(CALL_TIMEOUT, usage::serve(&*inner.containers, stream)).await?
            }),
            Call::RecentUsage { pods } => self.spawn(&self.0.scrape_permits, async move {
                timeout(CALL_TIMEOUT, usage::serve_recent(&*inner.containers, pods, stream)).await?
            }),
            Call::Scrape(page) => self.spawn(&self.0.scrape_permits, async move {
                let api = inner.pages.as_ref().ok_or(io::ErrorKind::Unsupported)?;
                timeout(CALL_TIMEOUT, stats::serve(api, page, stream)).await?
            }),
            Call::Sign => self.spawn(&self.0.other_permits, async move {
                timeout(CALL_TIMEOUT, node_certs::serve(inner.ca_provider.signer().as_deref(), &from, stream)).await?
            }),
            Call::Api => self.spawn(&self.0.relay_permits, async move {
                let relay = worker_relay(&inner.handle, from, address)?;
                inner.api.as_ref().ok_or(io::ErrorKind::Unsupported)?.serve(relay, stream).await
            }),
            Call::Probe => self.spawn(&self.0.probe_permits, async move {
                let address_book = inner.address_book.borrow().clone();
                timeout(CALL_TIMEOUT, survey::serve(&inner.handle, address_book, from, stream)).await?
            }),
            Call::Ui => self.spawn(&self.0.relay_permits, async move {
                let relay = worker_relay(&inner.handle, from, address)?;
                let port = inner.ui.as_ref().and_then(|ui| ui.open_port());
                let (api, port) = inner.api.as_ref().zip(port).ok_or(io::ErrorKind::Unsupported)?;
                api.serve_port(port, relay, stream).await
            }),
            Call::UiLogin(code) => self.spawn(&self.0.other_permits, async move {
                let ui = inner.ui.as_ref().ok_or(io::ErrorKind::Unsupported)?;
                timeout(CALL_TIMEOUT, ui.web.auth().serve_code(&code, stream)).await?
            }),
            Call::SavedFiles => {
                self.spawn(&self.0.saved_file_permits, async move { saved_files::serve(&inner.dir, stream).await });
            }
            Call::Upgrade => self.spawn(&self.0.other_permits, async move { inner.upgrader.serve(stream).await }),
            Call::Image => self.spawn(&self.0.image_permits, async move {
                let from = peers::member(&inner.handle.trust_state(), &from).ok_or(io::ErrorKind::NotFound)?;
                inner.images.as_ref().ok_or(io::ErrorKind::Unsupported)?.serve(&from, stream).await
            }),
            Call::Join => self.spawn(&self.0.join_permits, async move {
                let addresses = inner.address_book.borrow().all();
                timeout(CALL_TIMEOUT, inner.join_server.serve((from, address), addresses, stream)).await?
            }),
        }
    }

    /// Returns whether `from` may make `call`. A worker's forbidden call is reported on its Node.
    fn allows(&self, from: &NodeId, call: &Call) -> bool {
        let trust_state = self.0.handle.trust_state();
        if trust_state.members.is_trusted(from) || *call == Call::Join {
            return true;
        }
        let Some(worker) = trust_state.members.get(from) else { return false };
        let Some(what) = forbidden(&self.0.handle.snapshot(), &worker.name, call) else { return true };
        self.0.handle.report_forbidden_call(*from, what);
        false
    }

    /// Returns the namespace of a container on this node, which is empty if no pod's status names it.
    fn namespace_of(&self, container: &str) -> String {
        let (view, node) = (self.0.handle.snapshot(), self.0.images.as_ref().map_or("", |images| images.node()));
        let pod = view.on_node(node).find(|pod| has_container(pod, container));
        pod.map(|pod| pod.key.namespace.clone()).unwrap_or_default()
    }

    fn spawn(&self, permits: &Arc<Semaphore>, work: impl Future<Output = io::Result<()>> + Send + 'static) {
        self.spawn_with(Arc::clone(permits).try_acquire_owned().ok(), work);
    }

    fn spawn_with(
        &self,
        permit: Option<impl Send + 'static>,
        work: impl Future<Output = io::Result<()>> + Send + 'static,
    ) {
        let Some(permit) = permit else {
            return tracing::warn!("too many concurrent calls from other nodes; dropping one");
        };
        let shutdown = self.0.shutdown.clone();
        self.0.tasks.spawn(async move {
            if let Some(Err(error)) = shutdown.run_until_cancelled(work).await {
                tracing::debug!(%error, "a call from another node ended early");
            }
            drop(permit);
        });
    }
}

/// Returns whether `id` is the current or the previous instance of one of a pod's containers.
fn has_container(pod: &Entry, id: &str) -> bool {
    // The search spares parsing the node's other pods.
    let is_named = str::from_utf8(&pod.json.get()).is_ok_and(|json| json.contains(id));
    let Some(status) = is_named.then(|| pod.typed::<Pod>()?.status).flatten() else { return false };
    let lists = [status.container_statuses, status.init_container_statuses, status.ephemeral_container_statuses];
    let all = lists.into_iter().flatten().flatten();
    let ids = all.flat_map(|it| [it.container_id, it.last_state.and_then(|last| last.terminated?.container_id)]);
    ids.flatten().any(|own| own.rsplit('/').next() == Some(id))
}

/// Returns a description of `call` if `worker` is not allowed to make it.
fn forbidden(view: &skein_state::store::Snapshot, worker: &str, call: &Call) -> Option<&'static str> {
    match call {
        Call::Tcp(_) | Call::Udp(_) | Call::For { .. } | Call::Packets | Call::Fence | Call::Api | Call::Join => None,
        // A worker is told only about the path to itself.
        Call::Probe => None,
        // Each request is authorized by the image that it names.
        Call::Image => None,
        Call::Volume { op: VolumeOp::Send | VolumeOp::Capture, .. } => Some("read volumes of other nodes"),
        Call::Volume { op: VolumeOp::Directory | VolumeOp::Files | VolumeOp::Browse, .. } => {
            Some("read or write directories of other nodes")
        }
        Call::Volume { op: VolumeOp::Trash, .. } => Some("manage the deleted volumes of other nodes"),
        Call::Volume { volume, primary, .. }
            if primary == worker
                && VolumeBinding::of(view, volume).is_some_and(|binding| binding.primary == worker) =>
        {
            None
        }
        Call::Volume { .. } => Some("write or delete copies of volumes that are not its own"),
        Call::Log { .. } | Call::EndedLogs(_) => Some("read logs on other nodes"),
        Call::Session(_) => Some("enter containers on other nodes"),
        Call::Usage | Call::RecentUsage { .. } | Call::Scrape(_) => Some("ask what other nodes use"),
        Call::Ui => None,
        Call::UiLogin(_) => Some("take over logins to the web UI"),
        Call::SavedFiles => Some("read backups"),
        Call::Upgrade => Some("upgrade other nodes"),
        Call::Sign => Some("have certificates signed"),
    }
}

/// Describes the worker that forwards a client. Over a circuit its address is unknown, so that of its pod range stands
/// in: otherwise its clients would count as local ones, in quotas and in the audit log.
fn worker_relay(handle: &Handle, from: NodeId, address: Option<IpAddr>) -> io::Result<Relay> {
    let trust_state = handle.trust_state();
    let worker = trust_state.members.get(&from).ok_or(io::ErrorKind::NotFound)?;
    Ok(Relay { worker: worker.name.clone(), address: address.or(Some(worker.pod_range.network().into())) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_may_call_for_traffic_but_not_node_access() {
        let view = skein_state::store::Snapshot::default();
        let volume = |op| Call::Volume { volume: "pvc-1".into(), primary: "w".into(), generation: 0, op };
        let log = Call::Log { container: "c".into(), options: Default::default() };
        for call in [
            log,
            Call::EndedLogs(EndedLogsRequest::List { namespace: skein_base::ids::Uid([0; 16]) }),
            Call::Upgrade,
            Call::SavedFiles,
            Call::Usage,
            Call::RecentUsage { pods: None },
            Call::Scrape(skein_io::stats::Page::Summary),
            Call::Sign,
            volume(VolumeOp::Send),
            volume(VolumeOp::Receive),
            volume(VolumeOp::Discard),
            volume(VolumeOp::Capture),
            volume(VolumeOp::Trash),
            volume(VolumeOp::Directory),
            volume(VolumeOp::Files),
            volume(VolumeOp::Browse),
            volume(VolumeOp::Checkpoint(1)),
            volume(VolumeOp::CheckpointFile(1)),
            volume(VolumeOp::Seed),
        ] {
            assert!(forbidden(&view, "w", &call).is_some(), "{call:?}");
        }
        assert_eq!([Call::Packets, Call::Api].map(|call| forbidden(&view, "w", &call)), [None; 2]);
    }

    #[test]
    fn only_a_pods_status_makes_a_container_count_for_its_namespace() {
        let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "claimed", "namespace": "shop", "uid": "00000000-0000-4000-8000-000000000001"},
            "status": {"initContainerStatuses": [
                {"containerID": "docker://new", "lastState": {"terminated": {"containerID": "docker://old"}}}]}});
        let pod = Entry::of(skein_object::Key::of(&pod).unwrap(), skein_base::ids::Revision(1), &pod);
        assert_eq!(["new", "old", "claimed"].map(|id| has_container(&pod, id)), [true, true, false]);
    }
}
