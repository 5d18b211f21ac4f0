//! Decides which images a node has to fetch on trial, and reads the result from a pod that runs nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_app::Scope;
use skein_app::symptoms::{PodSymptom, Symptom};
use skein_base::order::Order as _;
use skein_object::typed::{Container, Pod};
use skein_object::{Key, keys, kinds};
use skein_state::store::Entry;
use skein_update_policy::images::is_followed;
use skein_update_policy::rollback::{History, Policy};

use super::{Subject, refusal};
use crate::replica_images::from_list;

/// A command that no image has, so that none of the image's code runs.
const NO_COMMAND: &str = "/skein-compose-pull";
/// The most nodes on which one image is tried.
const MAX_TRIED_NODES: usize = 8;
const ARCHITECTURE: &str = "kubernetes.io/arch";

/// An image that one of some nodes has to get.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Trial {
    /// The service that needs it.
    pub service: String,
    /// Its name.
    pub image: String,
    /// The container's pull policy.
    pub policy: String,
    /// The pod's `imagePullSecrets`.
    pub pull_secrets: Vec<Value>,
    /// The nodes to try, in this order, until one has it.
    pub nodes: Vec<String>,
}

impl Trial {
    /// Returns the pod to create for the trial on `node`. The server names it.
    pub fn pod(&self, namespace: &str, node: &str) -> Value {
        let mut pod = puller(namespace, &self.image, Some(node), &self.policy);
        pod["metadata"]["generateName"] = "pull-".into();
        pod["spec"]["imagePullSecrets"] = self.pull_secrets.clone().into();
        pod
    }

    /// Returns the sentence for the user, once every node has failed. `message` is the first one's.
    pub fn refusal(&self, message: &str) -> String {
        refusal(&self.service, &format!("it cannot get its image {:?}: {message}", self.image))
    }
}

/// Returns a pod without a name that has a node get `image`, and runs none of its code.
pub fn puller(namespace: &str, image: &str, node: Option<&str>, policy: &str) -> Value {
    let security = json!({
        "runAsNonRoot": true, "runAsUser": 65534, "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
    });
    let mut pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"namespace": namespace, "labels": {keys::COMPOSE_PULL: "true"}},
        "spec": {
            "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "automountServiceAccountToken": false,
            "containers": [{
                "name": "pull", "image": image, "imagePullPolicy": policy, "command": [NO_COMMAND],
                "securityContext": security,
            }],
        },
    });
    // Only a container that has started reports its image's ID. Docker's init starts, and then finds no command.
    pod["metadata"]["annotations"][keys::CONTAINERS] = r#"{"pull":{"init":true}}"#.into();
    if let Some(node) = node {
        pod["spec"]["nodeName"] = node.into();
    }
    pod
}

/// Reads the pod of a [`Trial`]: `None` while it pulls, and the node's message if it cannot. Whatever else keeps this
/// pod from running says nothing of the service's, and so passes.
pub fn outcome(pod: &Value) -> Option<Result<(), String>> {
    let pod = Pod::of(pod);
    if pod.metadata().is_terminating() || PodSymptom::of(pod) == Some(PodSymptom::NodeLost) {
        return Some(Ok(()));
    }
    match pod.status().container_statuses().next().map(|status| Symptom::of(pod, status)) {
        Some(Some(Symptom::PullFailure(message))) => Some(Err(message.to_owned())),
        None | Some(Some(Symptom::Starting(_))) if !pod.is_finished() => None,
        _ => Some(Ok(())),
    }
}

/// Lists the trials for the images of `subject`, which fits `nodes`. `running` are all running pods that go.
pub(super) fn trials(
    scope: &Scope<'_>,
    subject: &Subject<'_>,
    mut nodes: Vec<String>,
    running: &[&Arc<Entry>],
) -> Vec<Trial> {
    let has_pod = |pods: &[&Arc<Entry>], node: &String| pods.iter().any(|pod| pod.node.as_ref() == Some(node));
    let may_see_nodes = scope.may_list(&kinds::NODE, None);
    nodes.retain(|node| may_see_nodes || has_pod(running, node));
    nodes.order_by_key(|node| (!has_pod(&subject.running, node), !has_pod(running, node)));
    let is_present = |image: &str| match may_see_nodes {
        true => nodes.iter().any(|node| from_list(scope, node, image).is_none()),
        false => subject.running.iter().any(|pod| names(&pod.value(), image)),
    };
    let spec = subject.wanted.pod_spec();
    let mut trials = Vec::<Trial>::new();
    for container in spec.containers().filter(|_| !nodes.is_empty()) {
        let image = container.image();
        let is_at_hand = container.image_pull_policy() != "Always" && is_present(image);
        if is_at_hand || may_be_held(scope, subject, image) || trials.iter().any(|it| it.image == image) {
            continue;
        }
        trials.push(Trial {
            service: subject.service(),
            image: image.to_owned(),
            policy: container.image_pull_policy().to_owned(),
            pull_secrets: spec.image_pull_secrets().json().to_vec(),
            nodes: worth_trying(scope, &nodes, container),
        });
    }
    trials
}

/// Whether a rollback or an image update may choose what `image` stands for. The name itself need not lead to any.
fn may_be_held(scope: &Scope<'_>, subject: &Subject<'_>, image: &str) -> bool {
    subject.existing.is_some_and(|workload| {
        let object = workload.value();
        let chooses = matches!(Policy::of(&object), Ok(Some(_))) || is_followed(&object);
        chooses && History::of(scope.snapshot, workload).0.iter().any(|it| names(&it.template, image))
    })
}

fn names(pod: &Value, image: &str) -> bool {
    Pod::of(pod).spec().containers().any(|it| it.image() == image)
}

/// Nodes of one architecture get the same images, unless they may not fetch any.
fn worth_trying(scope: &Scope<'_>, nodes: &[String], container: Container<'_>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let differs = |node: &&String| {
        let entry = scope.snapshot.get(&Key::cluster(&kinds::NODE, node.as_str()));
        container.image_pull_policy() == "Never" || seen.insert(entry.and_then(|it| it.labels.get(ARCHITECTURE)))
    };
    nodes.iter().filter(differs).take(MAX_TRIED_NODES).cloned().collect()
}
