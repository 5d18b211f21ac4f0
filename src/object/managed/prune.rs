//! Pruning: the removal of the fields that a manager applied last time and now omits.

use serde_json::Value;

use super::merge::remove;
use super::set::FieldSet;
use super::topology::Topology;
use super::walk::fields;

/// Returns whether [`prune`] could change `merged`. Most applies have `specified` all that they applied `last` time.
pub fn may_prune(merged: &Value, last: &FieldSet, specified: &FieldSet) -> bool {
    // An empty associative list has no path, so a struct that is left with only such lists counts as omitted.
    !last.is_empty() && (!last.is_subset(specified) || has_empty_list(merged))
}

/// Removes the fields that the manager applied `last` time and that are no longer `owned` by anyone. Fields nested in
/// them, such as the defaults in a list element, are removed too.
pub fn prune(root: Topology<'_>, merged: &Value, owned: &FieldSet, last: &FieldSet) -> Value {
    let all = with_named_parents(root, &fields(root, merged));
    let last = with_named_parents(root, last);
    let pruned = remove(root, merged, &last);
    let kept = with_named_parents(root, &fields(root, &pruned)).union(&with_named_parents(root, owned));
    let pruned = remove(root, merged, &all.difference(&kept));
    let kept = with_named_parents(root, &fields(root, &pruned));
    remove(root, merged, &all.difference(&kept).intersection(&last))
}

/// Adds the struct fields that are prefixes of paths in `set`, so that owning a struct's contents counts as owning the
/// struct.
fn with_named_parents(root: Topology<'_>, set: &FieldSet) -> FieldSet {
    set.with_prefixes(root, Topology::step, |topology, element| topology.declares(element))
}

fn has_empty_list(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty() || items.iter().any(has_empty_list),
        Value::Object(members) => members.values().any(has_empty_list),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    use crate::kinds::POD;
    use crate::managed::merge;

    use super::*;

    /// Generates pods in which some parts are null, empty or missing.
    fn pod() -> impl Strategy<Value = Value> {
        proptest::collection::vec(0..16_u8, 32).prop_map(|choices| {
            let container = json!({"name": "a", "args": ["-v"], "ports": [{"containerPort": 80, "protocol": "TCP"}],
                "resources": {"claims": [{"name": "c"}], "limits": {"cpu": "1"}}});
            let mut pod = json!({"metadata": {"labels": {"a": "1", "b": "2"}, "finalizers": ["x"]},
                "spec": {"containers": [container, {"name": "b"}], "securityContext": {"runAsUser": 1}}});
            thin_out(&mut pod, &mut choices.into_iter());
            pod
        })
    }

    fn thin_out(value: &mut Value, choices: &mut impl Iterator<Item = u8>) {
        let mut keep = |item: &mut Value, may_be_null: bool| {
            match choices.next() {
                Some(0..=2) => return false,
                Some(3) if may_be_null => *item = Value::Null,
                _ => thin_out(item, choices),
            }
            true
        };
        match value {
            Value::Object(members) => members.retain(|name, item| name == "name" || keep(item, true)),
            Value::Array(items) => items.retain_mut(|item| keep(item, false)),
            _ => {}
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(1_500) })]

        #[test]
        fn skipped_pruning_would_change_nothing(live in pod(), config in pod(), earlier in pod(), other in pod()) {
            let root = Topology::root(&POD, None);
            let (merged, specified, earlier) = (merge(root, &live, &config), fields(root, &config), fields(root, &earlier));
            let owned = fields(root, &other).union(&specified);
            for last in [earlier.intersection(&specified), specified.clone(), earlier] {
                if !may_prune(&merged, &last, &specified) {
                    prop_assert_eq!(&prune(root, &merged, &owned, &last), &merged);
                }
            }
        }
    }
}
