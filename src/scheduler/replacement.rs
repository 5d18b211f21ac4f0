//! Runs the filters for the pods that would replace others, before those are deleted.
//!
//! A refusal keeps a user from replacing a pod, so each doubt is settled in favour of the new one: the pods that are
//! ending are gone, a claim without a volume fits anywhere, and a workload that has a choice of nodes is in nobody's way.
//! Unlike a [`DryRun`](super::dry_run::DryRun), this takes the nodes as they are now.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, Pod, Volume};
use serde_json::json;

use skein_base::ids::Revision;
use skein_object::container_options::{self, image_volumes};
use skein_object::{fit, keys, kinds, typed};
use skein_state::storage::{Claim, image_claims};
use skein_state::store::{Entry, Snapshot};

use super::dry_run::stand_in;
use super::filter::Filter;
use super::next_pods::admit;
use super::view::View;
use super::{NAME, Reason, feasible, preempt, schedule};

/// The cluster without the pods that are replaced.
pub struct Replacement {
    view: View,
    /// The number of pods placed so far.
    placed: usize,
}

/// The nodes that a pod may use, each with the reason why it does not fit there. Empty if it may use none.
pub type Misfits = Vec<(String, Reason)>;

impl Replacement {
    /// Takes the `leaving` pods out of `cluster`.
    pub fn new(cluster: &Snapshot, leaving: &[&Arc<Entry>]) -> Self {
        let mut after = cluster.clone();
        let ending = cluster.list(&kinds::POD, None).filter(|pod| pod.terminating);
        for key in BTreeSet::from_iter(ending.chain(leaving.iter().copied()).map(|pod| &pod.key)) {
            after.publish(key, None, Revision(after.revision().0 + 1));
        }
        Self { view: View::of(&after), placed: 0 }
    }

    /// Places `count` pods of `template`, and returns the nodes that the first one fits: none if that is not known.
    /// `former` is a pod that they replace.
    ///
    /// # Errors
    /// Fails with the reasons of the first pod that fits no node.
    pub fn place(
        &mut self,
        namespace: &str,
        template: typed::Pod<'_>,
        former: Option<&Entry>,
        count: usize,
    ) -> Result<Vec<String>, Misfits> {
        let Some(pod) = next_pod(self.view.cluster(), namespace, template, former) else { return Ok(Vec::new()) };
        let mut view = self.view.clone();
        let fitting = feasible(&view, &pod, &Filter::of(&view, &pod)).unwrap_or_default();
        let mut nodes = Vec::from_iter(fitting.into_iter().map(|node| node.name.clone()));
        // A claim with a user cannot follow the next pod to another node, whereas the real pods go there together.
        let mut without_volumes = pod.clone();
        without_volumes.spec.iter_mut().for_each(|spec| spec.volumes = None);
        for _ in 0..count {
            let node = match schedule(&view, &pod) {
                Ok(node) => node,
                Err(_) if preempt(&mut view, &pod).is_ok() => return Ok(nodes),
                Err(_) => return Err(misfits(&view, &pod)),
            };
            self.placed += 1;
            if let Some(entry) = stand_in(&without_volumes, self.placed) {
                view.assume(&entry, &node);
            }
            // Its volumes follow it to the node of their replicas.
            if nodes.is_empty() {
                nodes.push(node);
            }
        }
        if nodes.len() == 1 {
            self.view = view;
        }
        Ok(nodes)
    }
}

/// Builds the pod that a controller would create, unless it is not for this scheduler.
fn next_pod(cluster: &Snapshot, namespace: &str, template: typed::Pod<'_>, former: Option<&Entry>) -> Option<Pod> {
    let is_ours = template.spec().scheduler_name().is_none_or(|name| name == NAME);
    if !is_ours || template.spec().node_name().is_some() {
        return None;
    }
    let metadata = json!({"namespace": namespace, "labels": template.metadata().labels().json()});
    let mut object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template.spec().json()});
    // The defaults are written for objects of the right shape.
    skein_object::json::typed::<Pod>(&object)?.spec?;
    admit(cluster, namespace, &mut object);
    let mut pod: Pod = skein_object::json::typed(&object)?;
    let spec = pod.spec.as_mut()?;
    // A webhook may have added some, and would do so again.
    let tolerated = former.and_then(|it| it.typed::<Pod>()?.spec?.tolerations);
    spec.tolerations.get_or_insert_default().extend(tolerated.into_iter().flatten());
    let volumes = spec.volumes.get_or_insert_default();
    volumes.extend(volumes_of_images(cluster, namespace, template));
    volumes.retain(|volume| {
        let source = volume.persistent_volume_claim.as_ref();
        source
            .and_then(|it| Claim::named(cluster, namespace, &it.claim_name))
            .is_some_and(|it| it.volume_name().is_some())
    });
    Some(pod)
}

/// Lists the claims that a pod gets for the `VOLUME`s of its images, which no template names.
fn volumes_of_images(cluster: &Snapshot, namespace: &str, template: typed::Pod<'_>) -> Vec<Volume> {
    let options = template.metadata().annotation(keys::CONTAINERS);
    let mut volumes = Vec::new();
    for (name, options) in options.and_then(|text| container_options::parse(text).ok()).unwrap_or_default() {
        let mounts = template.spec().containers().filter(|it| it.name() == name).flat_map(|it| it.volume_mounts());
        let mounted = Vec::from_iter(mounts.map(|it| it.mount_path()));
        for (claim, path) in image_claims::current(cluster, namespace, &options) {
            if image_volumes::is_unmounted(&path, &mounted, &options) {
                let source = PersistentVolumeClaimVolumeSource { claim_name: claim.key.name.clone(), read_only: None };
                volumes.push(Volume { persistent_volume_claim: Some(source), ..Volume::default() });
            }
        }
    }
    volumes
}

/// Explains a pod that fits no node, without the nodes that its constraints or its volumes rule out anyway.
fn misfits(view: &View, pod: &Pod) -> Misfits {
    let filter = Filter::of(view, pod);
    let usable = view.nodes().filter(|node| {
        let is_selected = pod.spec.as_ref().is_some_and(|spec| fit::matches_node(spec, &node.node));
        is_selected && filter.volumes.misfit(view, node) != Some(Reason::VolumeNodeConflict)
    });
    usable.filter_map(|node| Some((node.name.clone(), filter.misfits(node).into_iter().next()?))).collect()
}
