//! Client-only validation of scheduling constraints.

use std::collections::{BTreeMap, BTreeSet};

use crate::validation::field::{Causes, Field};
use crate::validation::names;

/// Checks the `matchLabelKeys` and `mismatchLabelKeys` of an affinity term or a spread constraint.
pub(in crate::validation) fn label_keys(term: &Field<'_>, causes: &mut Causes) {
    let [matching, mismatching, selector] =
        ["matchLabelKeys", "mismatchLabelKeys", "labelSelector"].map(|name| term.child(name));
    for keys in [&matching, &mismatching].into_iter().filter(|keys| keys.len() > 0) {
        if selector.is_set() {
            keys.items().for_each(|key| causes.each(&key, names::qualified_name));
        } else {
            causes.forbidden(keys, "must not be specified when labelSelector is not set");
        }
    }
    // A pod's selector has had one expression added for each key, so only a second use is the user's.
    let indexes: BTreeMap<_, _> = matching.items().enumerate().map(|(i, key)| (key.text(), i)).collect();
    let mut selected: BTreeSet<_> = selector.child("matchLabels").entries().map(|(key, _)| key).collect();
    for key in selector.child("matchExpressions").items().map(|expression| expression.child("key")) {
        if let (false, Some(i)) = (selected.insert(key.text()), indexes.get(key.text())) {
            causes
                .invalid(&key.named(format!("{}[{i}]", term.path)), "exists in both matchLabelKeys and labelSelector");
        }
    }
    let excluded: BTreeSet<_> = mismatching.items().map(|key| key.text()).collect();
    for key in matching.items().filter(|key| excluded.contains(key.text())) {
        causes.invalid(&key, "exists in both matchLabelKeys and mismatchLabelKeys");
    }
}
