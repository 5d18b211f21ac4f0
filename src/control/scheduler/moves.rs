//! Places the pods of an app that is being moved. The target is only preferred, so that a pod which does not fit there
//! still runs.

use k8s_openapi::api::core::v1::Pod;

use skein_state::storage::requests::Move;

use super::Reason;
use super::filter::Filter;
use super::view::{self, View};
use super::volumes::VolumeFilter;

/// Returns the node that the pod's workload or volumes are switching over to, if the pod fits there.
pub(super) fn target(view: &View, pod: &Pod) -> Option<String> {
    let cluster = view.cluster();
    let request = Move::of(cluster, pod.metadata.namespace.as_deref()?).filter(|_| !view.is_cautious())?;
    let entry = cluster.by_uid(view::uid(pod)?)?;
    let is_moving = request.workload_of(cluster, entry).is_some() || request.has_claim_of(cluster, entry);
    let fits = is_moving && misfits_after_move(view, pod, &request)?.is_empty();
    request.destination().filter(|_| fits)
}

/// Lists the reasons why a pod would not fit the target of a move. `None` if there is no such node.
pub fn misfits_after_move(view: &View, pod: &Pod, request: &Move) -> Option<Vec<Reason>> {
    let mut filter = Filter::of(view, pod);
    filter.volumes = VolumeFilter::of(view, pod, Some(request));
    Some(filter.misfits(view.node(&request.to)?))
}
