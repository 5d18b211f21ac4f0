//! The receiving end of cross-node connections: connects other nodes' calls to local pods.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use skein_base::transport::Protocol;
use skein_io::{Call, Stream};
use skein_routing::policy::GATEWAY;

use super::access::{Access, Caller, Origin};
use super::datagrams::{self, IdleTimer};
use super::dial::{DIALLED, FORBIDDEN};
use super::relay::reset;
use super::shared::{Config, LogLimiter};
use super::socket_options::prepare;
use super::tunnel::tunnel;

/// Serves calls from other nodes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Exit(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    config: Config,
    access: Arc<Access>,
    permits: Arc<Semaphore>,
    tasks: TaskTracker,
    /// Cancelled to abort all open connections.
    abort: CancellationToken,
    log_limiter: LogLimiter,
}

impl Exit {
    /// Creates an exit to the pods of `config.own_pods`, without NetworkPolicy enforcement.
    pub fn new(config: Config) -> Self {
        let access = Access::new(config.pods, config.own_pods, None, watch::channel(Arc::default()).1);
        Self::with_access(config, Arc::new(access))
    }

    pub(super) fn with_access(config: Config, access: Arc<Access>) -> Self {
        let (permits, tasks) = (Arc::new(Semaphore::new(config.exits)), TaskTracker::new());
        Self(Arc::new(Inner {
            config,
            access,
            permits,
            tasks,
            abort: CancellationToken::new(),
            log_limiter: LogLimiter::default(),
        }))
    }

    /// Serves a call from an unknown node; see [`Exit::serve_from`].
    pub fn serve(&self, call: &Call, stream: Stream) {
        self.serve_from(Caller::default(), call, stream);
    }

    /// Serves a call from the node `caller` in its own task. If the call cannot be served, or is not a traffic call,
    /// the stream is dropped, which signals the failure to the caller.
    pub fn serve_from(&self, caller: Caller<'_>, call: &Call, stream: Stream) {
        let inner = Arc::clone(&self.0);
        let (protocol, claimed, address) = match *call {
            // Older agents do not identify the client.
            Call::Tcp(address) => (Protocol::Tcp, Ipv4Addr::UNSPECIFIED, address),
            Call::Udp(address) => (Protocol::Udp, Ipv4Addr::UNSPECIFIED, address),
            Call::For { client, protocol, to } => (protocol, client, to),
            _ => return,
        };
        let client = inner.access.origin(caller, claimed, protocol, address);
        if !inner.config.own_pods.contains(address.ip()) {
            tracing::debug!(%address, "dropping call for a pod that is not on this node");
            return;
        }
        if inner.tasks.is_closed() {
            return;
        }
        let Ok(permit) = Arc::clone(&inner.permits).try_acquire_owned() else {
            let limit = inner.config.exits;
            inner.log_limiter.log("exits", || tracing::warn!(limit, "too many connections from other nodes"));
            return;
        };
        let tasks = inner.tasks.clone();
        tasks.spawn(async move {
            let served = match protocol {
                _ if inner.access.check(protocol, client.identity, address).is_err() => forbid(stream).await,
                Protocol::Tcp => inner.tcp(client, address, stream).await,
                Protocol::Udp => inner.udp(client, address, stream).await,
            };
            if let Err(error) = served {
                tracing::debug!(%address, %error, "a connection from another node ended early");
            }
            drop(permit);
        });
    }

    /// Waits for `shutdown`, drains connections for a while, and aborts the rest.
    pub async fn run(self, shutdown: CancellationToken) {
        shutdown.cancelled().await;
        let Inner { tasks, abort, config, .. } = &*self.0;
        tasks.close();
        if timeout(config.drain, tasks.wait()).await.is_err() {
            abort.cancel();
            tasks.wait().await;
        }
    }
}

impl Inner {
    async fn tcp(&self, origin: Origin, address: SocketAddrV4, mut stream: Stream) -> io::Result<()> {
        let mut pod = self.with_timeout(self.access.tcp(origin, address)).await?;
        let client = origin.identity;
        prepare(&pod);
        self.with_timeout(send_dialled(&mut stream)).await?;
        // Recheck the policy on route changes: a gateway would keep sending new requests over its pooled connection.
        let mut routes = self.access.routes_rx.clone();
        let forbidden =
            async { routes.wait_for(|routes| !routes.policy.allows(Protocol::Tcp, client, address)).await.is_ok() };
        tokio::select! {
            ended = tunnel(&mut pod, stream) => return ended,
            true = forbidden, if client == GATEWAY => {}
            () = self.abort.cancelled() => {}
        }
        reset(&pod);
        Ok(())
    }

    async fn udp(&self, origin: Origin, address: SocketAddrV4, mut stream: Stream) -> io::Result<()> {
        let pod = self.with_timeout(self.access.udp(origin, address)).await?;
        self.with_timeout(send_dialled(&mut stream)).await?;
        tokio::select! {
            ended = forward_datagrams(&pod, stream, self.config.udp_idle) => ended,
            () = self.abort.cancelled() => Ok(()),
        }
    }

    async fn with_timeout<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        timeout(self.config.dial_timeout, work).await?
    }
}

async fn forbid(mut stream: Stream) -> io::Result<()> {
    stream.write_u8(FORBIDDEN).await?;
    stream.shutdown().await
}

async fn send_dialled(stream: &mut Stream) -> io::Result<()> {
    stream.write_u8(DIALLED).await?;
    stream.flush().await
}

/// Forwards datagrams in both directions until the flow has been idle for `idle`.
async fn forward_datagrams(pod: &UdpSocket, stream: Stream, idle: Duration) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let idle_timer = IdleTimer::new(idle);
    let to_pod = async {
        loop {
            let datagram = datagrams::read(&mut reader).await?;
            idle_timer.touch();
            pod.send(&datagram).await?;
        }
    };
    let from_pod = async {
        loop {
            pod.readable().await?;
            if let Some(datagram) = datagrams::receive(pod)? {
                idle_timer.touch();
                datagrams::write(&mut writer, &datagram).await?;
            }
        }
    };
    tokio::select! {
        ended = to_pod => ended,
        ended = from_pod => ended,
        () = idle_timer.expired() => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use skein_routing::Routes;
    use skein_routing::policy::{AllowRule, PodRules, Policy};

    use crate::proxy::access::v4;

    use super::*;

    /// Calls a pod on n1 from n2 on behalf of `client`. The pod only admits `admitted`. Loopback stands in for the pod
    /// range.
    async fn call(client: [u8; 4], admitted: [u8; 4]) -> u8 {
        let range = |text: &str| text.parse::<ipnet::Ipv4Net>().unwrap();
        let (pods, own_pods) = (range("127.240.0.0/16"), range("127.240.1.0/24"));
        let pod = TcpListener::bind("127.240.1.3:0").await.unwrap();
        let (to, admitted) = (v4(pod.local_addr().unwrap()), u32::from_be_bytes(admitted));
        let pod_rules = PodRules { ingress: Some(vec![AllowRule { peers: 0, ports: None }]), egress: None };
        let policy = Policy {
            guarded: Some(own_pods),
            pods: [(*to.ip(), pod_rules)].into(),
            peers: vec![vec![(admitted, admitted)]],
            ..Policy::default()
        };
        let pod_ranges = [1, 2, 3].map(|n| (range(&format!("127.240.{n}.0/24")), format!("n{n}"))).into();
        let routes = watch::Sender::new(Arc::new(Routes { policy: Arc::new(policy), pod_ranges, ..Routes::default() }));
        let access = Access::new(pods, own_pods, None, routes.subscribe()).with_services(range("127.96.0.0/16"));
        let exit = Exit::with_access(Config { pods, own_pods, ..Config::default() }, Arc::new(access));
        let (mut ours, theirs) = tokio::io::duplex(64);
        exit.serve_from(
            Caller { name: Some("n2"), is_trusted: false },
            &Call::For { client: client.into(), protocol: Protocol::Tcp, to },
            Box::new(theirs),
        );
        ours.read_u8().await.unwrap()
    }

    #[tokio::test]
    async fn a_caller_cannot_name_a_client_of_another_node() {
        const ADMITTED: [u8; 4] = [127, 240, 3, 9];
        // The target's node, the target itself, and a pod of a third node.
        for forged in [[127, 240, 1, 0], [127, 240, 1, 3], ADMITTED] {
            assert_eq!(call(forged, ADMITTED).await, FORBIDDEN, "{forged:?}");
        }
        let dns = [127, 96, 0, 10];
        assert_eq!(call(dns, dns).await, FORBIDDEN);
        // The caller's pod, the caller itself, its gateway, and a client outside the cluster.
        for genuine in [[127, 240, 2, 9], [127, 240, 2, 0], GATEWAY.octets(), [192, 0, 2, 7]] {
            assert_eq!(call(genuine, genuine).await, DIALLED, "{genuine:?}");
        }
    }
}
