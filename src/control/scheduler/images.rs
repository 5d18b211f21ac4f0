//! Image locality scoring: prefers nodes that already have a pod's images.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, PodSpec};

use super::score::MAX_SCORE;
use super::view::NodeView;

/// Upstream's thresholds: a total below `MIN_IMAGE_BYTES` scores nothing, and the score is capped at `MAX_IMAGE_BYTES`
/// per container.
const MIN_IMAGE_BYTES: i64 = 23 << 20;
const MAX_IMAGE_BYTES: i64 = 1_000 << 20;

/// Returns the sizes of a node's images in bytes, by name.
pub(super) fn of_node(node: &Node) -> BTreeMap<String, i64> {
    let images = node.status.iter().flat_map(|status| status.images.iter().flatten());
    let sized = images.map(|image| (&image.names, image.size_bytes.unwrap_or_default().clamp(0, 1 << 40)));
    sized.flat_map(|(names, size)| names.iter().flatten().map(move |name| (short(name).to_owned(), size))).collect()
}

/// Scores `nodes`. Each image is weighted by the fraction of nodes that have it, so that the first node to pull it does
/// not attract all its pods.
pub(super) fn scores(spec: &PodSpec, nodes: &[&NodeView]) -> Vec<i64> {
    let (mut sums, mut max_bytes) = (vec![0; nodes.len()], 0);
    for container in spec.init_containers.iter().flatten().chain(&spec.containers) {
        let name = short(container.image.as_deref().unwrap_or_default());
        let sizes: Vec<i64> = nodes.iter().map(|node| node.images.get(name).copied().unwrap_or_default()).collect();
        let (have, all) = sizes.iter().fold((0, 0), |(have, all), size| (have + i64::from(*size > 0), all + 1));
        sums.iter_mut().zip(sizes).for_each(|(sum, size)| *sum += size * have / all);
        max_bytes += MAX_IMAGE_BYTES;
    }
    sums.into_iter()
        .map(|sum| MAX_SCORE * (sum.min(max_bytes) - MIN_IMAGE_BYTES).max(0) / (max_bytes - MIN_IMAGE_BYTES))
        .collect()
}

/// Strips the default registry, namespace and tag from an image name.
fn short(name: &str) -> &str {
    name.trim_start_matches("docker.io/").trim_start_matches("library/").trim_end_matches(":latest")
}
