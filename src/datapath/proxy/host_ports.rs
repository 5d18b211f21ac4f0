//! Watches the ports of host programs, and keeps the [`PortHistory`] on disk.
//!
//! This runs in the data path, which knows its own sockets and opens ports also while the agent is down.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use skein_base::transport::Protocol;
use skein_io::task;
use skein_routing::Routes;
use skein_routing::host_listeners::{Ports, Tracker};
use skein_routing::port_claims::{PortClaim, PortHistory};
use skein_topology::listen::Listen;

use super::{socket_table, sockets};

/// Delay before a failed write is repeated.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The content of the file.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct State {
    listeners: Ports,
    history: PortHistory,
    /// The same on IPv6, where a program may have a port that is free on IPv4.
    ipv6_history: PortHistory,
}

pub(super) struct HostPorts {
    state: State,
    saved: watch::Sender<State>,
    tracker: Tracker,
    started: Instant,
    /// The inodes of the proxy's sockets. A closed one may live on in a UDP flow, a child process or a predecessor.
    own: BTreeSet<u64>,
    /// The claims that the routes serve.
    claims: Vec<PortClaim>,
}

impl HostPorts {
    pub fn load(file: PathBuf) -> Self {
        let read = std::fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice::<State>(&bytes)?));
        if let Some(error) = read.as_ref().err().filter(|error| error.kind() != ErrorKind::NotFound) {
            tracing::warn!(%error, "failed to read {}; a waiting Service may take a port that is free", file.display());
        }
        let (state, (own, claims)) = (read.unwrap_or_default(), Default::default());
        let (tracker, saved) = (Tracker::resume(&state.listeners), watch::Sender::new(state.clone()));
        crate::task::spawn(write_changes(file, saved.subscribe()));
        Self { state, saved, tracker, started: Instant::now(), own, claims }
    }

    /// Returns the ports of host programs.
    pub fn listeners(&self) -> &Ports {
        &self.state.listeners
    }

    /// Returns the ports that must stay closed.
    pub fn refused(&self) -> BTreeSet<Listen> {
        self.claims.iter().filter(|claim| self.state.history.is_refused(claim)).map(|claim| claim.listen).collect()
    }

    /// Returns whether `listen` must stay closed on IPv6.
    pub fn is_refused_on_ipv6(&self, listen: Listen) -> bool {
        self.claims.iter().any(|claim| claim.listen == listen && self.state.ipv6_history.is_refused(claim))
    }

    /// Records that `listen` is open on IPv6, or else that another program has it there.
    pub fn record_ipv6(&mut self, listen: Listen, is_open: bool) {
        let record = if is_open { PortHistory::on_opened } else { PortHistory::on_taken };
        for claim in self.claims.iter().filter(|claim| claim.listen == listen) {
            record(&mut self.state.ipv6_history, claim);
        }
    }

    pub fn add_own(&mut self, socket: &impl AsFd) {
        self.own.extend(rustix::fs::fstat(socket).map(|stat| stat.st_ino));
    }

    /// Takes the claims from `routes`, and returns whether they have changed.
    pub fn set_claims(&mut self, routes: &Routes) -> bool {
        self.state.history.retain(&routes.machine.claims);
        self.state.ipv6_history.retain(&routes.machine.claims);
        std::mem::replace(&mut self.claims, routes.served_claims()) != self.claims
    }

    pub fn record_open(&mut self, is_open: impl Fn(&Listen) -> bool) {
        self.claims.iter().filter(|claim| is_open(&claim.listen)).for_each(|claim| self.state.history.on_opened(claim));
    }

    /// Looks for other programs on the host whose address is `address`. Returns whether anything has changed. A Service
    /// without endpoints is checked too, or it could wait with them until the port is free.
    pub async fn scan(&mut self, address: Option<Ipv4Addr>) -> bool {
        let Ok(all) = task::blocking(socket_table::read).await else { return false };
        let (own, foreign): (Vec<_>, Vec<_>) = all.iter().partition(|socket| self.own.contains(&socket.inode));
        self.own = own.iter().map(|socket| socket.inode).collect();
        let foreign: Vec<_> = foreign.iter().map(|socket| (socket.protocol, socket.address)).collect();
        let before = self.state.clone();
        self.state.listeners = self.tracker.observe(self.started.elapsed(), &foreign);
        for claim in &self.claims {
            if self.state.history.is_undecided(claim) && is_taken(claim.listen, address, &foreign) {
                self.state.history.on_taken(claim);
            }
        }
        self.state != before
    }

    /// Has the file written in the background, since a slow disk must not hold up routes and fences.
    pub fn save(&self) {
        if *self.saved.borrow() != self.state {
            self.saved.send_replace(self.state.clone());
        }
    }
}

/// Returns whether one of the `foreign` sockets keeps `listen` from opening. Only a bind tells whether an IPv6 socket
/// covers IPv4.
fn is_taken(listen: Listen, own: Option<Ipv4Addr>, foreign: &[(Protocol, SocketAddrV4)]) -> bool {
    let (protocol, at) = listen.parts();
    let narrowest = SocketAddrV4::new(own.filter(|_| at.ip().is_unspecified()).unwrap_or(*at.ip()), at.port());
    [narrowest, SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, at.port())].iter().any(|at| foreign.contains(&(protocol, *at)))
        && sockets::bind(protocol, narrowest).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

async fn write_changes(file: PathBuf, mut states: watch::Receiver<State>) {
    while states.changed().await.is_ok() {
        let (path, state) = (file.clone(), states.borrow_and_update().clone());
        if let Ok(Err(error)) = task::blocking(move || write(&path, &state)).await {
            tracing::warn!(%error, "failed to write {}; a reboot would forget refused ports", file.display());
            tokio::time::sleep(WRITE_RETRY_INTERVAL).await;
            // Once the proxy has stopped, the file is its successor's.
            if states.has_changed().is_err() {
                return;
            }
            states.mark_changed();
        }
    }
}

fn write(path: &Path, state: &State) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(&serde_json::to_vec(state)?)?;
    file.sync_all()?;
    std::fs::rename(temporary, path)
}
