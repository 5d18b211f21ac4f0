//! Who has a say in writes: all webhooks and policies of a moment.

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

/// The kinds that say who has a say.
const SOURCES: [&Kind; 4] = [
    &MUTATING_WEBHOOK_CONFIGURATION,
    &VALIDATING_WEBHOOK_CONFIGURATION,
    &VALIDATING_ADMISSION_POLICY,
    &VALIDATING_ADMISSION_POLICY_BINDING,
];

/// All webhooks and policies of a moment, in the order in which they are asked.
#[derive(Debug, Default)]
pub struct Configured {
    /// The last change of each of [`SOURCES`] that this knows of.
    at: [Revision; 4],
    /// Webhooks that may change objects.
    pub mutating: Vec<Hook>,
    /// Webhooks that judge.
    pub validating: Vec<Hook>,
    /// Policies, each with what has it act.
    pub policies: Vec<(Policy, Vec<Binding>)>,
}

impl Configured {
    fn of(view: &Snapshot, at: [Revision; 4]) -> Self {
        let hooks = |kind: &'static Kind| {
            // By name, as the snapshot lists them.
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

/// Who has a say, as it was read last.
#[derive(Debug, Default)]
pub struct Hooks(ArcSwapOption<Configured>);

impl Hooks {
    /// Returns who has a say now.
    pub fn now(&self, handle: &Handle) -> Arc<Configured> {
        let view = handle.snapshot();
        let at = SOURCES.map(|kind| view.last_change(kind));
        if let Some(known) = self.0.load_full().filter(|known| known.at == at) {
            return known;
        }
        let read = Arc::new(Configured::of(&view, at));
        self.0.store(Some(Arc::clone(&read)));
        read
    }
}
