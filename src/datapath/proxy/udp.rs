//! UDP proxying: one flow per client, which ends after an idle timeout.

use std::collections::BTreeMap;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use skein_topology::listen::Listen;

use super::access::Client;
use super::datagrams::{self, IdleTimer};
use super::dial::record_failure;
use super::dispatch::{Disposition, dispatch};
use super::flow::{FlowSender, LocalFlow, RemoteFlow, ReplyPath, is_sent};
use super::shared::Shared;
use super::target::{Pick, Target};

/// Delay after an error on the listening socket.
const ERROR_DELAY: Duration = Duration::from_millis(10);
/// Maximum datagrams queued per client for another node. Further ones are dropped, as UDP allows.
const MAX_QUEUED_DATAGRAMS: usize = 64;

/// Forwards the datagrams that arrive on `listen`.
#[inline(never)]
pub(super) fn spawn(socket: Arc<UdpSocket>, listen: Listen, shared: Arc<Shared>) -> tokio::task::JoinHandle<()> {
    crate::task::spawn(serve(socket, listen, shared))
}

async fn serve(socket: Arc<UdpSocket>, listen: Listen, shared: Arc<Shared>) {
    let mut listener = Listener {
        socket: Arc::clone(&socket),
        listen,
        shared,
        flows: BTreeMap::new(),
        tasks: JoinSet::new(),
        next: 0,
    };
    loop {
        tokio::select! {
            Some(ended) = listener.tasks.join_next() => {
                // An aborted task has already been replaced.
                if let Ok(ended) = ended {
                    listener.ended(ended).await;
                }
            }
            received = socket.async_io(Interest::READABLE, || datagrams::accept(&socket)) => match received {
                Ok((from, to, datagram)) => {
                    let client = listener.shared.access.client(from, SocketAddr::new(to, listen.parts().1.port()));
                    listener.forward(client, &datagram, Vec::new()).await;
                }
                Err(error) => {
                    tracing::debug!(%error, "receiving failed");
                    sleep(ERROR_DELAY).await;
                }
            },
        }
    }
}

struct Listener {
    socket: Arc<UdpSocket>,
    listen: Listen,
    shared: Arc<Shared>,
    flows: BTreeMap<Client, Flow>,
    /// The tasks that forward replies. Dropping the set aborts them.
    tasks: JoinSet<FlowEnd>,
    next: u64,
}

struct Flow {
    number: u64,
    target: Arc<Target>,
    address: SocketAddrV4,
    sender: FlowSender,
    idle_timer: Arc<IdleTimer>,
    task: AbortHandle,
    _permit: OwnedSemaphorePermit,
}

/// The result of a finished flow.
struct FlowEnd {
    client: Client,
    number: u64,
    /// Datagrams to send to another endpoint, because this one was never reached.
    undelivered: Vec<Vec<u8>>,
    /// Endpoints that have already failed for them.
    tried: Vec<SocketAddrV4>,
}

impl Listener {
    /// Forwards a datagram in the client's flow, or in a new one if there is none or its endpoint is gone.
    async fn forward(&mut self, client: Client, datagram: &[u8], mut tried: Vec<SocketAddrV4>) {
        if let Some(flow) = self.flows.get(&client) {
            if flow.target.backends().endpoints.iter().all(|endpoint| endpoint.address != flow.address) {
                self.end(client);
            } else if flow.sender.send(datagram) {
                return flow.idle_timer.touch();
            } else {
                // The channel to a remote flow closes when the flow has just ended, which is not a failure.
                if let FlowSender::Local(_) = flow.sender {
                    // An earlier datagram was answered with `port unreachable`.
                    flow.target.failed(flow.address);
                    tried.push(flow.address);
                }
                self.end(client);
            }
        }
        let Some(Disposition::Service(target, Client { identity, .. })) = dispatch(&self.shared, self.listen, client)
        else {
            return;
        };
        while let Some(pick) = target.pick(*client.from.ip(), &tried) {
            tried.push(pick.address);
            let Some(permit) = self.acquire_slot(client) else { return };
            if self.shared.remote_node(&pick).is_some() {
                return self.start_remote((client, identity), datagram, pick, tried, permit);
            }
            match self.shared.access.udp(identity.into(), pick.address).await {
                Ok(server) if is_sent(&server.send(datagram).await) => {
                    return self.start_local(client, server, pick, permit);
                }
                Ok(_) => pick.failed(),
                Err(error) => record_failure(&pick, &error),
            }
        }
    }

    /// Acquires a flow slot, evicting this listener's longest-idle flow if necessary. An address that holds most of the
    /// flows loses one of its own.
    fn acquire_slot(&mut self, new: Client) -> Option<OwnedSemaphorePermit> {
        if let Some(permit) = self.shared.flow(self.flows.len()) {
            return Some(permit);
        }
        let place = self.listen;
        self.shared.log_limiter.log("flows", || tracing::warn!(%place, "too many UDP flows; evicting the oldest"));
        let is_own = |client: &Client| client.from.ip() == new.from.ip();
        let has_majority = self.flows.keys().filter(|client| is_own(client)).count() * 2 > self.flows.len();
        let spare = self.flows.iter().filter(|(client, _)| !has_majority || is_own(client));
        let oldest = spare.min_by_key(|(_, flow)| flow.idle_timer.last_active());
        let client = oldest.map(|(client, _)| *client)?;
        self.end(client);
        self.shared.flow(0)
    }

    fn start_local(&mut self, client: Client, server: UdpSocket, pick: Pick, permit: OwnedSemaphorePermit) {
        let (address, server, reply_path) = (pick.address, Arc::new(server), self.reply_path(client, pick));
        let (idle_timer, target) = (Arc::clone(&reply_path.idle_timer), Arc::clone(&reply_path.pick.target));
        let local_flow = LocalFlow { server: Arc::clone(&server), reply_path };
        let number = self.number();
        let task = self.tasks.spawn(async move {
            local_flow.run().await;
            FlowEnd { client, number, undelivered: Vec::new(), tried: Vec::new() }
        });
        let flow =
            Flow { number, target, address, sender: FlowSender::Local(server), idle_timer, task, _permit: permit };
        self.flows.insert(client, flow);
    }

    fn start_remote(
        &mut self,
        (client, identity): (Client, std::net::Ipv4Addr),
        datagram: &[u8],
        pick: Pick,
        tried: Vec<SocketAddrV4>,
        permit: OwnedSemaphorePermit,
    ) {
        let (inbox_tx, inbox) = mpsc::channel(MAX_QUEUED_DATAGRAMS);
        let sender = FlowSender::Remote(inbox_tx);
        sender.send(datagram);
        let (address, reply_path) = (pick.address, self.reply_path(Client { identity, ..client }, pick));
        let (idle_timer, target) = (Arc::clone(&reply_path.idle_timer), Arc::clone(&reply_path.pick.target));
        let remote_flow = RemoteFlow { shared: Arc::clone(&self.shared), inbox, reply_path };
        let number = self.number();
        let task = self.tasks.spawn(async move {
            let undelivered = remote_flow.run().await;
            FlowEnd { client, number, undelivered, tried }
        });
        self.flows.insert(client, Flow { number, target, address, sender, idle_timer, task, _permit: permit });
    }

    fn reply_path(&self, client: Client, pick: Pick) -> ReplyPath {
        let idle_timer = Arc::new(IdleTimer::new(self.shared.config.udp_idle));
        ReplyPath { client, listener: Arc::clone(&self.socket), idle_timer, pick }
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn end(&mut self, client: Client) {
        if let Some(flow) = self.flows.remove(&client) {
            flow.task.abort();
        }
    }

    async fn ended(&mut self, ended: FlowEnd) {
        let FlowEnd { client, number, undelivered, tried } = ended;
        if self.flows.get(&client).is_some_and(|flow| flow.number == number) {
            self.flows.remove(&client);
        }
        for datagram in undelivered {
            self.forward(client, &datagram, tried.clone()).await;
        }
    }
}
