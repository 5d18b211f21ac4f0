//! Runs the filters for pods on one node, as that node will be once what is passing has passed.
//!
//! The answers decide whether a volume changes its node, so each doubt is settled in favour of the node: it is ready and
//! not cordoned, the pods that are ending or lost are gone, and those of a lower priority can be preempted. Lasting
//! taints and the place of volumes are left to [`skein_state::storage::pins`].

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Pod, PodSpec};

use skein_base::ids::{Revision, Uid};
use skein_object::fit::{self, Usage};
use skein_object::{Key, kinds};
use skein_state::store::{Entry, Snapshot};

use super::Reason;
use super::affinity;
use super::filter::Filter;
use super::view::{self, PodInfo, View};

/// The circumstances of a dry run.
#[derive(Clone, Copy)]
pub(super) struct DryRun<'a> {
    pub cluster: &'a Snapshot,
    /// A node that counts as lost although it may still respond.
    pub lost: Option<&'a str>,
    /// The pods that those to be placed stand for.
    pub replaced: &'a [Uid],
}

impl DryRun<'_> {
    /// Places `pods` on `node` in their order, after those `ahead`, and returns for each the reason why it does not fit.
    pub fn misfits(&self, ahead: &[Pod], pods: &[Pod], node: &str) -> Vec<Option<Reason>> {
        let all = Vec::from_iter(ahead.iter().chain(pods));
        let specs = Vec::from_iter(all.iter().filter_map(|pod| pod.spec.as_ref()));
        let are_apart = !specs.iter().any(|spec| looks_at_other_pods(spec));
        let is_crowded = self.may_be_crowded(&specs, node, are_apart);
        let mut view = self.view(node, is_crowded, !are_apart);
        // With room for all and no rule between pods, none can change the fate of another.
        let interact = is_crowded || !are_apart || self.cluster.repelling().next().is_some();
        let placed = if interact { &all[..] } else { &all[ahead.len()..] };
        let mut reasons = Vec::new();
        for (index, pod) in placed.iter().enumerate() {
            let reason = misfit(&mut view, pod, node);
            let takes_room = interact && reason.is_none() && index + 1 < placed.len();
            if takes_room && let Some(entry) = stand_in(pod, index) {
                view.assume(&entry, node);
            }
            reasons.push(reason);
        }
        reasons.split_off(placed.len() - pods.len())
    }

    /// Returns whether the pods on `node` have to be counted one by one for new ones with these `specs`.
    fn may_be_crowded(&self, specs: &[&PodSpec], node: &str, are_apart: bool) -> bool {
        let host = self.cluster.get(&Key::cluster(&kinds::NODE, node)).and_then(|it| it.derived::<Node>());
        let allocatable = host.map(|it| fit::allocatable(&it)).unwrap_or_default();
        let count = self.cluster.most_on_node(node) + specs.len();
        let may_be_full = allocatable.get("pods").is_none_or(|most| most.value() < count as i64);
        if may_be_full || specs.iter().any(|spec| !fit::host_ports(spec).is_empty()) {
            return true;
        }
        let no_ports = BTreeSet::new();
        let mut usage = Usage::default();
        specs.iter().for_each(|spec| usage.add(&fit::requests(spec), &no_ports));
        if usage.requested.is_empty() {
            return false;
        }
        // A pod that such a rule selects may have to be preempted, which only a counted one can.
        if !are_apart {
            return true;
        }
        // Ending pods are included, so this is an upper bound.
        let present = self.cluster.on_node(node).filter(|pod| !pod.is_finished());
        present.filter_map(|pod| pod.derived::<PodInfo>()).for_each(|pod| usage.add(&pod.requests, &no_ports));
        usage.requested.iter().any(|(name, amount)| *amount > allocatable.get(name).copied().unwrap_or_default())
    }

    /// Builds a view that has read only the nodes and pods which can matter, since `agent apps` asks this for every volume.
    fn view(&self, node: &str, is_crowded: bool, needs_all: bool) -> View {
        let mut counted = Vec::from_iter(self.cluster.repelling());
        let matters =
            |name: &str| needs_all || name == node || counted.iter().any(|pod| pod.node.as_deref() == Some(name));
        let nodes = Vec::from_iter(self.cluster.list(&kinds::NODE, None).filter(|it| matters(&it.key.name)));
        let mut view = View::of_nodes(self.cluster, &nodes);
        if is_crowded {
            counted.extend(self.cluster.on_node(node));
        }
        counted.iter().for_each(|pod| view.count(pod.uid));
        if let Some(lost) = self.lost.filter(|lost| *lost != node) {
            view.assume_unreachable(lost);
        }
        let seen = if needs_all { Vec::from_iter(self.cluster.list(&kinds::POD, None)) } else { counted };
        let is_lost = |name: &str| view.node(name).is_some_and(|host| host.is_unreachable() || self.lost == Some(name));
        let gone = seen.iter().filter(|pod| pod.terminating || pod.node.as_deref().is_some_and(is_lost));
        let gone = Vec::from_iter(gone.map(|pod| pod.uid));
        gone.iter().chain(self.replaced).for_each(|uid| view.disregard(*uid));
        view.assume_open(node);
        view
    }
}

/// Returns whether a pod has a rule that selects other pods, on any node.
fn looks_at_other_pods(spec: &PodSpec) -> bool {
    let affinity = spec.affinity.as_ref();
    affinity.is_some_and(|it| it.pod_affinity.is_some() || it.pod_anti_affinity.is_some())
        || spec.topology_spread_constraints.is_some()
}

/// Returns why `pod` does not fit `node`. The pods that it has to preempt stay removed from `view`.
fn misfit(view: &mut View, pod: &Pod, node: &str) -> Option<Reason> {
    // Nothing is known of a node that has not reported yet.
    view.node(node).filter(|host| !host.allocatable.is_empty())?;
    let mut pod = pod.clone();
    let awaits_partner = affinity::lacks_partner(view, &pod);
    let spec = pod.spec.as_mut()?;
    spec.volumes
        .iter_mut()
        .for_each(|all| all.retain(|it| it.persistent_volume_claim.is_none() && it.ephemeral.is_none()));
    // The pods that it must be near have no node either, and can come to this one.
    if awaits_partner {
        spec.affinity.iter_mut().for_each(|it| it.pod_affinity = None);
    }
    let may_preempt = spec.preemption_policy.as_deref() != Some("Never");
    let first = |view: &View| Filter::of(view, &pod).misfits(view.node(node)?).into_iter().next();
    let reason = first(view)?;
    let victims = Vec::from_iter(view.preemptible(node, view::priority(&pod)).map(|it| it.uid));
    if !may_preempt || victims.is_empty() {
        return Some(reason);
    }
    victims.into_iter().for_each(|uid| view.disregard(uid));
    first(view)
}

/// Returns an entry for a placed pod, with a name and a uid that no real one has.
pub(super) fn stand_in(pod: &Pod, index: usize) -> Option<Entry> {
    let key = Key::new(&kinds::POD, pod.metadata.namespace.as_deref()?, format!("dry-run:{index}"));
    let mut object = serde_json::to_value(pod).ok()?;
    object["metadata"]["uid"] = Uid::derived(&[key.name.as_bytes()]).to_string().into();
    Some(Entry::of(key, Revision::default(), &object))
}
