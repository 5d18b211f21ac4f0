//! Collects metrics for HorizontalPodAutoscalers, and reconciles each autoscaler once per collection.
//!
//! Nodes measure their own pods, so the API layer queries them. All autoscalers' queries go out as one
//! [`Effect::Measure`] and come back as [`Input::Measured`](crate::Input::Measured). The result is lost if the agent
//! exits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skein_base::ids::Uid;
use skein_base::time::{Mono, Now};
use skein_control::controllers::{self, CollectedMetrics, Controller, Plan, ScaleHistory};
use skein_object::Key;
use skein_object::kinds::HORIZONTAL_POD_AUTOSCALER;
use skein_state::store::Snapshot;

use crate::Node;
use crate::cluster::ActingAs;
use crate::io::Effect;
use crate::sleep::Deadline;

/// Interval between metrics collections.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// The latest metrics and the autoscalers' state.
#[derive(Default)]
pub(super) struct Scaling {
    next: Mono,
    measured: CollectedMetrics,
    /// The autoscalers that have not processed the latest metrics yet.
    fresh: BTreeSet<Key>,
    histories: BTreeMap<Uid, ScaleHistory>,
}

impl Scaling {
    /// Reconciles the autoscaler at `key`, once per collection.
    pub fn plan(&mut self, now: Now, view: &Snapshot, key: &Key) -> Plan {
        match view.get(key).filter(|_| self.fresh.remove(key)) {
            Some(entry) => {
                let history = self.histories.entry(entry.uid).or_default();
                controllers::scale_by_load(view, key, &self.measured, history, now)
            }
            None => Plan::default(),
        }
    }

    /// Returns the time of the next measurement.
    pub fn deadline(&self) -> Deadline {
        Deadline(self.next)
    }
}

impl Node {
    /// Requests the autoscalers' metrics when that is due.
    pub(crate) fn measure_load(&mut self, now: Now) {
        if now.mono < self.leader_tasks.scaling.next {
            return;
        }
        self.leader_tasks.scaling.next = now.mono + MEASURE_INTERVAL;
        let view = self.ledger.store.snapshot();
        let autoscalers: BTreeSet<Uid> = view.list(&HORIZONTAL_POD_AUTOSCALER, None).map(|entry| entry.uid).collect();
        if autoscalers.is_empty() || self.may_act(now) != Some(ActingAs::Leader) {
            // Every new leader starts without history, including this node when it leads again.
            self.leader_tasks.scaling.histories.clear();
            return;
        }
        self.leader_tasks.scaling.histories.retain(|uid, _| autoscalers.contains(uid));
        let request = controllers::metrics_request(self.ledger.store.snapshot());
        self.ledger.out.push(Effect::Measure(request));
    }

    /// Queues all autoscalers to process new metrics.
    pub(crate) fn measured(&mut self, now: Now, measured: CollectedMetrics) {
        let view = self.ledger.store.snapshot();
        let keys: BTreeSet<Key> = view.list(&HORIZONTAL_POD_AUTOSCALER, None).map(|entry| entry.key.clone()).collect();
        let work = keys.iter().map(|key| (Controller::HorizontalPodAutoscaler, key.clone()));
        if self.may_act(now) == Some(ActingAs::Leader) {
            self.leader_tasks.work.add_all(work, now.mono);
            (self.leader_tasks.scaling.measured, self.leader_tasks.scaling.fresh) = (measured, keys);
        }
    }
}
