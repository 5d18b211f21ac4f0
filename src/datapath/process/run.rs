//! The data path's lifecycle: waits for routes, serves, and retires.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::SocketAddrV4;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream, UdpSocket, UnixStream};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use skein_base::ids::NodeId;
use skein_base::transport::Protocol;
use skein_io::task;
use skein_io::{Call, Stream};
use skein_routing::policy::SEALED_METRIC;
use skein_topology::listen::Listen;

use crate::dns;
use crate::firewall::Firewall;
use crate::proxy::{Caller, Exit, GatewayStats, Proxy};
use crate::tunnel::{Lines, TunnelConns};

use super::dialer::NodeDialer;
use super::handover::{HandoverReply, HostResources};
use super::offers::{Need, Offers};
use super::session::{Reporter, Session};
use super::wire::{Hello, Report, Setup, receive, receive_file, send};

/// Interval at which the process checks whether it is still needed. Also the timeout for a connection's first message.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between attempts to dial missing reverse tunnel connections.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which a retiring process still accepts in-flight calls, and for which it lets the last bytes drain.
const RETIRE_GRACE_PERIOD: Duration = Duration::from_secs(2);

struct Process {
    setup: Setup,
    session: Arc<Session>,
    dialer: Arc<NodeDialer>,
    exit: Exit,
    gateway_stats: Arc<GatewayStats>,
    /// The members that have called through the agents since reverse tunnels were last considered.
    bypassed_by: watch::Sender<BTreeSet<String>>,
    /// Cancelled once the first routes have arrived.
    serving: CancellationToken,
    retired: CancellationToken,
    /// The tasks to wait for when retiring.
    tasks: TaskTracker,
}

/// Runs a data path. Reports on standard output whether it started.
///
/// # Errors
/// Fails if it cannot start.
pub async fn run(setup: Setup, reporter: Reporter) -> io::Result<()> {
    let (started, mut status) = (start(setup, reporter).await, Vec::new());
    send(&mut status, &started.as_ref().map(drop).map_err(io::Error::to_string)).await?;
    io::stdout().write_all(&status).and_then(|()| io::stdout().flush())?;
    let (process, host_resources) = started?;
    if process.serve_control(host_resources).await? {
        process.retired.cancel();
        sleep(RETIRE_GRACE_PERIOD).await;
        process.tasks.spawn(process.exit.clone().run(process.retired.clone()));
        process.tasks.close();
        timeout(process.setup.proxy.drain + RETIRE_GRACE_PERIOD, process.tasks.wait()).await.ok();
        sleep(RETIRE_GRACE_PERIOD).await;
    }
    Ok(())
}

async fn start(setup: Setup, reporter: Reporter) -> io::Result<(Arc<Process>, Arc<HostResources>)> {
    let (host_resources, predecessor) = HostResources::acquire(&setup).await?;
    let tunnel_conns = Arc::new(TunnelConns::new(&setup.key.into())?);
    let dialer =
        Arc::new(NodeDialer { tunnel_conns: Arc::clone(&tunnel_conns), agent: Arc::new(setup.agent_socket()) });
    let (routes, mut first) = watch::channel(Arc::default());
    let proxy = Proxy::new(setup.proxy.clone(), host_resources.namespace.clone(), routes.subscribe(), dialer.clone());
    let proxy = proxy.with_host(Firewall::new(setup.firewall.clone()), Arc::clone(&host_resources.sockets)).await;
    let address = SocketAddrV4::new(setup.firewall.dns, 53);
    let reserve =
        |protocol| host_resources.sockets.reserve(&host_resources.namespace, Listen::Virtual { protocol, address });
    let names = (
        UdpSocket::from_std(reserve(Protocol::Udp).await?.into())?,
        TcpListener::from_std(reserve(Protocol::Tcp).await?.into())?,
    );
    let session = Arc::new(Session {
        reporter,
        tunnel_conns,
        routes,
        applied: proxy.applied(),
        takes_packets: host_resources.tunnel.is_some(),
        fencer: Arc::clone(&host_resources.fencer),
        trusted: watch::Sender::new(BTreeSet::new()),
        last_command: watch::Sender::new(Instant::now()),
        offers_due: Notify::new(),
    });
    let (bypassed_by, serving, retired, tasks) = Default::default();
    let (exit, gateway_stats) = (proxy.exit(), proxy.gateway_stats());
    let both = (
        Arc::new(Process { setup, session, dialer, exit, gateway_stats, bypassed_by, serving, retired, tasks }),
        Arc::new(host_resources),
    );
    let (process, host_resources) = both.clone();
    crate::task::spawn(async move {
        // Wait for routes: without them, the process would deny all names and remove all policies.
        first.changed().await.ok();
        process.serve(proxy, names, host_resources);
        process.session.applied.clone().changed().await.ok();
        if let Some(mut predecessor) = predecessor {
            tracing::info!("the data path is replaced; the old process exits after its last connection");
            predecessor.write_u8(1).await.ok();
        }
    });
    Ok(both)
}

impl Process {
    // Leaves the tasks to the calling crate, which is optimised for size.
    #[inline]
    fn serve(
        self: &Arc<Self>,
        mut proxy: Proxy,
        (udp, tcp): (UdpSocket, TcpListener),
        host_resources: Arc<HostResources>,
    ) {
        let routes = self.session.routes.subscribe();
        let names = dns::Server::new(
            dns::Config { domain: self.setup.domain.clone(), ..dns::Config::default() },
            routes.clone(),
        );
        self.tasks.spawn(names.with_firewall(proxy.has_firewall()).run(udp, tcp, self.retired.clone()));
        let reporter = self.session.reporter.clone();
        crate::task::spawn(proxy.demand().map(move |services| reporter.send(Report::Demand(services))).collect::<()>());
        let (fencer, name) = (Arc::clone(&host_resources.fencer), self.setup.proxy.node.clone());
        let blocked = proxy.fence(fencer.addresses.subscribe());
        let fencing = fencer.run(Arc::clone(&self.session), Arc::clone(&self.dialer), blocked, name);
        crate::task::spawn(self.retired.clone().run_until_cancelled_owned(fencing));
        let offering = Arc::clone(self).offer_tunnel_conns(Arc::downgrade(&host_resources));
        crate::task::spawn(self.retired.clone().run_until_cancelled_owned(offering));
        self.tasks.spawn(proxy.run(self.retired.clone()));
        let (process, lan, watched) = (Arc::clone(self), Arc::clone(&host_resources), routes.clone());
        self.until_retired("ARP responder failed; LAN addresses are not announced", async move {
            lan.lan.run(watched, || lan.fencer.freshness(&process.session)).await
        });
        let dialer = Arc::clone(&self.dialer);
        self.until_retired("packet tunnel failed", async move {
            let Some(tunnel) = &host_resources.tunnel else { return Ok(()) };
            tokio::try_join!(tunnel.route(routes.clone()), tunnel.send(routes, dialer)).map(drop)
        });
        self.serving.cancel();
    }

    /// Keeps a reverse tunnel connection open to every node that needs one.
    async fn offer_tunnel_conns(self: Arc<Self>, host_resources: Weak<HostResources>) {
        let (mut offers, tunnel_conns) = (Offers::default(), &self.dialer.tunnel_conns);
        loop {
            // On one LAN, no reverse tunnel is needed while the agent is there.
            let is_idle = !tunnel_conns.has_lines() && self.session.agent_away().is_none();
            let mut bypasses = self.bypassed_by.subscribe();
            tokio::select! {
                () = self.session.offers_due.notified() => {}
                () = self.session.until_agent_away(), if is_idle => {}
                Ok(()) = bypasses.changed(), if is_idle => {}
                () = sleep(REDIAL_INTERVAL), if !is_idle => {}
            }
            let is_agent_away = self.session.agent_away().is_some();
            if is_agent_away {
                tunnel_conns.set_lines(&Lines::new(), &BTreeSet::new());
            }
            let bypassed_by = self.bypassed_by.send_replace(BTreeSet::new());
            let machine = Arc::clone(&self.session.routes.borrow().machine);
            for node in &machine.fencing_peers {
                let need =
                    Need { line: tunnel_conns.line(node), is_agent_away, has_bypassed: bypassed_by.contains(node) };
                if let Some(released) = offers.start(Instant::now(), node, need) {
                    self.tasks.spawn(Arc::clone(&self).offer(node.clone(), released, host_resources.clone()));
                }
            }
        }
    }

    async fn offer(self: Arc<Self>, node: String, released: CancellationToken, host_resources: Weak<HostResources>) {
        let on_call = |from, call: Call, stream| self.dispatch_call(&host_resources, from, &call, stream);
        // Errors are not logged: one per second would push everything else out of the report queue for the agent.
        self.dialer.tunnel_conns.offer(&node, &self.retired, &released, on_call).await.ok();
        released.cancel();
    }

    fn until_retired(&self, message: &'static str, work: impl Future<Output = io::Result<()>> + Send + 'static) {
        let work = async move { work.await.unwrap_or_else(|error| tracing::error!(%error, "{message}")) };
        crate::task::spawn(self.retired.clone().run_until_cancelled_owned(work));
    }

    /// Serves the control socket. Returns `true` if a successor has taken over, or `false` if the process must exit
    /// immediately.
    async fn serve_control(self: &Arc<Self>, host_resources: Arc<HostResources>) -> io::Result<bool> {
        let (mut next_check, fingerprint) = (Instant::now() + CHECK_INTERVAL, self.setup.fingerprint()?);
        loop {
            let mut stream = tokio::select! {
                Ok((stream, _)) = host_resources.control.accept() => stream,
                () = self.session.until_heartbeat_before(next_check) => {
                    next_check = Instant::now() + CHECK_INTERVAL;
                    if self.is_wanted(&host_resources).await { continue } else { return Ok(false) }
                }
            };
            let Ok(Ok(hello)) = timeout(CHECK_INTERVAL, receive(&mut stream)).await else { continue };
            let (process, weak) = (Arc::clone(self), Arc::downgrade(&host_resources));
            match hello {
                Hello::Attach(theirs) if theirs == fingerprint => {
                    drop(crate::task::spawn(async move { process.session.run(stream).await }));
                }
                Hello::Attach(_) => drop(send(&mut stream, &false).await),
                Hello::Scrape => drop(crate::task::spawn(process.serve_scrape(stream))),
                Hello::TunnelConn => {
                    drop(self.tasks.spawn(async move { process.serve_tunnel_conn(stream, weak).await }));
                }
                Hello::Call(from, call) => drop(crate::task::spawn(async move {
                    process.serving.cancelled().await;
                    process.dialer.tunnel_conns.bypassed_by(from);
                    process.bypassed_by.send_modify(|all| all.extend(process.dialer.tunnel_conns.name_of(from)));
                    process.dispatch_call(&weak, from, &call, Box::new(stream));
                })),
                Hello::TakeOver(_) if self.session.reporter.is_attached() => {
                    drop(send(&mut stream, &HandoverReply::Refused).await);
                }
                Hello::TakeOver(namespace) if namespace == self.setup.namespace && self.serving.is_cancelled() => {
                    if host_resources.hand_over(stream).await.is_ok() {
                        return Ok(true);
                    }
                }
                Hello::TakeOver(namespace) => {
                    if namespace != self.setup.namespace {
                        host_resources.clear(&self.setup).await;
                    }
                    // The successor proceeds when the kernel closes this socket on exit, which also frees all ports.
                    std::mem::forget(stream);
                    return Ok(false);
                }
            }
        }
    }

    async fn is_wanted(&self, host_resources: &HostResources) -> bool {
        if self.session.reporter.is_attached() {
            return host_resources.namespace.is_linked();
        }
        if !host_resources.namespace.is_linked() {
            // An agent from a build without a data path may have taken the link, and does not know about the table.
            if nix::net::if_::if_nametoindex(&*self.setup.namespace.link).is_ok() {
                Firewall::new(self.setup.firewall.clone()).remove().await;
            }
            return false;
        }
        let is_gone = self.setup.identity.try_exists().is_ok_and(|exists| !exists);
        if is_gone {
            host_resources.clear(&self.setup).await;
        }
        !is_gone && self.serving.is_cancelled()
    }

    async fn serve_scrape(self: Arc<Self>, mut agent: UnixStream) -> io::Result<()> {
        let web = Arc::clone(&self.session.routes.borrow().web);
        let (applied, errors) = self.session.applied.borrow().clone();
        // Parsing many certificates must not hold up traffic.
        let mut metrics = task::blocking(move || self.gateway_stats.collect(&web)).await?;
        for scratch in applied.policy.sealed.keys() {
            let sealed = metrics.gauge(SEALED_METRIC, "Whether the firewall seals the namespace of a restore drill.");
            sealed.add(&[("scratch", scratch)], errors.firewall.is_none());
        }
        send(&mut agent, &metrics).await
    }

    async fn serve_tunnel_conn(&self, agent: UnixStream, host_resources: Weak<HostResources>) -> io::Result<()> {
        let socket = TcpStream::from_std(receive_file(&agent).await?.into())?;
        drop(agent);
        self.serving.cancelled().await;
        self.dialer
            .tunnel_conns
            .serve(socket, &self.retired, |from, call, stream| self.dispatch_call(&host_resources, from, &call, stream))
            .await
    }

    /// Dispatches a call from another node. `resources` is gone once the process has retired.
    fn dispatch_call(&self, resources: &Weak<HostResources>, from: NodeId, call: &Call, stream: Stream) {
        if *call == Call::Fence {
            let retired = self.retired.clone().cancelled_owned();
            return self.session.fencer.serve(Arc::clone(&self.session), from, stream, retired);
        }
        if *call != Call::Packets {
            let name = self.dialer.tunnel_conns.name_of(from);
            let is_trusted = self.session.trusted.borrow().contains(&from);
            return self.exit.serve_from(Caller { name: name.as_deref(), is_trusted }, call, stream);
        }
        let (Some(resources), Some(node)) = (resources.upgrade(), self.dialer.tunnel_conns.name_of(from)) else {
            return;
        };
        let routes = self.session.routes.subscribe();
        crate::task::spawn(self.retired.clone().run_until_cancelled_owned(async move {
            if let Some(tunnel) = &resources.tunnel {
                tunnel.receive(&node, &routes, stream).await;
            }
        }));
    }
}
