//! Per-pod worker tasks. A worker runs its pod's steps in order and exits when the queue is empty.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use skein_base::ids::Uid;
use skein_kubelet::action::{Action, ImageError, PodEvent, PodRef, PodStep};

use super::error::Error;
use super::{Engine, blocking, body, images, lock, probe};

/// The runtime's state for one pod.
#[derive(Debug, Default)]
pub struct PodState {
    /// Queued steps. The kubelet keeps at most one in flight, so the queue stays short.
    queue: VecDeque<Action>,
    /// Whether a worker task is running.
    pub busy: bool,
    /// Whether the pod is being removed, which suppresses exit events.
    pub removing: bool,
    /// Whether the pod's processes were killed without the daemon.
    pub is_killed: bool,
    /// Whether the pod has been removed completely.
    gone: bool,
    /// Containers that were created or listed. A listing is triggered when another appears or one of these vanishes.
    pub tracked: BTreeSet<String>,
    /// Containers whose exit was reported.
    pub ended: BTreeSet<String>,
    /// Containers that were [started again](super::reuse), until the daemon's event says so.
    pub restarted: BTreeSet<String>,
    /// The running sandbox.
    pub sandbox: Option<String>,
    /// The network namespace of a [deferred](super::deferred) sandbox, which is kept open.
    pub network: Option<std::fs::File>,
    /// The container or sandbox being started. Its exit is deferred until its start is reported.
    pub starting: Option<String>,
    /// Whether the starting container has already exited.
    pub died_early: bool,
    /// The container whose command is [held](super::held), and its gate.
    pub held: Option<(String, super::gate::Gate)>,
    /// Cancels the current pull.
    pulling: Option<CancellationToken>,
}

impl PodState {
    /// Resets the state after removal, keeping any queued steps.
    fn reset(&mut self) {
        let queue = std::mem::take(&mut self.queue);
        *self = Self { queue, busy: self.busy, gone: true, ..Self::default() };
    }
}

/// Queues an action and starts a worker task if needed.
pub fn act(engine: &Arc<Engine>, action: Action) {
    if engine.shutdown.is_cancelled() {
        return;
    }
    let Action { pod, step } = action;
    if let PodStep::Probe(spec) = step {
        return probe::start(engine, pod, spec);
    }
    let uid = pod.uid;
    let start = engine.with_pod(uid, |pod_state| {
        if let (PodStep::RemovePod { .. }, Some(pull)) = (&step, &pod_state.pulling) {
            pull.cancel();
        }
        pod_state.queue.push_back(Action { pod, step });
        !std::mem::replace(&mut pod_state.busy, true)
    });
    if start {
        spawn(engine, work(engine.clone(), uid));
    }
}

/// Runs a task until it completes or the agent shuts down.
pub fn spawn(engine: &Arc<Engine>, task: impl Future<Output = ()> + Send + 'static) {
    let shutdown = engine.shutdown.clone();
    let until_shutdown = async move { shutdown.run_until_cancelled(task).await };
    engine.tasks.spawn_on(until_shutdown, &engine.executor);
}

async fn work(engine: Arc<Engine>, uid: Uid) {
    while let Some(Action { pod, step }) = next(&engine, uid) {
        tracing::debug!(pod = %format_args!("{}/{}", pod.namespace, pod.name), ?step, "running step");
        perform(&engine, &pod, step).await;
        engine.remove_secrets_on_disk(&pod).await;
    }
}

/// Pops the next step. If there is none, marks the pod idle.
fn next(engine: &Engine, uid: Uid) -> Option<Action> {
    let mut pods = lock(&engine.pods);
    let pod = pods.get_mut(&uid)?;
    let action = pod.queue.pop_front();
    if action.is_none() {
        pod.busy = false;
        if pod.gone {
            pods.remove(&uid);
        }
    }
    action
}

async fn perform(engine: &Engine, pod: &PodRef, step: PodStep) {
    engine.with_pod(pod.uid, |pod_state| pod_state.gone = false);
    let waits = match &step {
        PodStep::StopContainer { grace, .. } | PodStep::RemovePod { grace } => !grace.is_zero(),
        step => matches!(step, PodStep::StartContainer(_)),
    };
    if let Some(traffic) = engine.traffic.get().filter(|_| waits) {
        traffic.settled().await;
    }
    let event = match step {
        PodStep::CreateSandbox(spec) => engine.create_sandbox(pod, spec).await,
        PodStep::PullImage { image, always, never, logins } => {
            pull(engine, pod, images::Request { image, always, never, logins }).await
        }
        PodStep::StartContainer(spec) => return engine.start_container(pod, spec).await,
        PodStep::StopContainer { id, name, grace } => engine.stop_container(pod, id, name, grace).await,
        PodStep::ResizeContainer { id, resources } => {
            let resized = async { engine.client()?.update(&id, body::limits(&engine.enforceable(&resources))).await };
            let resized = resized.await.map_err(|error| error.to_string());
            engine.weigh(pod.uid).await;
            PodEvent::ContainerResized(resized)
        }
        PodStep::RemoveContainer { id } => engine.remove_container(pod, id).await,
        PodStep::WriteVolumes(volumes) => {
            let dir = engine.dir(pod.uid);
            match blocking(move || dir.write_volumes(&volumes)).await {
                Ok(()) => PodEvent::VolumesWritten,
                Err(error) => PodEvent::SandboxFailed { message: error.to_string() },
            }
        }
        PodStep::RemoveSandbox => {
            engine.remove_sandbox(pod).await;
            PodEvent::SandboxRemoved
        }
        PodStep::RemovePod { grace } => {
            engine.remove_pod(pod, grace).await;
            engine.with_pod(pod.uid, PodState::reset);
            PodEvent::PodRemoved
        }
        // Probes run concurrently; `act` never queues one.
        PodStep::Probe(_) => return,
    };
    engine.report(pod, event).await;
}

async fn pull(engine: &Engine, pod: &PodRef, request: images::Request) -> PodEvent {
    let cancel = CancellationToken::new();
    engine.with_pod(pod.uid, |pod_state| pod_state.pulling = Some(cancel.clone()));
    let event = cancel.run_until_cancelled(images::ensure(engine, pod, &request)).await;
    engine.with_pod(pod.uid, |pod_state| pod_state.pulling = None);
    event.unwrap_or_else(|| {
        let message = "the pull was cancelled because the pod is being removed".into();
        PodEvent::ImageFailed { image: request.image, kind: ImageError::PullFailed, message }
    })
}

/// Retries with backoff until `attempt` succeeds. For operations that must eventually complete, whatever the daemon
/// does.
pub async fn retry_forever<T, F>(what: &str, pod: &PodRef, mut attempt: impl FnMut() -> F) -> T
where
    F: Future<Output = Result<T, Error>>,
{
    const MAX_BACKOFF: Duration = Duration::from_secs(10);
    let mut wait = Duration::from_millis(250);
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(error) => {
                tracing::warn!(pod = %pod.name, namespace = %pod.namespace, %error, "failed to {what}; retrying");
            }
        }
        tokio::time::sleep(wait).await;
        wait = (wait * 2).min(MAX_BACKOFF);
    }
}
