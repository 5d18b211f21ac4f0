//! Cache of the configured admission webhooks and policies.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwapOption;

use skein_base::ids::Revision;
use skein_handle::Handle;
use skein_object::Kind;
use skein_object::admission::{Binding, Hook, Policy};
use skein_object::kinds::{
    MUTATING_WEBHOOK_CONFIGURATION, VALIDATING_ADMISSION_POLICY, VALIDATING_ADMISSION_POLICY_BINDING,
    VALIDATING_WEBHOOK_CONFIGURATION,
};
use skein_state::store::Snapshot;

/// The kinds that configure admission.
const SOURCES: [&Kind; 4] = [
    &MUTATING_WEBHOOK_CONFIGURATION,
    &VALIDATING_WEBHOOK_CONFIGURATION,
    &VALIDATING_ADMISSION_POLICY,
    &VALIDATING_ADMISSION_POLICY_BINDING,
];

/// All webhooks and policies at one revision, in call order.
#[derive(Debug, Default)]
pub struct AdmissionConfig {
    /// Revision of the last included change of each of [`SOURCES`].
    at: [Revision; 4],
    /// Mutating webhooks.
    pub mutating: Vec<Hook>,
    /// Validating webhooks.
    pub validating: Vec<Hook>,
    /// Validating policies with their bindings.
    pub policies: Vec<(Policy, Vec<Binding>)>,
}

impl AdmissionConfig {
    fn of(view: &Snapshot, at: [Revision; 4]) -> Self {
        let hooks = |kind: &'static Kind| {
            // The snapshot lists configurations in name order.
            let configurations = view.list(kind, None).map(|entry| entry.value());
            let hooks = configurations.flat_map(|c| c["webhooks"].as_array().cloned().unwrap_or_default());
            hooks.filter_map(|hook| Hook::of(&hook)).collect()
        };
        let mut bindings = BTreeMap::<String, Vec<Binding>>::new();
        for binding in view.list(&VALIDATING_ADMISSION_POLICY_BINDING, None).filter_map(|e| Binding::of(&e.value())) {
            bindings.entry(binding.policy.clone()).or_default().push(binding);
        }
        let policies = view.list(&VALIDATING_ADMISSION_POLICY, None).filter_map(|entry| Policy::of(&entry.value()));
        let bound = policies.filter_map(|policy| Some((bindings.remove(&policy.name)?, policy)));
        Self {
            at,
            mutating: hooks(&MUTATING_WEBHOOK_CONFIGURATION),
            validating: hooks(&VALIDATING_WEBHOOK_CONFIGURATION),
            policies: bound.map(|(bindings, policy)| (policy, bindings)).collect(),
        }
    }
}

/// Cache of the most recently built [`AdmissionConfig`].
#[derive(Debug, Default)]
pub struct Hooks(ArcSwapOption<AdmissionConfig>);

impl Hooks {
    /// Returns the current configuration, rebuilding it if it has changed.
    pub fn current(&self, handle: &Handle) -> Arc<AdmissionConfig> {
        let view = handle.snapshot();
        let at = SOURCES.map(|kind| view.last_change(kind));
        if let Some(known) = self.0.load_full().filter(|known| known.at == at) {
            return known;
        }
        let read = Arc::new(AdmissionConfig::of(&view, at));
        self.0.store(Some(Arc::clone(&read)));
        read
    }
}
