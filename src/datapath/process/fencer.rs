//! The I/O side of [fencing](skein_routing::fence): learns of volume failovers and isolates the superseded pods.
//!
//! Fencing stops a pod from serving a stale volume after a replica has been promoted on another node. It runs in the
//! data path because the agent may be the part that failed. While a local pod uses a replicated volume, the fencer
//! keeps a query open to every trusted member and receives the volume's current generation, which is the fencing token.
//! When that exceeds the pod's generation, the firewall blocks the pod's address. A pod that the firewall cannot block
//! (it uses the host network, or the firewall is not working) is killed instead.
//!
//! The next query reports which volumes have been fenced, and the receiving data path passes that on to its agent. The
//! fencer also answers other nodes' queries.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use tokio_util::task::AbortOnDropHandle;

use skein_base::ids::NodeId;
use skein_io::{Call, Calls, Stream, poll};
use skein_routing::Routes;
use skein_routing::fence::{self, Fence, Freshness, Query};
use skein_routing::writers::Generations;

use crate::proxy::now;

use super::dialer::NodeDialer;
use super::session::Session;
use super::wire::Report;

/// Delay before retrying a member that could not be queried, and the interval between state checks.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying a member off the LAN while the agent cannot reach it either.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after each query, which bounds the work that one member can cause.
const QUERY_INTERVAL: Duration = Duration::from_millis(50);
const MAX_FRAME_BYTES: usize = 1 << 20;
/// Number of hex digits in a container id.
const CONTAINER_ID_LENGTH: usize = 64;

/// The [`Fence`] of a data path, shared between its tasks.
pub(super) struct Fencer {
    fence: Mutex<Fence>,
    /// The addresses that the firewall must block.
    pub addresses: watch::Sender<BTreeSet<Ipv4Addr>>,
    /// Signalled whenever the fence may have changed.
    touched: watch::Sender<()>,
    /// The task that answers each member, at most one per member.
    answering: Mutex<BTreeMap<NodeId, AbortOnDropHandle<()>>>,
}

impl Fencer {
    pub fn new(fence: Fence) -> Self {
        let (addresses, touched) = (watch::Sender::new(fence.addresses()), watch::Sender::default());
        Self { fence: Mutex::new(fence), addresses, touched, answering: Mutex::default() }
    }

    pub fn state(&self) -> MutexGuard<'_, Fence> {
        self.fence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the fence from the agent's routes.
    pub fn on_routes(&self, routes: &Routes) {
        self.change(|fence| fence.on_routes(now(), routes));
    }

    pub fn freshness(&self, session: &Session) -> Freshness {
        self.state().freshness(session.agent_away())
    }

    fn change(&self, change: impl FnOnce(&mut Fence)) {
        let mut fence = self.state();
        change(&mut fence);
        send_if_changed(&self.addresses, fence.addresses());
        self.touched.send_replace(());
    }

    /// Keeps a query open to every trusted member while there is anything to ask. `blocked` is what the firewall
    /// currently blocks.
    pub async fn run(
        self: Arc<Self>,
        session: Arc<Session>,
        dialer: Arc<NodeDialer>,
        mut blocked: watch::Receiver<BTreeSet<Ipv4Addr>>,
        own_name: String,
    ) {
        let (query, mut touched) = (watch::Sender::new(Query::default()), self.touched.subscribe());
        let mut links: BTreeMap<String, AbortOnDropHandle<()>> = BTreeMap::new();
        let (mut had_agent, mut killed) = (true, BTreeMap::new());
        loop {
            // A link relayed through the agent would hang with it, so reconnect.
            let has_agent = session.agent_away().is_none();
            if std::mem::replace(&mut had_agent, has_agent) != has_agent {
                links.clear();
            }
            let routes = Arc::clone(&session.routes.borrow());
            let has_firewall = session.applied.borrow().1.firewall.is_none();
            let in_force = blocked.borrow_and_update().clone();
            self.enforce(&in_force, has_firewall, &mut killed);
            let new = self.state().query(now(), &routes, session.agent_away());
            if new.fenced != query.borrow().fenced {
                for volume in new.fenced.keys().filter(|volume| !query.borrow().fenced.contains_key(*volume)) {
                    tracing::info!(%volume, "volume has moved to another node; fenced its local pods");
                }
                session.reporter.send(Report::Fenced(own_name.clone(), new.fenced.clone()));
            }
            let mut members = if new == Query::default() { BTreeSet::new() } else { session.trusted_names() };
            members.retain(|member| routes.machine.fencing_peers.contains(member));
            // With nothing to ask or to fence, only the agent's absence can change anything as time passes.
            let is_idle = has_agent && new == Query::default() && self.state().superseded().next().is_none();
            send_if_changed(&query, new);
            links.retain(|member, _| members.contains(member));
            for member in members {
                links.entry(member.clone()).or_insert_with(|| {
                    let link = Arc::clone(&self).query_loop(Arc::clone(&dialer), has_agent, member, query.subscribe());
                    AbortOnDropHandle::new(crate::task::spawn(link))
                });
            }
            tokio::select! {
                Ok(()) = touched.changed() => {}
                Ok(()) = blocked.changed() => {}
                () = session.until_agent_away(), if is_idle => {}
                () = poll::tick(RETRY_INTERVAL), if !is_idle => {}
            }
        }
    }

    /// Kills the superseded pods that the firewall cannot block, and records which pods are fenced by either means.
    /// `killed` says when containers were found to be gone. That holds only briefly, since they may be started again.
    fn enforce(&self, blocked: &BTreeSet<Ipv4Addr>, has_firewall: bool, killed: &mut BTreeMap<String, Instant>) {
        let (mut fence, mut fenced_pods, mut containers) = (self.state(), BTreeSet::new(), Vec::new());
        for pod in fence.superseded() {
            match pod.address {
                Some(address) if blocked.contains(&address) => {}
                Some(_) if has_firewall => continue,
                _ => containers.extend(pod.containers.iter().cloned()),
            }
            fenced_pods.insert(pod.uid);
        }
        killed.retain(|id, since| containers.contains(id) && since.elapsed() < RETRY_INTERVAL / 2);
        containers.retain(|id| !killed.contains_key(id));
        if !kill_containers(&containers) {
            killed.extend(containers.into_iter().map(|id| (id, Instant::now())));
        }
        fence.set_fenced(&fenced_pods);
    }

    async fn query_loop(
        self: Arc<Self>,
        dialer: Arc<NodeDialer>,
        has_agent: bool,
        member: String,
        mut query: watch::Receiver<Query>,
    ) {
        loop {
            if let Err(error) = self.query_member(&dialer, has_agent, &member, &mut query).await {
                tracing::debug!(%member, %error, "failed to ask a member which volumes have moved");
            }
            sleep(RETRY_INTERVAL).await;
            // The agent is already dialing such a member, and a second dialer would only load the uplink.
            let (conns, deadline) = (&dialer.tunnel_conns, Instant::now() + MAX_RETRY_INTERVAL);
            let is_lost = || conns.line(&member).is_some_and(|line| !line.is_up()) && !conns.is_open(&member, false);
            while has_agent && is_lost() && Instant::now() < deadline {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn query_member(
        &self,
        dialer: &NodeDialer,
        has_agent: bool,
        member: &str,
        query: &mut watch::Receiver<Query>,
    ) -> io::Result<()> {
        let mut link = Link::new(if has_agent {
            dialer.call(member, Call::Fence).await?
        } else {
            dialer.tunnel_conns.call(member, &Call::Fence).await.ok_or(io::ErrorKind::NotConnected)?
        });
        query.mark_changed();
        loop {
            tokio::select! {
                Ok(()) = query.changed() => {
                    let new = query.borrow_and_update().clone();
                    link.send(&new).await?;
                }
                answer = link.receive::<fence::Answer>() => {
                    let answer = answer?;
                    self.change(|fence| fence.on_answer(&answer));
                }
            }
        }
    }

    /// Answers a member's queries in a task that replaces that member's previous one and stops when `until` completes.
    pub fn serve(
        &self,
        session: Arc<Session>,
        from: NodeId,
        stream: Stream,
        until: impl Future<Output = ()> + Send + 'static,
    ) {
        let Some(member) = session.tunnel_conns.name_of(from) else { return };
        let task = crate::task::spawn(async move {
            tokio::select! {
                _ = answer(&session, &member, Link::new(stream)) => {}
                () = until => {}
            }
        });
        self.answering.lock().unwrap_or_else(PoisonError::into_inner).insert(from, AbortOnDropHandle::new(task));
    }
}

async fn answer(session: &Session, member: &str, mut link: Link) -> io::Result<()> {
    let (mut routes, mut query) = (session.routes.subscribe(), Query::default());
    let (mut sent, mut reported) = (None, Generations::new());
    loop {
        let is_new_query = tokio::select! {
            new = link.receive::<Query>() => {
                (query, sent) = (new?, None);
                true
            }
            Ok(()) = routes.changed() => false,
        };
        let current = Arc::clone(&routes.borrow_and_update());
        let answer = fence::answer(&current, session.agent_away().is_none(), &query);
        if sent.as_ref() != Some(&answer) {
            link.send(&answer).await?;
            sent = Some(answer);
        }
        // Report only volumes that exist, so that a member cannot fill the agent's memory.
        let mut fenced = query.fenced.clone();
        fenced.retain(|volume, _| current.generations.contains_key(volume));
        if fenced != reported {
            session.reporter.send(Report::Fenced(member.to_owned(), fenced.clone()));
            reported = fenced;
        }
        if is_new_query {
            sleep(QUERY_INTERVAL).await;
        }
    }
}

/// JSON messages on a stream, each with a four-byte big-endian length prefix.
struct Link(Framed<Stream, LengthDelimitedCodec>);

impl Link {
    fn new(stream: Stream) -> Self {
        Self(LengthDelimitedCodec::builder().max_frame_length(MAX_FRAME_BYTES).new_framed(stream))
    }

    async fn send(&mut self, document: &(impl Serialize + Sync)) -> io::Result<()> {
        self.0.send(bytes::Bytes::from(serde_json::to_vec(document)?)).await
    }

    async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let frame = self.0.next().await.ok_or(io::ErrorKind::UnexpectedEof)??;
        Ok(serde_json::from_slice(&frame)?)
    }
}

fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, new: T) {
    sender.send_if_modified(|old| {
        let differs = *old != new;
        *old = new;
        differs
    });
}

/// Kills container processes without Docker, which may be what failed. They are found by cgroup, whose name contains
/// the container id. Returns whether any were found.
fn kill_containers(ids: &[String]) -> bool {
    let ids: Vec<_> = ids.iter().filter(|id| id.len() == CONTAINER_ID_LENGTH).collect();
    if ids.is_empty() {
        return false;
    }
    let mut has_found = false;
    for process in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let cgroups = std::fs::read_to_string(process.path().join("cgroup")).unwrap_or_default();
        if ids.iter().any(|id| cgroups.contains(id.as_str())) {
            // The process may already have exited.
            kill(Pid::from_raw(pid), Signal::SIGKILL).ok();
            has_found = true;
        }
    }
    has_found
}
