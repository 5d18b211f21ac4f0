//! Client-only validation and warnings for StatefulSets.

use super::field::{Causes, Field};
use super::frozen::apps::{amount, at_most_100_percent, number_or_percent};
use super::frozen::meta;
use super::names;

/// Checks that a new StatefulSet's name is a DNS label, because it is part of its pods' hostnames. This replaces the
/// errors of the general rule for names.
pub(super) fn name(root: &Field<'_>, causes: &mut Causes) {
    let name = root.child("metadata").child("name");
    if !name.text().is_empty() {
        causes.0.retain(|cause| cause.field != name.path);
        causes.each(&name, names::dns_label);
    }
}

/// Checks the ordinals, update strategy, claim retention policy and partition annotation. Invalid values in objects
/// that are already stored are treated as unset.
pub(super) fn client_rules(root: &Field<'_>, causes: &mut Causes) {
    meta::partition(root, causes);
    let spec = root.child("spec");
    causes.not_negative(&spec.child("ordinals").child("start"));
    let strategy = spec.child("updateStrategy");
    let rolling = strategy.child("rollingUpdate");
    if strategy.child("type").text() == "OnDelete" && rolling.is_set() {
        causes.invalid(&rolling, "only allowed for updateStrategy 'RollingUpdate'");
    }
    let (is_rolling, unavailable) = (strategy.child("type").text() == "RollingUpdate", rolling.child("maxUnavailable"));
    if is_rolling {
        causes.not_negative(&rolling.child("partition"));
    }
    if is_rolling && unavailable.is_set() {
        number_or_percent(&unavailable, causes);
        if amount(&unavailable) == 0 {
            causes.invalid(&unavailable, "cannot be 0");
        }
        at_most_100_percent(&unavailable, causes);
    }
    let retention = spec.child("persistentVolumeClaimRetentionPolicy");
    for name in ["whenDeleted", "whenScaled"] {
        causes.one_of(&retention.child(name), &["Retain", "Delete"]);
    }
}

/// Returns warnings about StatefulSet settings that may surprise the user.
pub(super) fn warnings(root: &Field<'_>) -> Vec<String> {
    let spec = root.child("spec");
    let mut warnings = Vec::new();
    if spec.child("revisionHistoryLimit").number().is_some_and(|limit| limit < 0) {
        let why = "a negative value retains all historical revisions; a value >= 0 is recommended";
        warnings.push(format!("spec.revisionHistoryLimit: {why}"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::validation::{on_client_create, warnings};
    use crate::{defaults, kinds};

    fn errors(spec: &Value) -> Vec<String> {
        let mut set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db", "namespace": "shop"},
            "spec": {"selector": {"matchLabels": {"app": "db"}}, "template": {"metadata": {"labels": {"app": "db"}},
                "spec": {"containers": [{"name": "db", "image": "postgres"}]}}}});
        json_patch::merge(&mut set["spec"], spec);
        defaults::apply(&kinds::STATEFUL_SET, &mut set);
        on_client_create(&kinds::STATEFUL_SET, &set).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn stateful_set_options_are_checked() {
        let table: &[(Value, &[&str])] = &[
            (
                json!({"ordinals": {"start": -1}}),
                &["spec.ordinals.start: Invalid value: -1: must be greater than or equal to 0"],
            ),
            (
                json!({"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": -2, "maxUnavailable": 0}}}),
                &[
                    "spec.updateStrategy.rollingUpdate.partition: Invalid value: -2: must be greater than or equal to 0",
                    "spec.updateStrategy.rollingUpdate.maxUnavailable: Invalid value: 0: cannot be 0",
                ],
            ),
            (
                json!({"updateStrategy": {"rollingUpdate": {"maxUnavailable": "101%"}}}),
                &[
                    "spec.updateStrategy.rollingUpdate.maxUnavailable: Invalid value: \"101%\": must not be greater than 100%",
                ],
            ),
            (
                json!({"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Keep"}}),
                &[
                    "spec.persistentVolumeClaimRetentionPolicy.whenScaled: Unsupported value: \"Keep\": supported values: \"Retain\", \"Delete\"",
                ],
            ),
            (json!({"revisionHistoryLimit": -1}), &[]),
        ];
        for (spec, messages) in table {
            assert_eq!(errors(spec), *messages, "{spec}");
        }
        let on_delete = json!({"updateStrategy": {"type": "OnDelete", "rollingUpdate": {"partition": 1}}});
        let messages = errors(&on_delete);
        assert!(
            messages.len() == 1 && messages[0].ends_with("only allowed for updateStrategy 'RollingUpdate'"),
            "{messages:?}"
        );
    }

    #[test]
    fn negative_history_limit_causes_a_warning() {
        let set =
            json!({"spec": {"revisionHistoryLimit": -1, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}});
        let found = warnings(&kinds::STATEFUL_SET, &set);
        assert_eq!(found.len(), 1, "claim templates are supported and need no warning");
        assert!(found[0].starts_with("spec.revisionHistoryLimit: a negative value retains"), "{found:?}");
        assert!(warnings(&kinds::STATEFUL_SET, &json!({"spec": {"revisionHistoryLimit": 0}})).is_empty());
    }
}
