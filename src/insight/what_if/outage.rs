//! The outcome of `what-if lose` for one node, as data.

use std::sync::Arc;
use std::time::Duration;

use skein_app::Scope;
use skein_app::quorum::{Authority, Quorum, is_reachable};
use skein_object::kinds;
use skein_state::store::{Entry, Snapshot};

use super::pod::is_active;
use super::simulation::Simulation;
use super::{ApiServer, ScenarioError, lose};

/// A cluster that has settled after the loss of a node. It ignores the user's rights.
pub(crate) struct Outage<'a> {
    /// The lost node.
    pub node: &'a str,
    simulation: Simulation<'a>,
}

/// Returns the state in which `workloads` have been scaled to these numbers of pods. It ignores the user's rights.
pub(crate) fn started(
    scope: &Scope<'_>,
    server: &mut dyn ApiServer,
    workloads: &[(&Arc<Entry>, u32)],
) -> Result<Snapshot, ScenarioError> {
    let mut simulation = Simulation::new(scope, server, Quorum::without(scope, &[]).authority);
    for (workload, replicas) in workloads {
        simulation.sandbox.edit(workload, |object| object["spec"]["replicas"] = (*replicas).into());
    }
    simulation.settle()?;
    Ok(simulation.sandbox.view().clone())
}

impl Outage<'_> {
    /// Plays the loss of each node that responds now, and passes each outcome to `judge`.
    pub fn for_each(
        scope: &Scope<'_>,
        server: &mut dyn ApiServer,
        judge: &mut dyn FnMut(&Outage<'_>),
    ) -> Result<(), ScenarioError> {
        for node in scope.snapshot.list(&kinds::NODE, None).filter(|node| is_reachable(node)) {
            let lost = std::slice::from_ref(&node.key.name);
            let mut simulation = Simulation::new(scope, &mut *server, Quorum::without(scope, lost).authority);
            lose::play(&mut simulation, lost);
            simulation.settle()?;
            judge(&Outage { node: &node.key.name, simulation });
        }
        Ok(())
    }

    /// Returns the state in the end.
    pub fn view(&self) -> &Snapshot {
        self.simulation.sandbox.view()
    }

    /// Returns whether the other nodes have a leader.
    pub fn has_leader(&self) -> bool {
        self.simulation.authority == Authority::Leader
    }

    /// Returns whether any trusted node is left.
    pub fn has_survivors(&self) -> bool {
        self.simulation.authority != Authority::Nobody
    }

    /// Returns the node whose replica has taken a volume over.
    pub fn promoted(&self, volume: &str) -> Option<&String> {
        self.simulation.nodes.promoted.get(volume)
    }

    /// Returns whether the loss has ended a pod of the real state, on its node or on another.
    pub fn has_stopped(&self, pod: &Entry) -> bool {
        self.simulation.nodes.displaced.contains(&pod.uid)
            || !self.view().by_uid(pod.uid).is_some_and(|it| is_active(it))
    }

    /// Returns the time from the node counting as lost until the start of a new pod, if that runs in the end.
    pub fn start_of(&self, pod: &Entry) -> Option<Duration> {
        self.simulation.nodes.started.get(&pod.uid).copied().filter(|_| is_active(pod))
    }

    /// Returns the reason why a new pod has no node or does not start.
    pub fn obstacle(&self, pod: &Entry) -> Option<&str> {
        let blocked = self.simulation.nodes.blocked.get(&pod.uid).map(String::as_str);
        blocked.or_else(|| self.simulation.scheduler.reason(&pod.key))
    }
}
