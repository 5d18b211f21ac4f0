//! The web UI's port. A trusted member serves it. A worker, which must not see credentials, relays it to one.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use skein_api::{Certificate, ClientFilter, LoginCodes, Proof, Relays, Server};
use skein_auth::trust::User;
use skein_config::Config;
use skein_host::address_book::AddressBook;
use skein_host::open_files::FileBudgets;
use skein_host::reserved_ports::{UI_FILE, claimant, is_recorded, record};
use skein_node_handle::Handle;
use skein_object::Key;
use skein_web::{Histories, Web};

use crate::admin::history;

/// Interval between attempts to bind a port that is taken.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of connections to the UI.
const MAX_CONNECTIONS: usize = 512;

/// The UI's port, and whether it is open.
pub struct UiPort {
    node: String,
    file: PathBuf,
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
        Self { node, file: config.data.join(UI_FILE), listen: config.listen, port: config.ui_port, handle, state }
    }

    /// Waits until the port is free, and binds it. Returns `None` if the UI is turned off.
    pub async fn bind(&self) -> Option<TcpListener> {
        let port = self.port?;
        let is_own = is_recorded(&self.file, port);
        loop {
            let bound = match claimant(&self.handle.snapshot(), &self.node, port).filter(|_| !is_own) {
                Some(object) => Err(format!("{object} uses it")),
                None => TcpListener::bind((self.listen, port)).await.map_err(|error| error.to_string()),
            };
            let node = &self.node;
            let why = match bound {
                Ok(listener) => {
                    record(&self.file, port);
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
    fn issue(&self, user: &User, proof: Proof, lifetime: Duration) -> Result<Value, String> {
        let mut document = self.web.issue_code(user, proof, lifetime, self.port.state.borrow().clone()?);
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
