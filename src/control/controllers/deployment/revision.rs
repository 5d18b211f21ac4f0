//! Deployment revisions: finds the current template's ReplicaSet and assigns the numbers that `kubectl rollout history`
//! and `undo` read.

use std::convert::identity;

use serde_json::{Value, json};

use skein_object::decode::zeros::normalized_template;
use skein_object::keys;
use skein_state::store::Entry;

use super::super::{edit, names, owner};
use super::params::DeploymentParams;
use super::set::{DESIRED, MAX, REVISION, ReplicaSetState};

/// Annotation with the former revisions of a ReplicaSet that was rolled back to, comma-separated and oldest first.
const HISTORY: &str = "deployment.kubernetes.io/revision-history";
/// Maximum length of the history annotation in characters. The oldest revisions are dropped first.
const HISTORY_LIMIT: usize = 2_000;
/// Label that distinguishes the pods of a Deployment's ReplicaSets.
pub const HASH: &str = "pod-template-hash";
/// Deployment annotations that are not copied to its ReplicaSets.
const NOT_COPIED: [&str; 10] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    HISTORY,
    DESIRED,
    MAX,
    "deprecated.deployment.rollback.to",
    // `kubectl rollout undo` would make these requests again.
    keys::UPDATE_APPLY,
    keys::UPDATE_CHECK,
    keys::IMAGE_CHECK,
    // It is about the present pods, and not about a revision.
    keys::IMAGE_SURVEY,
];
/// Maximum length of a ReplicaSet name.
const MAX_NAME_LEN: usize = 253;

/// Hashes a pod template together with the Deployment's `collisionCount`.
pub fn hash(template: &Value, collisions: i32) -> String {
    names::of_template(&normalized(template), collisions)
}

/// Returns the template without its hash label, nulls and empty lists.
fn normalized(template: &Value) -> Value {
    let mut plain = template.clone();
    if let Some(labels) = plain["metadata"]["labels"].as_object_mut() {
        labels.remove(HASH);
    }
    edit::prune(&mut plain);
    plain
}

/// Finds the ReplicaSet of the current template: the oldest with an equal template, else the one called `name`, which
/// was created for it and has been edited by hand since, else the oldest that only spells zero values differently.
///
/// That comes last because released builds made a ReplicaSet for each spelling, and the one in use must stay so.
pub fn newest(sets: &[ReplicaSetState], template: &Value, name: &str) -> Option<usize> {
    let template = normalized(template);
    let oldest = |form: fn(Value) -> Value| {
        let template = form(template.clone());
        let same = (0..sets.len()).filter(|i| form(normalized(&sets[*i].object["spec"]["template"])) == template);
        same.min_by_key(|i| (sets[*i].created, &sets[*i].name))
    };
    oldest(identity).or_else(|| sets.iter().position(|s| s.name == name)).or_else(|| oldest(normalized_template))
}

/// Returns the name of the ReplicaSet for a template hash.
pub fn set_name(deployment: &str, hash: &str) -> String {
    let retained: String = deployment.chars().take(MAX_NAME_LEN - 1 - hash.len()).collect();
    format!("{retained}-{hash}")
}

/// Builds the ReplicaSet of the Deployment's current template, with no replicas yet.
pub fn new_set(
    entry: &Entry,
    deployment: &Value,
    params: &DeploymentParams,
    name: &str,
    hash: &str,
) -> ReplicaSetState {
    let mut template = deployment["spec"]["template"].clone();
    template["metadata"]["labels"][HASH] = hash.into();
    let mut selector = deployment["spec"]["selector"].clone();
    selector["matchLabels"][HASH] = hash.into();
    let mut object = json!({
        "apiVersion": "apps/v1",
        "kind": "ReplicaSet",
        "metadata": {
            "name": name,
            "namespace": entry.key.namespace,
            "labels": template["metadata"]["labels"],
            "annotations": {},
            "ownerReferences": [owner::reference(entry)],
        },
        "spec": {"replicas": 0, "selector": selector, "template": template},
    });
    if params.min_ready_seconds != 0 {
        object["spec"]["minReadySeconds"] = params.min_ready_seconds.into();
    }
    ReplicaSetState::planned(name.to_owned(), object)
}

/// Copies the Deployment's annotations (including `kubernetes.io/change-cause`) to the newest set, and gives it a
/// revision above `older`. If the set had a lower revision, this is a rollback, and that revision is added to its
/// history.
pub fn annotate(set: &mut ReplicaSetState, deployment: &Value, older: i64) {
    for (name, value) in edit::map(&deployment["metadata"]["annotations"]) {
        if let Some(value) = value.as_str()
            && !NOT_COPIED.contains(&name.as_str())
        {
            set.annotate(&name, value);
        }
    }
    let Some(before) = set.revision() else { return };
    let next = older.saturating_add(1);
    if before >= next {
        return;
    }
    if let Some(before) = edit::annotation(&set.object, REVISION) {
        let history = edit::annotation(&set.object, HISTORY).unwrap_or_default();
        let history = appended(history, before);
        set.annotate(HISTORY, &history);
    }
    set.annotate(REVISION, &next.to_string());
}

fn appended(history: &str, revision: &str) -> String {
    let mut retained = history;
    while !retained.is_empty() && retained.len() + 1 + revision.len() > HISTORY_LIMIT {
        retained = retained.split_once(',').map_or("", |(_, rest)| rest);
    }
    if retained.is_empty() { revision.to_owned() } else { format!("{retained},{revision}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_ignores_nulls_empty_lists_and_hash_label() {
        let one =
            json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "a"}]}});
        let same = json!({"metadata": {"creationTimestamp": null, "labels": {"app": "web", HASH: "abc"}},
            "spec": {"containers": [{"name": "c", "image": "a", "env": []}]}});
        let other =
            json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "b"}]}});
        assert_eq!(hash(&one, 0), hash(&same, 0));
        assert_ne!(hash(&one, 0), hash(&other, 0));
        assert_ne!(hash(&one, 0), hash(&one, 1));
    }

    #[test]
    fn hash_depends_on_empty_objects() {
        let term = |t: Value| json!({"spec": {"term": t}});
        assert_ne!(hash(&term(json!({"namespaceSelector": {}})), 0), hash(&term(json!({})), 0));
    }

    #[test]
    fn history_drops_oldest_revisions() {
        assert_eq!(appended("", "1"), "1");
        assert_eq!(appended("1,3", "5"), "1,3,5");
        let full = vec!["12"; 667].join(",");
        assert_eq!(full.len(), HISTORY_LIMIT);
        let next = appended(&full, "345");
        assert!(next.len() <= HISTORY_LIMIT && next.ends_with("12,345"), "{}", next.len());
    }

    #[test]
    fn long_names_leave_room_for_the_hash() {
        assert_eq!(set_name("web", "abcdefghij"), "web-abcdefghij");
        assert_eq!(set_name(&"x".repeat(253), "abcdefghij").len(), MAX_NAME_LEN);
    }
}
