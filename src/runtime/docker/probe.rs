//! Runs single probe attempts. Messages match those of Kubernetes, which come from Go's libraries.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use skein_io::Streams;
use skein_kubelet::action::{Observation, PodEvent, PodRef, ProbeHandler, ProbeKind, ProbeSpec};

use super::error::Error;
use super::freezer::Thawed;
use super::probe_dial::{dial, join_host_port};
use super::{Engine, lock, options, probe_grpc, probe_http};

/// Maximum output kept from an exec probe, as in the kubelet (pkg/probe/exec).
const OUTPUT_LIMIT: usize = 10 * 1024;
/// Maximum number of probes in flight on an [`Executor`]. A longer burst would delay the heartbeats on its thread.
const MAX_LIGHT_PROBES: usize = 32;
/// Maximum size of the path and headers of a light probe.
const MAX_LIGHT_REQUEST_BYTES: usize = 1024;

/// A runtime that takes a few light probes. All others run on the worker pool.
pub struct Executor {
    runtime: Handle,
    slots: Arc<Semaphore>,
}

impl Executor {
    pub fn new(runtime: Handle) -> Self {
        Self { runtime, slots: Arc::new(Semaphore::new(MAX_LIGHT_PROBES)) }
    }

    fn admit(&self, kind: ProbeKind, handler: &ProbeHandler) -> Option<(&Handle, OwnedSemaphorePermit)> {
        let is_light = match handler {
            ProbeHandler::Tcp { .. } => true,
            ProbeHandler::Http { https: false, path, headers, .. } => {
                let header_bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
                path.len() + header_bytes <= MAX_LIGHT_REQUEST_BYTES
            }
            _ => false,
        };
        if !is_light || is_hook(kind) {
            return None;
        }
        Some((&self.runtime, Arc::clone(&self.slots).try_acquire_owned().ok()?))
    }
}

fn is_hook(kind: ProbeKind) -> bool {
    matches!(kind, ProbeKind::PostStart | ProbeKind::PreStop)
}

/// Starts a task that tries a probe once and reports.
pub fn start(engine: &Arc<Engine>, pod: PodRef, spec: ProbeSpec) {
    let (runtime, slot) =
        engine.probe_executor.get().and_then(|light| light.admit(spec.id.probe, &spec.handler)).unzip();
    let shared = Arc::clone(engine);
    let task = async move {
        shared.shutdown.run_until_cancelled(run(&shared, pod, spec)).await;
        drop(slot);
    };
    engine.tasks.spawn_on(task, runtime.unwrap_or(&engine.executor));
}

async fn run(engine: &Arc<Engine>, pod: PodRef, spec: ProbeSpec) {
    if spec.handler == ProbeHandler::ImageHealthcheck {
        // The rare futures are boxed, because each probe allocates and copies the largest.
        return Box::pin(look_up_healthcheck(engine, pod, spec)).await;
    }
    let hook = is_hook(spec.id.probe);
    // The disk may hang, and the thread of an `Executor` must not.
    let may_freeze = async || tokio::fs::try_exists(engine.dir(pod.uid).persistent()).await.unwrap_or(false);
    let waits = (hook || engine.freeze_lock.try_read().is_err()) && may_freeze().await;
    let thawed = if waits { Some(engine.wait_for_thaw().await) } else { None };
    let freezes = engine.freezes.load(Ordering::Relaxed);
    let mut started = Instant::now();
    let mut tried = try_once(engine, &spec, thawed).await;
    // Retry a failure that a concurrent freeze may have caused.
    if tried.is_err() && !hook && engine.freezes.load(Ordering::Relaxed) != freezes && may_freeze().await {
        let thawed = engine.wait_for_thaw().await;
        started = Instant::now();
        tried = try_once(engine, &spec, Some(thawed)).await;
    }
    let (ok, message) = match tried {
        Ok(message) => (true, message),
        // A daemon failure says nothing about the container. A `Down` or `Listed` observation follows and resolves the
        // probe.
        Err(Failure::Daemon(error)) if !hook => return engine.relist_if_unknown(&error),
        Err(failure) => (false, failure.to_string()),
    };
    lock(&engine.inventory).count_probe(pod.uid, &spec.id, ok, started.elapsed());
    // Bypass the report ordering: a listing cannot contradict a probe result.
    let event = PodEvent::Probed { id: spec.id, ok, message };
    engine.reporter.send(Observation::Pod { pod, event }).await;
}

async fn look_up_healthcheck(engine: &Engine, pod: PodRef, spec: ProbeSpec) {
    let found = async { options::image_healthcheck(&engine.client()?, &spec.container).await }.await;
    let event = match found {
        Ok(check) => PodEvent::ImageHealthcheck { id: spec.id, check },
        Err(error) if error.is_outcome_unknown() => return engine.relist_if_unknown(&error),
        Err(error) => PodEvent::Probed { id: spec.id, ok: false, message: error.to_string() },
    };
    engine.reporter.send(Observation::Pod { pod, event }).await;
}

/// The cause of a failed probe.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The container failed the probe or did not respond.
    #[error("{0}")]
    Container(String),
    /// The daemon was down or hung, so the probe did not run.
    #[error("{0}")]
    Daemon(Error),
}

async fn try_once(engine: &Engine, spec: &ProbeSpec, thawed: Option<Thawed>) -> Result<String, Failure> {
    let thawed = thawed.filter(|_| matches!(spec.handler, ProbeHandler::Exec { .. }));
    let result = match &spec.handler {
        ProbeHandler::Http { https, host, port, path, headers } => {
            let url = probe_http::Url { https: *https, host: host.clone(), port: *port, path: path.clone() };
            if is_hook(spec.id.probe) {
                probe_http::call_hook(url, headers, spec.timeout).await
            } else {
                probe_http::get(url, headers, spec.timeout).await
            }
        }
        ProbeHandler::Tcp { host, port } => tcp(host, *port, spec.timeout).await,
        ProbeHandler::Grpc { host, port, service } => {
            Box::pin(probe_grpc::check(host, *port, service, spec.timeout)).await
        }
        ProbeHandler::Exec { command } => return Box::pin(exec(engine, spec, command, thawed)).await,
        ProbeHandler::ImageHealthcheck => Err("a lookup is not a probe".into()),
    };
    result.map_err(Failure::Container)
}

async fn tcp(host: &str, port: u16, limit: Duration) -> Result<String, String> {
    match timeout(limit, dial(host, port)).await {
        Ok(dialled) => dialled.map(|_| String::new()),
        Err(_) => Err(format!("dial tcp {}: i/o timeout", join_host_port(host, port))),
    }
}

async fn exec(
    engine: &Engine,
    spec: &ProbeSpec,
    command: &[String],
    thawed: Option<Thawed>,
) -> Result<String, Failure> {
    let client = engine.client().map_err(Failure::Daemon)?;
    let (limit, streams) = (spec.timeout, Streams { stdout: true, stderr: true, ..Streams::default() });
    let run = async {
        let id = client.create_exec(&spec.container, command.to_vec(), streams).await?;
        if let Some(thawed) = thawed {
            thawed.send(id.clone()).ok();
        }
        client.run_exec(&id, OUTPUT_LIMIT).await
    };
    match timeout(limit, run).await {
        Ok(Ok((code, output))) => {
            let output = String::from_utf8_lossy(&output).into_owned();
            if code == 0 { Ok(output) } else { Err(Failure::Container(output)) }
        }
        Ok(Err(error)) if error.is_outcome_unknown() => Err(Failure::Daemon(error)),
        Ok(Err(error)) => Err(Failure::Container(error.to_string())),
        Err(_) => {
            let message = format!("command timed out: {:?} timed out after {limit:?}", command.join(" "));
            Err(Failure::Container(message))
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;
    use tokio_util::sync::CancellationToken;

    use skein_base::ids::Uid;
    use skein_kubelet::action::ProbeId;

    use super::super::{Config, Docker};
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    #[tokio::test]
    async fn tcp_probe_detects_a_listener() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(tcp("127.0.0.1", port, TIMEOUT).await, Ok(String::new()));
        drop(listener);
        let refused = format!("dial tcp 127.0.0.1:{port}: connect: connection refused");
        assert_eq!(tcp("127.0.0.1", port, TIMEOUT).await, Err(refused));
        assert_eq!(
            tcp("no.such.host.invalid", 1, TIMEOUT).await,
            Err("dial tcp: lookup no.such.host.invalid: no such host".into())
        );
    }

    #[tokio::test]
    async fn network_probes_work_without_daemon_and_exec_probes_get_no_result() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (out, mut observations) = mpsc::channel(4);
        let config = Config {
            pids_limit: None,
            socket: "/nonexistent/docker.sock".into(),
            dir: "unused".into(),
            node: "n1".into(),
            bridge: "none".into(),
            pod_range: "10.240.1.0/24".parse().unwrap(),
        };
        let docker = Docker::new(config, out, CancellationToken::new());
        let pod = PodRef { namespace: "default".into(), name: "web".into(), uid: Uid([1; 16]) };
        let mut try_it = async |probe, handler| {
            let id = ProbeId { container: "web".into(), attempt: 0, probe };
            let spec = ProbeSpec { id, container: "c1".into(), handler, timeout: TIMEOUT };
            run(&docker.engine, pod.clone(), spec).await;
            match observations.try_recv().ok()? {
                Observation::Pod { event: PodEvent::Probed { ok, .. }, .. } => Some(ok),
                other => panic!("{other:?}"),
            }
        };
        let tcp = ProbeHandler::Tcp { host: "127.0.0.1".into(), port };
        let exec = ProbeHandler::Exec { command: vec!["ok".into()] };
        assert_eq!(try_it(ProbeKind::Readiness, tcp.clone()).await, Some(true));
        assert_eq!(try_it(ProbeKind::Liveness, exec.clone()).await, None, "an exec probe needs the daemon");
        assert_eq!(try_it(ProbeKind::PreStop, exec).await, Some(false), "a hook is not tried again");
        drop(listener);
        assert_eq!(try_it(ProbeKind::Readiness, tcp).await, Some(false));
    }

    #[tokio::test]
    async fn executor_takes_a_bounded_number_of_light_probes() {
        let (executor, tcp) = (Executor::new(Handle::current()), ProbeHandler::Tcp { host: String::new(), port: 80 });
        assert!(executor.admit(ProbeKind::PreStop, &tcp).is_none());
        assert!(executor.admit(ProbeKind::Liveness, &ProbeHandler::Exec { command: Vec::new() }).is_none());
        for (path, is_light) in [("/".into(), true), ("/".repeat(2_000), false)] {
            let http = ProbeHandler::Http { https: false, host: String::new(), port: 80, path, headers: Vec::new() };
            assert_eq!(executor.admit(ProbeKind::Liveness, &http).is_some(), is_light);
        }
        for _ in 0..2 {
            let burst: Vec<_> = (0..100).map(|_| executor.admit(ProbeKind::Liveness, &tcp)).collect();
            assert_eq!(burst.iter().flatten().count(), MAX_LIGHT_PROBES);
        }
    }
}
