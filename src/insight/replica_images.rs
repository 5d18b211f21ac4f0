//! Finds out whether the node of a replica has the images of the pods that would follow the volume.

use skein_app::Scope;
use skein_base::features::Feature;
use skein_base::image::Reference;
use skein_kubelet::node_status::IMAGE_LIST_LIMITS;
use skein_node::images::replica::{self, Obstacle, Report, State};
use skein_object::text::{printable, quote, shorten};
use skein_object::typed::{Node, Pod};
use skein_object::{Key, keys, kinds};
use skein_state::storage::Claim;
use skein_state::store::Entry;
use skein_update_policy::images::catalog;

/// The cause of a replica whose node lacks an image.
pub const LACKS_IMAGE: &str = "ReplicaLacksImage";
/// The cause of a replica whose node has not yet said that it has an image.
pub const FETCHES_IMAGE: &str = "ReplicaFetchesImage";
/// Maximum length of a node's reason. A worker could write any.
const MAX_REASON_CHARS: usize = 700;

/// An image that a node is not known to have.
#[derive(Debug, PartialEq, Eq)]
pub struct Gap {
    /// The image's name.
    pub image: String,
    /// What is known.
    pub evidence: Evidence,
}

/// What is known about a [`Gap`].
#[derive(Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The node reports that it has another image under the name.
    Other,
    /// The node reports that it does not fetch the image.
    Skipped(Obstacle),
    /// The node reports that it has failed to get the image.
    Failed(String),
    /// The node is going to report.
    Pending,
    /// The node does not report, and its complete list of images lacks the name.
    Unlisted,
    /// The node does not report, and its list of images is incomplete.
    Unknown,
}

/// Lists the images of a claim's pods that `node` is not known to have.
pub fn gaps(scope: &Scope<'_>, claim: &Claim, node: &str) -> Vec<Gap> {
    let view = scope.snapshot;
    let report = Report::of(view, node);
    let is_reporting = Feature::ReplicaImages.is_enabled(scope.trust.level);
    let mut gaps = Vec::new();
    for (pod, _) in claim.users(view).filter(|(pod, _)| scope.may_get(&pod.key)) {
        for need in replica::needs(view, pod, node) {
            let evidence = match report.get(&need) {
                Some(State::Present) => None,
                // The node has yet to learn of the hold, after which no other image starts.
                Some(State::Other) if replica::is_held(view, pod, &need) => Some(Evidence::Pending),
                Some(State::Other) => Some(Evidence::Other),
                Some(State::Skipped(obstacle)) => Some(Evidence::Skipped(*obstacle)),
                Some(State::Failed(reason)) => Some(Evidence::Failed(printable(&shorten(reason, MAX_REASON_CHARS)))),
                None if is_reporting && replica::is_running(pod) => Some(Evidence::Pending),
                // The name says nothing of the image that a pod is held to.
                None if is_reporting && pod.mentions(keys::RAN_IMAGES) => Some(Evidence::Pending),
                // Nothing is fetched before the pod runs.
                None if !replica::is_running(pod) => from_list(scope, node, &need.image).map(|_| Evidence::Pending),
                None => from_list(scope, node, &need.image),
            };
            let gap = evidence.map(|evidence| Gap { image: need.image, evidence });
            gaps.extend(gap.filter(|gap| !gaps.contains(gap)));
        }
    }
    gaps
}

/// Does [`gaps`] for pods that only a simulation has started, on whose images no node reports.
pub fn gaps_by_name(scope: &Scope<'_>, claim: &Claim, node: &str) -> Vec<Gap> {
    let view = scope.snapshot;
    let pods = claim.users(view).filter(|(pod, _)| scope.may_get(&pod.key));
    let needs = pods.flat_map(|(pod, _)| replica::needs(view, pod, node));
    let unpushed = needs.filter(|need| !is_pushed(scope, &need.image));
    unpushed
        .filter_map(|need| Some(Gap { evidence: from_list(scope, node, &need.image)?, image: need.image }))
        .collect()
}

/// Returns whether `node` fetches the images of `pod`, because it has a replica of each of its volumes.
pub fn stands_by(scope: &Scope<'_>, pod: &Entry, node: &str) -> bool {
    !replica::needs(scope.snapshot, pod, node).is_empty()
}

/// Returns an image of `pod` that is not pushed, and that the status of `node` does not list.
pub fn unlisted(scope: &Scope<'_>, pod: &Entry, node: &str) -> Option<String> {
    let object = pod.value();
    let mut images = Pod::of(&object).spec().all_containers().map(|it| it.image());
    images.find(|image| !is_pushed(scope, image) && from_list(scope, node, image).is_some()).map(str::to_owned)
}

/// Returns whether an image is in the catalog, so that two trusted nodes keep it.
fn is_pushed(scope: &Scope<'_>, image: &str) -> bool {
    !catalog::named(scope.snapshot, &Reference::parse(image).canonical()).is_empty()
}

/// Goes by the names in a Node's status. `None` if they have the image.
pub fn from_list(scope: &Scope<'_>, node: &str, image: &str) -> Option<Evidence> {
    let object = scope.snapshot.get(&Key::cluster(&kinds::NODE, node)).map(|node| node.value()).unwrap_or_default();
    judge_list(Node::of(&object), image)
}

fn judge_list(node: Node<'_>, image: &str) -> Option<Evidence> {
    let wanted = Reference::parse(image);
    // An image that came from a member has the digits of its digest as a tag, and one from a mirror another repository.
    let digits = wanted.digest.and_then(|digest| digest.rsplit(':').next());
    let is_wanted = |name: &str| match digits {
        Some(digits) => name.ends_with(digits),
        None => Reference::parse(name).canonical() == wanted.canonical(),
    };
    let images = node.status().images();
    if images.clone().flat_map(|image| image.names()).any(is_wanted) {
        return None;
    }
    let (max_images, max_names) = IMAGE_LIST_LIMITS;
    let is_cut = images.clone().count() >= max_images || images.clone().any(|it| it.names().count() >= max_names);
    // A node lists nothing until its first look at Docker.
    Some(if is_cut || images.is_empty() { Evidence::Unknown } else { Evidence::Unlisted })
}

impl Gap {
    /// Returns the reason why the node lacks the image and the remedy, if it is known to lack it.
    pub fn explanation(&self, node: &str) -> Option<[String; 2]> {
        let image = quote(&self.image);
        let by_hand = format!(
            "Bring it to {node} with `docker pull {image}` or `docker load`, or run `agent image push {image}` on a \
             machine that can export it."
        );
        Some(match &self.evidence {
            Evidence::Other | Evidence::Pending | Evidence::Unknown => return None,
            Evidence::Failed(reason) => [format!("It has failed to get it, and will try again: {reason}"), by_hand],
            Evidence::Unlisted => ["Nodes report the reason once all of them are upgraded.".into(), by_hand],
            Evidence::Skipped(Obstacle::Off) => [
                "The setting image-prefetch is off.".into(),
                format!("Run `agent settings set image-prefetch on`, or `docker pull {image}` on {node}."),
            ],
            Evidence::Skipped(Obstacle::NeverPulled) => [
                "An image with the pull policy Never is fetched only if it was pushed.".into(),
                format!("Run `agent image push {image}`, or load it on {node}."),
            ],
            Evidence::Skipped(Obstacle::DiskPressure) => {
                ["It fetches no images while its disk is nearly full.".into(), format!("Free some room on {node}.")]
            }
            Evidence::Skipped(Obstacle::Unfit) => [
                "It fetches no images for a pod that could not be scheduled there now.".into(),
                format!("Check whether {node} is cordoned or tainted."),
            ],
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_that_may_be_cut_proves_no_absence() {
        let digits = "a".repeat(64);
        let judge = |names: &[&str], count: usize, image: &str| {
            let node = json!({"status": {"images": vec![json!({"names": names}); count]}});
            judge_list(Node::of(&node), image)
        };
        assert_eq!(judge(&["docker.io/library/db:latest"], 1, "db"), None);
        assert_eq!(judge(&[&format!("skein.invalid/db:{digits}")], 1, &format!("db:1@sha256:{digits}")), None);
        assert_eq!(judge(&["db:2"], 49, "db:1"), Some(Evidence::Unlisted));
        assert_eq!(judge(&[], 0, "db:1"), Some(Evidence::Unknown));
        assert_eq!(judge(&["db:2"], 50, "db:1"), Some(Evidence::Unknown));
        assert_eq!(judge(&["a:1", "b:1", "c:1", "d:1", "e:1"], 1, "db:1"), Some(Evidence::Unknown));
    }
}
