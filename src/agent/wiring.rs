//! Creates all components of the agent and wires them together.
//!
//! ```text
//!   mesh ──events──> frame reader ──inputs──> driver (node) ──effects──> mesh, disk, runtime, inbox
//!                        └──calls──> call server ──> data path, containers, certificates, join server ──joins──> driver
//!   address, directory (watched) ──> driver, certificates, admin kubeconfig, address book (for tokens)
//! ```

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use skein_api as api;

use skein_auth::trust::{Issuer, JoinRequest, Role};
use skein_certificates::{CertIssuer, publish_api_names};
use skein_config::{ApiClients, Config, PortMapping};
use skein_control::controllers::Unsigned;
use skein_disk::{DataDir, DirFiles, VoteWriter, Wal, WalWriter};
use skein_distribution::peers::{ImagePeers, RegistryClient};
use skein_distribution::tenants::Tenants;
use skein_handle::{self as handle, Handle};
use skein_host::address_book::{self, AddressBook, AddressSources};
use skein_host::open_files::FileBudgets;
use skein_host::pod_fencer::DeadlineFile;
use skein_host::port_mapping::PortMapper;
use skein_host::{address, clock, dialable, host_info, ipv6, observed, reserved_ports, static_pods};
use skein_images::{Blobs, Images};
use skein_io::{Call, Calls, Containers};
use skein_kubelet::action::Observation;
use skein_mesh::{self as mesh, Directory, Mesh};
use skein_net::datapath::DataPathClient;
use skein_net::firewall::firewalld;
use skein_node::{DiscoveredAddresses, Node};
use skein_pki::admin_kubeconfig::KubeconfigWriter;
use skein_pki::cluster_ca::{self, CaProvider};
use skein_pki::node_certs::{NodeCertManager, extra_names, name_changes};
use skein_pki::token_secrets::{self, TokenSecretWriter};
use skein_pki::{csr_signer, front_proxy};
use skein_runtime::{Docker, NoopRuntime, Runtime};
use skein_state::store::Snapshot;
use skein_volumes::import::LocalFirst;
use skein_volumes::{Mounter, VolumeManager};

use crate::admin::upgrade::{self, Upgrader};
use crate::admin::{admin_socket, removal};
use crate::bootstrap::component_config;
use crate::bootstrap::join_handshake::JoinResult;
use crate::bootstrap::join_handshake::JoinServer;
use crate::bootstrap::node_identity::{self, BootState};
use crate::driver::damage::DamageReport;
use crate::driver::displaced::DisplacedFiles;
use crate::driver::mesh_thread::MeshThread;
use crate::driver::stats::LoopStats;
use crate::driver::watchdog::Watchdog;
use crate::driver::{Driver, ShutdownSignals};
use crate::inbound::call_server::{CallServer, LocalServices};
use crate::inbound::frame_reader::{self, PeerInputs};
use crate::peer::api_relay;
use crate::peer::cluster_containers::ClusterContainers;
use crate::ports::client_filter;
use crate::ports::ipv6_api::Ipv6Port;
use crate::ports::kubelet_port;
use crate::ports::ui::{DiskHistories, Ui, UiPort};
use crate::traffic::{RouteFeed, StatusWriter};
use crate::{log_startup, metrics, notify_systemd};

/// Capacity of the queue of runtime observations for the event loop.
const OBSERVATION_QUEUE_CAPACITY: usize = 1_024;
/// Capacity of the queue of disk reports for the event loop.
const REPORT_QUEUE_CAPACITY: usize = 64;
/// Capacity of the queue of join requests.
const JOIN_QUEUE_CAPACITY: usize = 16;

/// The inputs shared by all components during startup.
pub struct StartupContext<'a> {
    /// The agent's settings.
    pub config: &'a Config,
    /// The node's identity and election state.
    pub boot: &'a BootState,
    /// The data directory.
    pub dir: &'a DataDir,
    /// Tracks all spawned tasks.
    pub tasks: &'a TaskTracker,
    /// The signals that coordinate the steps before shutdown.
    pub stop_signals: &'a ShutdownSignals,
    /// Stops the tasks when cancelled.
    pub shutdown: &'a CancellationToken,
}

/// Watch channels shared by several components.
struct Watched {
    address: watch::Sender<Ipv4Addr>,
    discovered: watch::Sender<DiscoveredAddresses>,
    directory: watch::Sender<Arc<Directory>>,
    address_book: watch::Sender<AddressBook>,
}

type Pods = (Arc<dyn Runtime>, Arc<dyn Containers>, Option<Arc<VolumeManager>>);
type Joins = mpsc::Sender<(JoinRequest, oneshot::Sender<JoinResult>)>;

/// Starts all tasks and returns the handle to the node. The API is served on `listener`.
///
/// # Errors
/// Fails if a component cannot start.
pub async fn start(startup: &StartupContext<'_>, listener: TcpListener) -> anyhow::Result<Handle> {
    let (address, discovered, seeds) = startup.find_addresses();
    log_startup(startup.config, startup.boot, address);
    let (node, log, damage) = startup.open_node(address, discovered.clone(), seeds)?;
    let (handle, inbox) = handle::channel(node.snapshot().clone());
    inbox.trust_state.send_replace(node.trust_state());
    let (identity, ca_key) = (&startup.boot.identity, startup.boot.ca_key());
    let ca_provider =
        CaProvider::new(startup.boot.node_id(), &identity.ca_cert, ca_key.as_deref(), handle.trust_states())?;
    let (observer, observations) = mpsc::channel(OBSERVATION_QUEUE_CAPACITY);

    let own = dialable::to_dial(address, startup.config.mesh_port, startup.config.address);
    let had_ipv4 = own.port() != 0
        || AddressBook::read(&startup.config.data).is_some_and(|last| last.had_ipv4 || last.own.port() != 0);
    let watched = Watched {
        address: watch::Sender::new(address),
        directory: watch::Sender::default(),
        discovered: watch::Sender::new(discovered.clone()),
        address_book: watch::Sender::new(AddressBook {
            discovered,
            had_ipv4,
            ..AddressBook::of(own, &Directory::default())
        }),
    };
    let (events_tx, events) = mpsc::channel(frame_reader::EVENT_QUEUE_CAPACITY);
    let mesh_thread = MeshThread::start()?;
    let alarm = mesh_thread.runtime.spawn(async { skein_io::alarm::Alarm::new() }).await??;
    let mesh = startup.start_mesh(&mesh_thread, events_tx).await?;
    let calls: Arc<dyn Calls> = Arc::new(mesh.clone());
    let (data_path, feed) = startup.start_traffic(&handle, Arc::clone(&calls), ca_provider.clone(), &watched).await?;
    let node_name = startup.config.node_name.clone();
    startup.until_shutdown(crate::traffic::sites::run(handle.clone(), node_name, mesh.surroundings()));
    let images = startup.start_images(&handle, Arc::clone(&calls));
    let (runtime, local, volume_manager) = startup.start_runtime(
        &mesh_thread,
        observer,
        &handle,
        Arc::clone(&calls),
        Arc::clone(&feed),
        Arc::clone(&images),
    );
    let containers = ClusterContainers {
        node: startup.config.node_name.clone(),
        local: Arc::clone(&local),
        calls: Arc::clone(&calls),
    };
    let containers: Arc<dyn Containers> = Arc::new(containers);
    let api = startup.api(&handle, Arc::clone(&containers))?;
    let ui = startup.start_ui(&handle, &api, containers, Arc::clone(&calls), &watched)?;
    let node_name = startup.config.node_name.clone();
    startup.until_shutdown(crate::links::share(mesh.clone(), Arc::clone(&feed), ui.clone(), node_name));
    api.enable_imports(Arc::new(LocalFirst { manager: volume_manager.clone(), calls: Arc::clone(&calls) }));
    let name = startup.config.node_name.clone();
    startup.until_shutdown(skein_distribution::pushed::start(
        name,
        startup.dir.path(),
        &handle,
        Arc::clone(&images),
        &api,
    ));
    let (name, files) = (startup.config.node_name.clone(), component_config::registry_files(startup.config));
    let tenants = Tenants::new(&handle, startup.config);
    startup.until_shutdown(skein_distribution::image_updates::run(
        name,
        handle.clone(),
        Arc::clone(&images),
        files,
        tenants,
    ));
    let relays = api::Relays::default();
    let (scrapes, stats) = LoopStats::new();
    let mut sources = metrics::Sources {
        node: startup.config.node_name.clone(),
        handle: handle.clone(),
        scrapes,
        data_path: data_path.clone(),
        volumes: volume_manager.clone(),
        ca_provider: ca_provider.clone(),
        certificate: None,
    };
    let admits = startup.client_filter(&watched);
    if let Some(ui) = &ui {
        let certificates = startup.certificates(ca_provider.clone(), calls, &watched)?;
        sources.certificate = Some(certificates.api.clone());
        startup.tasks.spawn(Arc::clone(ui).run(
            certificates.api.clone(),
            relays.clone(),
            admits,
            startup.shutdown.clone(),
        ));
        let servers = (Arc::clone(&api), Arc::clone(ui));
        startup.serve_api(listener, &handle, servers, certificates, relays.clone(), &watched).await?;
    } else {
        startup.until_shutdown(api_relay::run(listener, admits, handle.clone(), calls));
    }

    metrics::install(&api, sources);
    let nearby = client_filter::of(ApiClients::Private, startup.config.pods, watched.directory.subscribe());
    startup.until_shutdown(kubelet_port::serve(startup.config, relays.clone(), nearby));

    let (joins_tx, joins) = mpsc::channel(JOIN_QUEUE_CAPACITY);
    let (urgent_tx, urgent) = mpsc::channel(frame_reader::URGENT_QUEUE_CAPACITY);
    let (bulk_tx, bulk) = mpsc::channel(frame_reader::BULK_QUEUE_CAPACITY);
    let at = SocketAddrV4::new(startup.config.listen, startup.config.api_port);
    let at = startup.is_trusted().then(|| api_relay::RelayServer::new(at, relays));
    let (dir, name) = (startup.dir.path().to_owned(), startup.config.node_name.clone());
    let upgrader = Upgrader::new(name.clone(), dir.clone(), handle.clone(), startup.stop_signals.upgrade_trial.clone());
    let upgrader = Arc::new(upgrader.requiring(upgrade::required_keys(startup.config)?));
    let local = LocalServices {
        data_path,
        containers: local,
        volume_manager,
        handle: handle.clone(),
        api: at,
        ui,
        pages: Some(Arc::clone(&api)),
        images: Some(Arc::clone(&images)),
        upgrader: Arc::clone(&upgrader),
    };
    let call_server = startup.call_server(local, ca_provider.clone(), joins_tx, &watched);
    startup.until_shutdown(removal::poll(mesh.clone(), watched.directory.subscribe(), urgent_tx.clone()));
    startup.until_shutdown(cluster_ca::sync_identity(handle.clone(), startup.files()?, identity.clone(), ca_key));
    let admin_server = admin_socket::AdminServer {
        node: name,
        handle: handle.clone(),
        ca_provider: ca_provider.clone(),
        mesh: mesh.clone(),
        upgrader,
        feed,
        setup: crate::doctor::setup::Setup::of(startup.config),
    };
    startup.until_shutdown(admin_server.serve(dir));
    let ports = [startup.config.api_port, startup.config.mesh_port].into_iter().chain(startup.config.ui_port);
    startup.until_shutdown(firewalld::trust(ports.collect()));
    let inputs = PeerInputs { urgent: urgent_tx, bulk: bulk_tx };
    let pool = tokio::runtime::Handle::current();
    let reader = frame_reader::run(events, inputs, call_server, startup.tasks.clone(), pool, startup.shutdown.clone());
    startup.tasks.spawn_on(reader, &mesh_thread.runtime);

    let (reporter, reports) = mpsc::channel(REPORT_QUEUE_CAPACITY);
    let vote_reporter = reporter.clone();
    let wal_writer = WalWriter::spawn(log, crate::driver::relay::relay(reporter)?);
    let (vote, registers) = (startup.boot.vote.clone(), startup.boot.registers.clone());
    let (files, vote_unsaved) = (startup.files()?, startup.boot.vote_unsaved);
    let vote_writer = VoteWriter::spawn(files, vote, registers, vote_unsaved, move |report| {
        // Sending only fails at shutdown, when nothing waits for the report.
        drop(vote_reporter.blocking_send(report));
    });
    let (address, directory) = (watched.address.subscribe(), watched.directory.clone());
    let discovered = watched.discovered.subscribe();
    startup.watch(watched, &mesh);
    let (resolver_tx, resolver) = watch::channel(host_info::resolv_conf(startup.config.dns_address()));
    startup.tasks.spawn(host_info::follow_resolver(
        startup.config.dns_address(),
        resolver_tx,
        startup.shutdown.clone(),
    ));
    let driver = Driver {
        node,
        inbox,
        displaced_files: DisplacedFiles::new(startup.dir.path().to_owned()),
        data: startup.dir.path().to_owned(),
        wal_writer,
        vote_writer,
        damage,
        disk_errors: BTreeMap::new(),
        reports,
        observations,
        runtime,
        deadlines: DeadlineFile::new(startup.dir.path()),
        mesh,
        urgent,
        bulk,
        joins,
        address,
        discovered,
        pods: startup.boot.identity.pod_range,
        resolver,
        directory,
        api,
        tasks: JoinSet::new(),
        token_requests: startup.start_token_writer(&handle, ca_provider),
        alarm,
        watchdog: Watchdog::default(),
        stats,
    };
    startup.tasks.spawn(driver.run(mesh_thread, startup.stop_signals.clone(), startup.shutdown.clone()));
    let (name, dir) = (startup.config.node_name.clone(), startup.config.static_pods.clone());
    startup.tasks.spawn(static_pods::reconcile(handle.clone(), name, dir, startup.shutdown.clone()));
    notify_systemd(&handle, startup.config.node_name.clone(), startup.tasks, startup.shutdown);
    Ok(handle)
}

impl StartupContext<'_> {
    fn is_trusted(&self) -> bool {
        node_identity::role_of(&self.boot.identity) != Role::Worker
    }

    fn files(&self) -> anyhow::Result<DirFiles> {
        Ok(self.dir.files()?)
    }

    /// Returns this host's addresses and the seed addresses of members. Outside addresses start as they last were, so
    /// that a restart changes no annotation.
    fn find_addresses(&self) -> (Ipv4Addr, DiscoveredAddresses, Vec<SocketAddrV4>) {
        let stored =
            AddressBook::read(self.dir.path()).map(|book| (Some(*book.own.ip()), book.discovered, book.others));
        let (last, mut discovered, seen) = stored.unwrap_or_default();
        let seeds = self.seeds(&seen);
        let found = address::find(self.config.address, &seeds, last);
        let address = found.unwrap_or(dialable::NO_ADDRESS);
        discovered.ipv6 =
            ipv6::find(address, self.config.mesh_port, discovered.ipv6).filter(|_| self.config.publishes_ipv6());
        discovered.mapped.take_if(|_| self.config.port_mapping == PortMapping::Off);
        if found.is_none() && discovered.ipv6.is_none() {
            address::warn_no_address(self.config.api_port);
        }
        (address, discovered, seeds)
    }

    fn open_node(
        &self,
        address: Ipv4Addr,
        discovered: DiscoveredAddresses,
        seeds: Vec<SocketAddrV4>,
    ) -> anyhow::Result<(Node, Wal<DirFiles>, DamageReport)> {
        let (log, mut recovered) = Wal::open(self.dir.log_files()?).context("failed to read the write-ahead log")?;
        let config = component_config::node_config(self.config, self.boot, address, seeds);
        let config = skein_node::Config { discovered, ..config };
        let (mut node, report) = Node::new(config, std::mem::take(&mut recovered.records), clock::now());
        if let Some(envelope) = crate::driver::grant_file::load(&self.files()?) {
            node.load_grant(clock::now(), &envelope);
        }
        let damage = DamageReport::load(self.dir.path(), &recovered, &report, clock::now().wall);
        if !damage.lines().is_empty() {
            node.lost_records(damage.lines().to_vec());
        }
        tracing::info!(objects = node.snapshot().all().count(), "state loaded");
        Ok((node, log, damage))
    }

    /// Returns the seed addresses: the one that admitted this node, where members were last seen, and the rest of its
    /// token's.
    fn seeds(&self, seen: &[SocketAddrV4]) -> Vec<SocketAddrV4> {
        let (joined, mut listed) = (&self.boot.identity.seeds, std::collections::BTreeSet::new());
        joined.iter().take(1).chain(seen).chain(joined).copied().filter(|seed| listed.insert(*seed)).collect()
    }

    /// Starts the service that moves images between nodes.
    fn start_images(&self, handle: &Handle, calls: Arc<dyn Calls>) -> Arc<Images> {
        let node = self.config.node_name.clone();
        let peers = Arc::new(ImagePeers { node: node.clone(), handle: handle.clone() });
        let cache = Blobs::new(self.dir.path().join("image-cache")).with_threshold(self.config.kubelet.min_free_disk);
        let registries = Arc::new(RegistryClient::new(Tenants::new(handle, self.config)));
        let images = Arc::new(Images::new(node, cache, peers, calls, registries));
        self.until_shutdown(Arc::clone(&images).run());
        images
    }

    /// Starts the container runtime and the volume manager.
    fn start_runtime(
        &self,
        mesh_thread: &MeshThread,
        observer: mpsc::Sender<Observation>,
        handle: &Handle,
        calls: Arc<dyn Calls>,
        feed: Arc<RouteFeed>,
        images: Arc<Images>,
    ) -> Pods {
        if self.boot.identity.witness {
            tracing::info!("running as a witness: this node votes but runs no pods");
            let noop = Arc::new(NoopRuntime::new(&observer));
            return (Arc::clone(&noop) as _, noop, None);
        }
        let config = component_config::docker_config(self.config, self.boot);
        let docker = Arc::new(Docker::new(config, observer, self.shutdown.clone()));
        docker.set_traffic(feed);
        docker.set_probe_executor(mesh_thread.runtime.clone());
        docker.share_images(images);
        docker.set_registry_files(component_config::registry_files(self.config));
        let config = component_config::volumes_config(self.config);
        docker.enable_device_plugins(&config.kubelet);
        self.tasks.spawn(Arc::clone(&docker).run());
        self.tasks.spawn(Arc::clone(&docker).report_gauges());
        if let Some(dir) = &self.config.pod_log_dir {
            self.tasks.spawn(Arc::clone(&docker).link_logs(dir.clone(), self.config.always_copy_logs));
        } else {
            skein_runtime::docker::remove_log_links(&self.config.data);
        }
        let mounter = Arc::new(Mounter::new(&config));
        docker.set_mounter(Arc::clone(&mounter) as _);
        let volume_manager = Arc::new(VolumeManager::new(
            config,
            self.boot.cluster,
            handle.clone(),
            calls,
            Arc::clone(&docker) as _,
            || clock::now().wall,
        ));
        self.tasks.spawn(Arc::clone(&volume_manager).run(mounter, self.shutdown.clone()));
        (Arc::clone(&docker) as _, docker, Some(volume_manager))
    }

    async fn start_mesh(&self, thread: &MeshThread, events: mpsc::Sender<mesh::Event>) -> anyhow::Result<Mesh> {
        let listen = SocketAddrV4::new(self.config.listen, self.config.mesh_port);
        let config = mesh::Config {
            key: self.boot.key.clone(),
            listen,
            discover: true,
            ipv6: self.config.listens_on_ipv6() && ipv6::is_supported(),
        };
        let mesh = thread.runtime.spawn(Mesh::start(config, Directory::new(), events, self.shutdown.clone())).await?;
        mesh.map_err(|error| anyhow!("{error}: stop the program that uses it, or choose another port with --mesh-port"))
    }

    /// Attaches to the data path, starting it if necessary. Returns the connection to it and the feed that configures
    /// it.
    async fn start_traffic(
        &self,
        handle: &Handle,
        calls: Arc<dyn Calls>,
        ca_provider: CaProvider,
        watched: &Watched,
    ) -> anyhow::Result<(DataPathClient, Arc<RouteFeed>)> {
        let mut setup = component_config::data_path(self.config, self.boot)?;
        setup.proxy.reserved.extend(reserved_ports::reserve(self.config, &handle.snapshot()));
        let data_path = DataPathClient::new(setup);
        let attached = data_path.attach().await?;
        let (members, own_pods) = (watched.directory.subscribe(), self.boot.identity.pod_range);
        let feed = Arc::new(RouteFeed::new(handle.clone(), members, self.config, own_pods));
        let status_writer = Arc::new(StatusWriter::new(handle.clone(), self.config, self.is_trusted()));
        self.until_shutdown(data_path.clone().relay_calls(calls)?);
        self.until_shutdown(Arc::clone(&feed).run(data_path.clone(), attached, Arc::clone(&status_writer)));
        self.until_shutdown(status_writer.run());
        let (handle, node) = (handle.clone(), self.config.node_name.clone());
        if self.is_trusted() {
            self.until_shutdown(publish_api_names(handle.clone(), node.clone(), self.api_names(watched)));
        }
        let ca = Box::new(move || ca_provider.public_signer());
        self.until_shutdown(CertIssuer { handle, node, ca, clock: || clock::now().wall }.run());
        Ok((data_path, feed))
    }

    /// Returns a function that lists the extra names of the API certificate.
    fn api_names(&self, watched: &Watched) -> impl Fn(&Snapshot) -> Vec<String> + Send + Sync + use<> {
        let (given, node) = (self.config.certificate_names(), self.config.node_name.clone());
        let (address, discovered) = (watched.address.subscribe(), watched.discovered.subscribe());
        move |view| {
            let ipv6 = discovered.borrow().ipv6.filter(|_| *address.borrow() == dialable::NO_ADDRESS);
            ipv6.map(|own| own.ip().to_string()).into_iter().chain(extra_names(&given, view, &node)).collect()
        }
    }

    fn until_shutdown(&self, work: impl Future<Output: Send> + Send + 'static) {
        self.tasks.spawn(self.shutdown.clone().run_until_cancelled_owned(work));
    }

    fn certificates(
        &self,
        ca_provider: CaProvider,
        calls: Arc<dyn Calls>,
        watched: &Watched,
    ) -> anyhow::Result<NodeCertManager> {
        let node = (self.boot.node_id(), self.config.node_name.clone(), self.config.api_address());
        Ok(NodeCertManager::open(
            node,
            ca_provider,
            calls,
            watched.directory.subscribe(),
            Box::new(self.files()?),
            self.boot.at_rest(),
        ))
    }

    fn api(&self, handle: &Handle, containers: Arc<dyn Containers>) -> anyhow::Result<Arc<api::Api>> {
        let tokens = api::Tokens { issuer: Issuer::new(self.boot.key.clone()), trust_state: handle.trust_states() };
        let mut api = api::Api::new(handle.clone(), containers, self.shutdown.clone());
        api = api.with_tokens(tokens).with_data_dir(self.dir.path()).with_node(&self.config.node_name);
        if let Some(provider) = self.config.oidc.clone() {
            api = api.with_oidc(api::Oidc::new(provider, self.config.oidc_ca_file.clone()));
        }
        if self.config.audit_log > 0 {
            let limit = u64::from(self.config.audit_log) << 20;
            api = api.with_audit(api::Audit::open(self.dir.path(), limit)?);
        }
        Ok(Arc::new(api))
    }

    /// Creates a trusted member's web UI. On a worker, starts the relay of its port instead and returns `None`.
    fn start_ui(
        &self,
        handle: &Handle,
        api: &Arc<api::Api>,
        containers: Arc<dyn Containers>,
        calls: Arc<dyn Calls>,
        watched: &Watched,
    ) -> anyhow::Result<Option<Arc<Ui>>> {
        let (port, handle) = (UiPort::new(self.config, handle.clone()), handle.clone());
        if !self.is_trusted() {
            // Sessions live on the member, so the choice must outlast a restart of the worker.
            let (first, admits) = (usize::from(self.boot.node_id().0[0]), self.client_filter(watched));
            self.until_shutdown(async move {
                if let Some(listener) = port.bind().await {
                    api_relay::relay(listener, admits, handle, calls, Call::Ui, first).await;
                }
            });
            return Ok(None);
        }
        let verifier = api::ProofVerifier::new(Arc::clone(api), &self.boot.identity.ca_cert)?;
        let auth = skein_web::Auth::new(self.config.node_name.clone(), handle.clone(), verifier, calls);
        let histories = Arc::new(DiskHistories(self.dir.path().to_owned()));
        let backend = skein_web::Backend::new(Arc::clone(api), handle, containers, histories);
        let web = Arc::new(skein_web::Web::new(backend, auth, self.shutdown.clone()));
        Ok(Some(Arc::new(Ui { web, port, address: watched.address_book.subscribe() })))
    }

    /// Starts the API server and the tasks that maintain its certificate and the kubeconfig.
    async fn serve_api(
        &self,
        listener: TcpListener,
        handle: &Handle,
        (api, ui): (Arc<api::Api>, Arc<Ui>),
        mut certificates: NodeCertManager,
        relays: api::Relays,
        watched: &Watched,
    ) -> anyhow::Result<()> {
        let ca = &self.boot.identity.ca_cert;
        let (names, seen) = (self.api_names(watched), handle.clone());
        certificates.extra_names = Box::new(move || names(&seen.snapshot()));
        self.serve_on_ipv6(Arc::clone(&ui), &relays, watched);
        self.tasks.spawn(csr_signer::run(handle.clone(), certificates.ca_provider.clone(), self.shutdown.clone()));
        let (node, ca_provider) = (self.config.node_name.clone(), certificates.ca_provider.clone());
        self.until_shutdown(Arc::clone(&api).send_notifications(node.clone()));
        let backups = skein_backup::scheduler::Scheduler::new(handle.clone(), node.clone(), self.dir.path().to_owned());
        self.until_shutdown(backups.run());
        self.until_shutdown(front_proxy::run(Arc::clone(&api), node, handle.clone(), ca_provider));
        let server = api::Server::with(api, certificates.api.clone(), ca)?.with_max_connections(FileBudgets::now().api);
        let server = server.with_client_filter(self.client_filter(watched));
        self.tasks.spawn(server.with_relays(relays).with_login_codes(ui).run(listener, self.shutdown.clone()));

        let (address, host) = (*watched.address.borrow(), watched.address_book.borrow().api_host());
        // Subscribed before the first certificate is issued, so that no change is missed.
        let name_changes = name_changes(handle, &self.config.node_name);
        // A node that has no CA key and no stored certificate asks its peers once they connect.
        let first = certificates.refresh(address).await;
        let kubeconfig_writer = KubeconfigWriter {
            dir: self.dir.path().to_owned(),
            node: (self.config.node_name.clone(), self.config.api_port),
            handle: handle.clone(),
            in_memory: self.boot.at_rest().is_enabled,
        };
        if let Err(error) = kubeconfig_writer.prepare() {
            tracing::warn!(%error, "failed to move the kubeconfig; will retry on the next write");
        }
        let admin = certificates.admin.borrow().clone();
        match (first, admin) {
            (Err(reason), None) if certificates.ca_provider.signer().is_some() => return Err(anyhow!(reason)),
            (_, Some(admin)) => {
                if let Err(error) =
                    kubeconfig_writer.write(&admin, &kubeconfig_writer.contexts(&handle.snapshot(), host))
                {
                    // The write is retried on the next change.
                    tracing::warn!("{error:#}");
                }
            }
            (_, None) => tracing::info!("waiting for a member to sign the API certificate"),
        }
        let admin = certificates.admin.subscribe();
        let (book, address) = (watched.address_book.subscribe(), watched.address.subscribe());
        self.tasks.spawn(kubeconfig_writer.run(admin, book, self.shutdown.clone()));
        self.tasks.spawn(certificates.run(address, handle.trust_states(), name_changes, self.shutdown.clone()));
        Ok(())
    }

    fn client_filter(&self, watched: &Watched) -> api::ClientFilter {
        client_filter::of(self.config.api_clients, self.config.pods, watched.directory.subscribe())
    }

    fn serve_on_ipv6(&self, ui: Arc<Ui>, relays: &api::Relays, watched: &Watched) {
        let serve = |port, max_clients, is_open: Box<dyn Fn() -> bool + Send + Sync>| {
            let (node, admits) = (self.config.node_name.clone(), self.client_filter(watched));
            let port = Ipv6Port { node, port, max_clients, is_open, relays: relays.clone(), admits };
            self.until_shutdown(port.run(watched.address_book.subscribe()));
        };
        // A forwarded connection takes three file descriptors.
        serve(self.config.api_port, (FileBudgets::now().api / 3).min(api::MAX_CONNECTIONS), Box::new(|| true));
        if let Some(port) = self.config.ui_port {
            serve(port, Ui::max_connections(), Box::new(move || ui.open_port().is_some()));
        }
    }

    /// Starts the task that fills service account token Secrets, and returns its request queue.
    fn start_token_writer(&self, handle: &Handle, ca_provider: CaProvider) -> mpsc::Sender<Unsigned> {
        let token_writer =
            TokenSecretWriter { handle: handle.clone(), issuer: Issuer::new(self.boot.key.clone()), ca_provider };
        let (requests_tx, requests) = mpsc::channel(token_secrets::QUEUE_CAPACITY);
        self.tasks.spawn(token_writer.run(requests, self.shutdown.clone()));
        requests_tx
    }

    fn call_server(
        &self,
        local: LocalServices,
        ca_provider: CaProvider,
        joins: Joins,
        watched: &Watched,
    ) -> CallServer {
        let identity = &self.boot.identity;
        let join_server = JoinServer {
            chain: identity.chain.clone(),
            settings: self.boot.settings.clone(),
            ca_cert: identity.ca_cert.clone(),
            ca_key: self.boot.ca_key(),
            trust_state: local.handle.trust_states(),
            joins,
        };
        let address_book = watched.address_book.subscribe();
        CallServer::new(local, ca_provider, join_server, address_book, self.tasks.clone(), self.shutdown.clone())
    }

    /// Starts the tasks that follow this host's addresses and store the address book.
    fn watch(&self, watched: Watched, mesh: &Mesh) {
        let Watched { address, discovered, directory, address_book } = watched;
        let known = address_book.subscribe();
        let dir = self.dir.path().to_owned();
        let (status, port_mapping) = watch::channel(String::new());
        let sources = AddressSources {
            host: address.subscribe(),
            discovered: discovered.subscribe(),
            port_mapping,
            directory: directory.subscribe(),
        };
        self.until_shutdown(observed::follow(mesh.surroundings(), discovered.clone()));
        if self.config.publishes_ipv6() && ipv6::is_supported() {
            self.until_shutdown(ipv6::follow(self.config.mesh_port, address.subscribe(), discovered.clone()));
        }
        if self.config.port_mapping != PortMapping::Off {
            let (protocol, key) = (self.config.port_mapping, self.boot.key.clone());
            let listen = SocketAddrV4::new(self.config.listen, self.config.mesh_port);
            let mapper = PortMapper { protocol, listen, key, surroundings: mesh.surroundings(), discovered, status };
            self.tasks.spawn(mapper.run(self.shutdown.clone()));
        }
        let own = (self.config.address, self.config.mesh_port, self.config.advertised.clone());
        self.tasks.spawn(address_book::maintain(dir, own, sources, address_book, self.shutdown.clone()));
        let (given, api) = (self.config.address, self.config.api_port);
        self.tasks.spawn(address::follow(given, api, known, address, self.shutdown.clone()));
    }
}
