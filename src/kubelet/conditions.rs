//! Tracks `lastTransitionTime` of conditions, which changes only when the condition's status does.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{NodeStatus, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use skein_base::time::Wall;
use skein_object::time::KubeTime;

/// Status and transition time of each condition.
#[derive(Clone, Debug, Default)]
pub(super) struct Transitions(BTreeMap<String, (String, Time)>);

impl Transitions {
    /// Restores the transitions from a pod status.
    pub fn of(status: &PodStatus) -> Self {
        let conditions = status.conditions.iter().flatten();
        let known =
            conditions.filter_map(|c| Some((c.type_.clone(), (c.status.clone(), c.last_transition_time.clone()?))));
        Self(known.collect())
    }

    /// Restores the transitions from a node status.
    pub fn of_node(status: &NodeStatus) -> Self {
        let conditions = status.conditions.iter().flatten();
        let known =
            conditions.filter_map(|c| Some((c.type_.clone(), (c.status.clone(), c.last_transition_time.clone()?))));
        Self(known.collect())
    }

    /// Retains only the conditions for which the predicate returns `true`.
    pub fn retain(&mut self, predicate: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| predicate(name));
    }

    /// Records a condition's status and returns its last transition time.
    pub fn since(&mut self, condition: &str, status: &str, now: Wall) -> Time {
        match self.0.get(condition) {
            Some((before, at)) if before == status => at.clone(),
            _ => {
                self.0.insert(condition.to_owned(), (status.to_owned(), now.time()));
                now.time()
            }
        }
    }
}
