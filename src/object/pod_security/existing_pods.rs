//! Checks existing pods against a namespace's new `enforce` level. The pods keep running, and the client that sets the
//! level gets warnings.

use std::collections::BTreeMap;

use serde_json::Value;

use super::checks::{self, Pod};
use super::{Level, Rules, Standard};

/// Maximum number of pods to check.
pub const MAX_PODS: usize = 3_000;

/// A check of the existing pods in a namespace whose labels change.
pub struct ExistingPodsCheck {
    standard: Standard,
    /// For each set of reasons, the first pod by name and the number of other pods.
    found: BTreeMap<String, (String, usize)>,
    seen: usize,
}

impl ExistingPodsCheck {
    /// Starts a check. Returns `None` if the new rules are no stricter than the old.
    pub fn of(old: &Rules, new: &Rules) -> Option<Self> {
        let (old, standard) = (old.enforced(), new.enforced());
        let is_laxer = old.version == standard.version && standard.level <= old.level;
        let is_needed = old != standard && standard.level != Level::Privileged && !is_laxer;
        is_needed.then(|| Self { standard, found: BTreeMap::new(), seen: 0 })
    }

    /// Checks one pod.
    pub fn check_pod(&mut self, name: &str, pod: &Value) {
        self.seen += 1;
        let pod = Pod { annotations: &pod["metadata"]["annotations"], spec: &pod["spec"] };
        let reasons: Vec<_> =
            checks::violations(self.standard, &pod).iter().map(|violation| violation.reason).collect();
        if reasons.is_empty() {
            return;
        }
        let (first, others) = self.found.entry(reasons.join(", ")).or_insert_with(|| (name.to_owned(), 0));
        if name != first.as_str() {
            *others += 1;
            if name < first.as_str() {
                name.clone_into(first);
            }
        }
    }

    /// Returns the warnings for the client. `pods` is the total number of pods in the namespace.
    pub fn warnings(self, namespace: &str, pods: usize) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.seen < pods {
            let seen = self.seen;
            let text =
                format!("new PodSecurity enforce level only checked against the first {seen} of {pods} existing pods");
            warnings.push(text);
        }
        if !self.found.is_empty() {
            let standard = self.standard;
            warnings.push(format!(
                "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{standard}\""
            ));
        }
        let summaries = self.found.into_iter().map(|(reasons, (first, others))| match others {
            0 => format!("{first}: {reasons}"),
            1 => format!("{first} (and 1 other pod): {reasons}"),
            _ => format!("{first} (and {others} other pods): {reasons}"),
        });
        let mut summaries = Vec::from_iter(summaries);
        summaries.sort();
        warnings.extend(summaries);
        warnings
    }
}
