//! The web UI's port. A trusted member serves it. A worker, which must not see credentials, relays it to one.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use skein_api::{Certificate, ClientFilter, LoginCodes, Proof, Relays, Server};
use skein_auth::trust::User;
use skein_handle::Handle;
use skein_object::Key;
use skein_object::kinds::{POD, SERVICE};
use skein_state::store::{Entry, Snapshot};
use skein_web::{Histories, Web};

use crate::config::Config;

use super::admin::history;
use super::host::open_files::FileBudgets;
use super::peer::address_book::AddressBook;

/// Interval between attempts to bind a port that is taken.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of connections to the UI.
const MAX_CONNECTIONS: usize = 512;

/// The file in the data directory that holds the port that belongs to the UI.
const PORT_FILE: &str = "ui-port";

/// The UI's port, and whether it is open.
pub struct UiPort {
    node: String,
    dir: PathBuf,
    listen: Ipv4Addr,
    port: Option<u16>,
    handle: Handle,
    /// The port once it is bound, or the reason why it is not.
    state: watch::Sender<Result<u16, String>>,
}

impl UiPort {
    /// Describes the port of `config`, without binding it.
    pub fn new(config: &Config, handle: Handle) -> Self {
        let node = config.node_name.clone();
        let why = if config.ui_port.is_some() { "has not started yet" } else { "is turned off by the setting ui-port" };
        let state = watch::Sender::new(Err(format!("the web UI of node {node} {why}")));
        Self { node, dir: config.data.clone(), listen: config.listen, port: config.ui_port, handle, state }
    }

    /// Waits until the port is free, and binds it. Returns `None` if the UI is turned off.
    pub async fn bind(&self) -> Option<TcpListener> {
        let port = self.port?;
        let is_own = is_recorded(&self.dir, port);
        loop {
            let bound = match claimant(&self.handle.snapshot(), &self.node, port).filter(|_| !is_own) {
                Some(object) => Err(format!("{object} uses it")),
                None => TcpListener::bind((self.listen, port)).await.map_err(|error| error.to_string()),
            };
            let node = &self.node;
            let why = match bound {
                Ok(listener) => {
                    record(&self.dir, port);
                    drop(self.state.send_replace(Ok(port)));
                    tracing::info!(port, "serving the web UI; `agent ui` prints a login link");
                    return Some(listener);
                }
                Err(why) => format!(
                    "the web UI of node {node} cannot listen on port {port}: {why}; free the port, or choose another \
                     with --ui-port"
                ),
            };
            if self.state.send_replace(Err(why.clone())).as_ref() != Err(&why) {
                tracing::warn!("{why}");
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Makes the port the UI's for good, unless a pod has it. Called before the data path starts, which then leaves it alone.
pub fn reserve_port(config: &Config, snapshot: &Snapshot) {
    if let Some(port) = config.ui_port.filter(|port| claimant(snapshot, &config.node_name, *port).is_none()) {
        record(&config.data, port);
    }
}

/// Returns the port if it is the UI's. Browsers hold sessions for that origin, so no pod may get it.
pub fn reserved_port(config: &Config) -> Option<u16> {
    config.ui_port.filter(|port| is_recorded(&config.data, *port))
}

fn record(dir: &Path, port: u16) {
    if !is_recorded(dir, port)
        && let Err(error) = std::fs::write(dir.join(PORT_FILE), format!("{port}\n"))
    {
        tracing::warn!(%error, "failed to record the web UI's port");
    }
}

fn is_recorded(dir: &Path, port: u16) -> bool {
    std::fs::read_to_string(dir.join(PORT_FILE)).is_ok_and(|text| text.trim().parse() == Ok(port))
}

/// Returns an object that is served on the host's `port`. It goes first even if its socket is not open yet, as after
/// a reboot.
fn claimant(snapshot: &Snapshot, node: &str, port: u16) -> Option<String> {
    let has = |entry: &Entry, text: &str| entry.mentions(text);
    let sets =
        |entry: &Entry, field: &str| [',', '}'].iter().any(|end| has(entry, &format!("\"{field}\":{port}{end}")));
    let pods = snapshot.on_node(node).filter(|entry| *entry.key.kind == POD && sets(entry, "hostPort"));
    let is_external = |entry: &Entry| has(entry, "\"LoadBalancer\"") || has(entry, "\"externalIPs\"");
    let services = snapshot.list(&SERVICE, None).filter(|entry| is_external(entry) && sets(entry, "port"));
    let gateways = snapshot.kinds().filter(|kind| kind.group == "gateway.networking.k8s.io" && kind.kind == "Gateway");
    let gateways = gateways.flat_map(|kind| snapshot.list(kind, None)).filter(|entry| sets(entry, "port"));
    // Every user may hear this, so it names no object.
    pods.chain(services).chain(gateways).next().map(|entry| format!("a {}", entry.key.kind.kind))
}

/// The UI of a trusted member.
pub struct Ui {
    /// The pages and sessions.
    pub web: Arc<Web>,
    /// The port.
    pub port: UiPort,
    /// The host's address.
    pub address: watch::Receiver<AddressBook>,
}

impl Ui {
    /// Returns the port, if this agent listens on it.
    pub fn open_port(&self) -> Option<u16> {
        self.port.state.borrow().as_ref().ok().copied()
    }

    /// Returns the number of connections that the UI accepts.
    pub fn max_connections() -> usize {
        (FileBudgets::now().api / 4).min(MAX_CONNECTIONS)
    }

    /// Serves the UI until `shutdown`.
    pub async fn run(
        self: Arc<Self>,
        certificate: Certificate,
        relays: Relays,
        admits: ClientFilter,
        shutdown: CancellationToken,
    ) {
        let Some(listener) = shutdown.run_until_cancelled(self.port.bind()).await.flatten() else { return };
        let connections = Self::max_connections();
        match Server::for_site(Arc::clone(&self.web) as _, certificate).map(|it| it.with_client_filter(admits)) {
            Ok(server) => server.with_max_connections(connections).with_relays(relays).run(listener, shutdown).await,
            Err(error) => drop(self.port.state.send_replace(Err(error.to_string()))),
        }
    }
}

impl LoginCodes for Ui {
    fn issue(&self, user: &User, proof: Proof) -> Result<Value, String> {
        let mut document = self.web.issue_code(user, proof, self.port.state.borrow().clone()?);
        let host = self.address.borrow().api_host();
        document["address"] = if host.is_ipv6() { format!("[{host}]") } else { host.to_string() }.into();
        Ok(document)
    }
}

/// The histories in a data directory.
pub struct DiskHistories(pub PathBuf);

impl Histories for DiskHistories {
    fn read(&self, key: &Key) -> Result<Value, String> {
        let history = history::read(&self.0, key).map_err(|error| format!("{error:#}"))?;
        serde_json::to_value(history).map_err(|error| error.to_string())
    }

    fn revert(&self, key: &Key, current: &Value, change: &str, force: bool) -> Result<Value, String> {
        history::revert(&self.0, key, current, change, force).map_err(|error| format!("{error:#}"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use skein_base::ids::{Revision, Uid};

    use super::*;

    #[test]
    fn host_ports_and_load_balancers_keep_their_port() {
        let mut snapshot = Snapshot::default();
        let pod = json!({"nodeName": "n1", "containers": [{"ports": [{"hostPort": 7001}]}]});
        let balancer = json!({"type": "LoadBalancer", "ports": [{"port": 7002, "protocol": "TCP"}]});
        let internal = json!({"type": "ClusterIP", "ports": [{"port": 7003}]});
        for (kind, name, spec) in [(&POD, "a", pod), (&SERVICE, "b", balancer), (&SERVICE, "c", internal)] {
            let (key, revision) = (Key::new(kind, "default", name), Revision(snapshot.revision().0 + 1));
            let uid = Uid::derived(&[name.as_bytes()]).to_string();
            let entry =
                Entry::of(key.clone(), revision, &json!({"metadata": {"name": name, "uid": uid}, "spec": spec}));
            snapshot.publish(&key, Some(Arc::new(entry)), revision);
        }
        let claimed = |node| [7001, 7002, 7003, 700].map(|port| claimant(&snapshot, node, port).is_some());
        assert_eq!([claimed("n1"), claimed("n2")], [[true, true, false, false], [false, true, false, false]]);
    }
}
