//! Runs the filters for pods on one node, as that node will be once what is passing has passed.
//!
//! The answers decide whether a volume changes its node, so each doubt is settled in favour of the node: it is ready and
//! not cordoned, the pods that are ending or lost are gone, and those of a lower priority can be preempted. Lasting
//! taints and the place of volumes are left to [`skein_state::storage::pins`].

use k8s_openapi::api::core::v1::Pod;

use skein_base::ids::{Revision, Uid};
use skein_object::{Key, fit, kinds};
use skein_state::store::{Entry, Snapshot};

use super::Reason;
use super::affinity;
use super::filter::Filter;
use super::view::{self, View};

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
    /// Places `pods` on `node` in their order, and returns for each the reason why it does not fit.
    pub fn misfits(&self, pods: &[Pod], node: &str) -> Vec<Option<Reason>> {
        let mut view = self.view(pods, node);
        let mut reasons = Vec::new();
        for (index, pod) in pods.iter().enumerate() {
            let reason = misfit(&mut view, pod, node);
            let takes_room = reason.is_none() && index + 1 < pods.len();
            if takes_room && let Some(entry) = stand_in(pod, index) {
                view.assume(&entry, node);
            }
            reasons.push(reason);
        }
        reasons
    }

    /// Builds a view that has parsed only the pods which can matter, since `agent apps` asks this for every volume.
    fn view(&self, pods: &[Pod], node: &str) -> View {
        let mut specs = pods.iter().filter_map(|pod| pod.spec.as_ref());
        let needs_room = specs.any(|spec| !fit::requests(spec).is_empty() || !fit::host_ports(spec).is_empty());
        let count = self.cluster.on_node(node).count() + pods.len();
        let mut view = View::of_some(self.cluster, &|pod, host| {
            let may_be_full = || host.allocatable.get("pods").is_none_or(|most| most.value() < count as i64);
            host.name == node && (needs_room || may_be_full()) || pod.mentions("podAntiAffinity")
        });
        if let Some(lost) = self.lost.filter(|lost| *lost != node) {
            view.assume_unreachable(lost);
        }
        let is_lost = |host: &&view::NodeView| host.is_unreachable() || self.lost == Some(&host.name);
        let on_lost = view.nodes().filter(is_lost).flat_map(|host| self.cluster.on_node(&host.name));
        let ending = self.cluster.list(&kinds::POD, None).filter(|pod| pod.terminating);
        let gone = Vec::from_iter(on_lost.chain(ending).map(|pod| pod.uid));
        gone.iter().chain(self.replaced).for_each(|uid| view.disregard(*uid));
        view.assume_open(node);
        view
    }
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
