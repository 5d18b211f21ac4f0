//! Fencing of deleted pods while the container runtime is down.
//!
//! Containers outlive a dead Docker daemon. Left alone, a deleted pod would stay Terminating and go on writing to its volume, so
//! its processes are killed without the daemon. The containers themselves are removed when the daemon is back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::time::{Mono, Now};
use skein_object::NoteType::Warning;

use super::action::Exit;
use super::gauges::HostAction;
use super::pod::{Context, Worker};
use super::slot::{raw_id, terminated};
use super::{Kubelet, Output, RuntimeState};

/// Runtime downtime after which terminating pods are killed without a graceful stop.
const OUTAGE_GRACE: Duration = Duration::from_secs(40);
/// Interval at which a kill is repeated, in case the kill or its confirmation was lost.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The exit code of a process that got SIGKILL.
const KILLED: i32 = 137;

/// An outage of the runtime.
#[derive(Debug)]
pub(super) struct Outage {
    since: Mono,
    /// The next kill retry for each pod.
    retries: BTreeMap<Uid, Mono>,
}

impl Kubelet {
    /// While the runtime is down, requests a kill for each deleted pod whose deadline has passed.
    pub(super) fn fence_deleted_pods(&mut self, now: Now, out: &mut Vec<Output>) {
        if !matches!(self.runtime, RuntimeState::Down(_)) {
            self.outage = None;
            return;
        }
        let outage = self.outage.get_or_insert_with(|| Outage { since: now.mono, retries: BTreeMap::new() });
        for (uid, worker) in &self.workers {
            let Some(first) = worker.kill_at(outage.since) else { continue };
            let mut due = outage.retries.get(uid).copied().unwrap_or(first);
            if due <= now.mono {
                out.push(Output::Host(HostAction::Kill(worker.pod.clone(), worker.container_ids())));
                due = now.mono + RETRY_INTERVAL;
                outage.retries.insert(*uid, due);
            }
            self.due = Some(self.due.map_or(due, |other| other.min(due)));
        }
    }
}

impl Worker {
    /// Returns when to kill the pod in an outage that began at `since`; `None` if it is not deleted or nothing is left to do.
    fn kill_at(&self, since: Mono) -> Option<Mono> {
        let teardown = self.teardown.filter(|teardown| teardown.finished.is_none())?;
        if self.object.is_none() && self.is_fenced {
            return None;
        }
        // A pod with a claim is deleted by force when its volume is promoted elsewhere: every further write would be lost.
        let is_forced = self.object.as_ref().is_none_or(|pod| pod.metadata.deletion_grace_period_seconds == Some(0));
        let is_urgent = is_forced && !self.volumes.claims.is_empty();
        Some(if is_urgent { since } else { teardown.deadline.max(since + OUTAGE_GRACE) })
    }

    /// Lists the IDs of containers that may be running. After an agent restart they are known only from the pod's
    /// status.
    fn container_ids(&self) -> BTreeSet<String> {
        let lists = self.published.iter().flat_map(|status| {
            [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses]
        });
        let published_ids =
            lists.flatten().flatten().filter_map(|container| container.container_id.as_deref().map(raw_id));
        let running = self.slots.iter().filter_map(|slot| Some(slot.running()?.id.as_str()));
        published_ids.chain(running).map(str::to_owned).collect()
    }

    /// Records that all of the pod's processes are gone, and allows its object to be deleted.
    pub fn on_fenced(&mut self, cx: &mut Context<'_>) {
        if self.teardown.is_none() {
            return;
        }
        for slot in &mut self.slots {
            let Some(run) = slot.running() else { continue };
            let (started, finished) = (run.started, cx.now.wall);
            let end =
                terminated(&Exit { code: KILLED, oom: false, started, finished, message: String::new() }, &run.id);
            slot.end(end, cx.now.mono);
        }
        if !std::mem::replace(&mut self.is_fenced, true) {
            self.note(cx, Warning, "Killing", "The container runtime is down: killed the pod's processes without it");
        }
        self.publish(cx);
        if self.object.is_some() {
            cx.out.push(Output::Finished { key: self.key.clone(), uid: self.pod.uid });
        }
    }
}
