//! Keeps a data path running, and its routes up to date.

use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use ipnet::Ipv4Net;
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::datapath::{Door, Order, Report, receive, send};
use crate::handle::Handle;
use crate::mesh::Directory;
use crate::routing::Routes;
use crate::routing::delta::Delta;
use crate::routing::http::Web;
use crate::routing::machine::Machine;
use crate::routing::policy::Policy;
use crate::runtime::Traffic;

use super::{Followed, Steward, follow};

/// How long a container waits for the data path.
const PATIENCE: Duration = Duration::from_secs(2);
/// Between two starts of one.
const PAUSE: Duration = Duration::from_millis(200);

pub struct Feed {
    handle: Handle,
    members: watch::Receiver<Arc<Directory>>,
    web: Followed<Web>,
    policy: Followed<Policy>,
    machine: Followed<Machine>,
    /// How often it was asked that all be in force, and up to which of those times it is.
    asked: watch::Sender<u64>,
    answered: watch::Sender<u64>,
}

impl Feed {
    pub fn new(
        handle: Handle,
        members: watch::Receiver<Arc<Directory>>,
        node: &str,
        own_pods: Ipv4Net,
        dns: Ipv4Addr,
    ) -> Self {
        let (node, same) = (node.to_owned(), node.to_owned());
        Self {
            web: follow(&handle, Web::of),
            policy: follow(&handle, move |reader| Policy::of(reader, &node, own_pods, dns)),
            machine: follow(&handle, move |reader| Machine::of(reader, &same)),
            handle,
            members,
            asked: watch::Sender::default(),
            answered: watch::Sender::default(),
        }
    }

    /// Begins with the data path that is attached, and starts another whenever one ends.
    pub async fn run(self: Arc<Self>, door: Door, mut attached: UnixStream, steward: Arc<Steward>) {
        loop {
            let ((reader, writer), applied) = (attached.split(), Notify::new());
            let Err(mut error) = tokio::try_join!(self.tell(writer, &applied), hear(reader, &applied, &steward)) else {
                return;
            };
            drop(attached);
            let mut pause = PAUSE;
            attached = loop {
                tracing::error!(%error, "there is no data path: one is started");
                sleep(pause).await;
                match door.attach().await {
                    Ok(attached) => break attached,
                    Err(why) => (error, pause) = (why, (pause * 2).min(PAUSE * 50)),
                }
            };
        }
    }

    async fn tell(&self, mut writer: WriteHalf<'_>, applied: &Notify) -> io::Result<()> {
        let (mut services, mut members, mut asked) =
            (self.handle.routes(), self.members.clone(), self.asked.subscribe());
        let (mut web, mut policy, mut machine) =
            (self.web.value.clone(), self.policy.value.clone(), self.machine.value.clone());
        let (mut told, mut known) = (None, Arc::default());
        // Until the node has routes, those that the data path has are better than none.
        services.changed().await.ok();
        loop {
            let (round, directory) = (*asked.borrow_and_update(), latest(&mut members));
            if directory != known {
                send(&mut writer, &Order::Members(Arc::clone(&directory))).await?;
                known = directory;
            }
            if let (Some(web), Some(policy), Some(machine)) =
                (latest(&mut web), latest(&mut policy), latest(&mut machine))
            {
                let routes = Routes { web, policy, machine, ..Arc::unwrap_or_clone(latest(&mut services)) };
                let delta = Delta::between(told.as_ref().unwrap_or(&Routes::default()), &routes);
                if told.replace(routes).is_none() || delta != Delta::default() {
                    send(&mut writer, &Order::Routes(Box::new(delta))).await?;
                    applied.notified().await;
                }
                self.answered.send_replace(round);
            }
            tokio::select! {
                Ok(()) = services.changed() => {}
                Ok(()) = members.changed() => {}
                Ok(()) = web.changed() => {}
                Ok(()) = policy.changed() => {}
                Ok(()) = machine.changed() => {}
                _ = asked.changed() => {}
            }
        }
    }
}

fn latest<T: Clone>(watched: &mut watch::Receiver<T>) -> T {
    watched.borrow_and_update().clone()
}

async fn hear(mut reader: ReadHalf<'_>, applied: &Notify, steward: &Steward) -> io::Result<()> {
    loop {
        match receive(&mut reader).await? {
            Report::Applied => applied.notify_one(),
            Report::Tunnel(has) => steward.state.send_modify(|(tunnel, _)| *tunnel = Some(has)),
            Report::Troubles(new) => steward.state.send_modify(|(_, troubles)| *troubles = new),
            Report::Demand(services) => steward.demand.send_modify(|all| all.extend(services)),
            Report::Log(line) => drop(io::stderr().write_all(line.as_bytes())),
        }
    }
}

impl Traffic for Feed {
    fn settled(&self) -> BoxFuture<'_, ()> {
        let now = Some(self.handle.snapshot().revision());
        let settled = async move {
            self.policy.seen.clone().wait_for(|seen| *seen >= now).await.ok();
            self.asked.send_modify(|round| *round += 1);
            let round = *self.asked.borrow();
            self.answered.subscribe().wait_for(|answered| *answered >= round).await.ok();
        };
        timeout(PATIENCE, settled).map(drop).boxed()
    }
}
