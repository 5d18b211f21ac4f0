//! The no-op runtime of a witness, which runs no pods and so needs no Docker.

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;

use skein_io::stats::{Detail, NodeStats};
use skein_io::task;
use skein_io::{LogOptions, LogStream, Logs, Meters, Session, SessionChannel, Sessions};
use skein_kubelet::action::{Action, Observation, RuntimeInfo, architecture};

use super::Runtime;

/// A runtime that runs no pods.
#[derive(Debug)]
pub struct NoopRuntime;

impl NoopRuntime {
    /// Creates the runtime and immediately reports an empty listing. `observations` must have free capacity.
    pub fn new(observations: &mpsc::Sender<Observation>) -> Self {
        // The receiver is gone only when the agent stops.
        let _ = observations.try_send(Observation::Listed { pods: Vec::new(), info: info() });
        Self
    }
}

fn info() -> RuntimeInfo {
    let kernel = nix::sys::utsname::uname().map(|name| name.release().to_string_lossy().into_owned());
    RuntimeInfo {
        version: "witness://".into(),
        kernel: kernel.unwrap_or_default(),
        architecture: architecture(std::env::consts::ARCH).into(),
        operating_system: "linux".into(),
        cpus: std::thread::available_parallelism().ok().and_then(|n| u32::try_from(n.get()).ok()).unwrap_or_default(),
        ..RuntimeInfo::default()
    }
}

impl Runtime for NoopRuntime {
    fn act(&self, action: Action) {
        tracing::debug!(?action, "ignoring an action: a witness runs no pods");
    }
}

impl Logs for NoopRuntime {
    fn open(&self, node: &str, _: &str, _: LogOptions) -> BoxFuture<'static, Result<LogStream, String>> {
        let message = format!("node {node} is a witness and runs no pods");
        Box::pin(async move { Err(message) })
    }
}

impl Meters for NoopRuntime {
    fn stats(&self, detail: Detail) -> BoxFuture<'static, Result<NodeStats, String>> {
        let read = move || super::host::stats(detail).map(|(node, _)| node);
        Box::pin(async move { task::blocking(read).await.map_err(|e| e.to_string())? })
    }
}

impl Sessions for NoopRuntime {
    fn start_session(&self, node: &str, _: Session) -> BoxFuture<'static, Result<SessionChannel, String>> {
        let message = format!("node {node} is a witness and runs no pods");
        Box::pin(async move { Err(message) })
    }
}
