//! Kubernetes deletion semantics: grace periods, finalizers and propagation. A completed deletion leaves a tombstone.
//!
//! Deletion is a `Change` of the store, so clients, controllers and the kubelet follow the same rule.

use std::sync::Arc;

use serde_json::{Map, Value, json};

use skein_object::{Key, kinds};

use crate::store::class;
use crate::store::parts::{DeletionMark, Object, Parts, observation, phase, to_json};
use crate::store::state::Store;

use super::plan::{Plan, Planned, Write, check_finalizers, is_finished};
use super::request::{DeleteOptions, Propagation, Rejected};

/// The finalizer that keeps an owner until its dependents are deleted.
const FOREGROUND: &str = "foregroundDeletion";
/// The finalizer that keeps an owner until its dependents are orphaned.
const ORPHAN: &str = "orphan";
/// System namespaces, which cannot be deleted.
const PROTECTED_NAMESPACES: &[&str] = &["default", "kube-system", "kube-public"];

impl Store {
    pub(super) fn plan_delete(&self, key: Key, options: &DeleteOptions) -> Result<Planned, Rejected> {
        let (uid, found) = self.find(&key, &options.when)?;
        if *key.kind == kinds::NAMESPACE && PROTECTED_NAMESPACES.contains(&&*key.name) {
            return Err(Rejected::Forbidden { key, message: "this namespace may not be deleted".into() });
        }
        let intent = found.working.intent();
        let mut plan = self.plan_for(key, uid, found);
        match &found.working.mark {
            None => self.mark(&mut plan, found, intent, options)?,
            Some(mark) => self.expedite(&mut plan, mark, intent, options)?,
        }
        Ok(if plan.writes.is_empty() { Planned::Same(plan.key, uid) } else { plan.planned() })
    }

    /// Plans the first deletion of an object.
    fn mark(
        &self,
        plan: &mut Plan,
        found: &Object,
        intent: Map<String, Value>,
        options: &DeleteOptions,
    ) -> Result<(), Rejected> {
        let before = plan.after.finalizers(&intent);
        let finalizers = with_propagation(before.clone(), options.propagation);
        let graceful = *plan.key.kind == kinds::POD;
        let grace = if graceful { pod_grace(found, &intent, options) } else { 0 };
        if finalizers.is_empty() && grace == 0 && !class::has_builtin_finalizer(plan.key.kind) {
            plan.delete();
            return Ok(());
        }
        // A merge can leave more finalizers than a write may.
        check_finalizers(&plan.key, &finalizers)?;
        let seconds = self.now.wall.0.div_euclid(1_000_000);
        plan.after.mark = Some(Arc::new(DeletionMark {
            at: seconds.saturating_add(grace),
            // Namespace deletion has no grace period.
            grace: (!class::has_builtin_finalizer(plan.key.kind)).then_some(grace),
            finalizers: finalizers.iter().cloned().collect(),
        }));
        if finalizers != before {
            self.set_finalizers(plan, intent, finalizers)?;
        }
        plan.writes.push(Write::Mark);
        Ok(())
    }

    /// Plans a repeated deletion, which can only speed up the first one.
    fn expedite(
        &self,
        plan: &mut Plan,
        mark: &DeletionMark,
        intent: Map<String, Value>,
        options: &DeleteOptions,
    ) -> Result<(), Rejected> {
        match (mark.grace, options.grace_seconds.map(normalize_grace)) {
            (Some(current_grace), Some(grace)) if grace < current_grace => {
                let at = mark.at.saturating_sub(current_grace).saturating_add(grace);
                plan.after.mark = Some(Arc::new(DeletionMark { at, grace: Some(grace), ..mark.clone() }));
                plan.writes.push(Write::Mark);
            }
            (Some(0), _) => {
                // Only finalizers remain. A different propagation policy may remove one of them.
                let before = plan.after.finalizers(&intent);
                let wanted = with_propagation(before.clone(), options.propagation);
                let remaining: Vec<String> = before.iter().filter(|name| wanted.contains(name)).cloned().collect();
                if remaining != before {
                    return self.set_finalizers_and_finish(plan, intent, remaining);
                }
            }
            _ => {}
        }
        if is_finished(&plan.after, &intent) {
            plan.delete();
        }
        Ok(())
    }

    fn set_finalizers_and_finish(
        &self,
        plan: &mut Plan,
        intent: Map<String, Value>,
        finalizers: Vec<String>,
    ) -> Result<(), Rejected> {
        self.set_finalizers(plan, intent, finalizers)?;
        if is_finished(&plan.after, &plan.after.intent()) {
            plan.delete();
        }
        Ok(())
    }

    fn set_finalizers(
        &self,
        plan: &mut Plan,
        mut intent: Map<String, Value>,
        finalizers: Vec<String>,
    ) -> Result<(), Rejected> {
        let meta = intent.entry("metadata").or_insert_with(|| json!({}));
        if let Value::Object(meta) = meta {
            if finalizers.is_empty() {
                meta.remove("finalizers");
            } else {
                meta.insert("finalizers".into(), finalizers.into());
            }
        }
        let intent = Value::Object(intent);
        let leaves = self.leaves_of(&plan.key, &intent)?;
        plan.set_intent(to_json(&intent), leaves, false);
        Ok(())
    }

    /// Returns whether an object is marked for deletion and nothing blocks its removal.
    pub(in crate::store) fn is_finished(&self, parts: &Parts) -> bool {
        parts.mark.is_some() && is_finished(parts, &parts.intent())
    }
}

/// Maps a negative grace period to one second.
fn normalize_grace(grace: i64) -> i64 {
    if grace < 0 { 1 } else { grace }
}

/// Returns a pod's grace period in seconds: zero if the pod is unbound or has terminated.
fn pod_grace(found: &Object, intent: &Map<String, Value>, options: &DeleteOptions) -> i64 {
    let bound = found.working.binding(intent).is_some();
    let terminated = matches!(phase(&found.working, observation(found)).as_deref(), Some("Succeeded" | "Failed"));
    if !bound || terminated {
        return 0;
    }
    let own = || intent.get("spec").and_then(|spec| spec["terminationGracePeriodSeconds"].as_i64());
    normalize_grace(options.grace_seconds.or_else(own).unwrap_or(0))
}

/// Returns `finalizers` adjusted for a deletion with the given propagation policy.
pub(super) fn with_propagation(mut finalizers: Vec<String>, propagation: Option<Propagation>) -> Vec<String> {
    let Some(propagation) = propagation else { return finalizers };
    let wanted = match propagation {
        Propagation::Orphan => Some(ORPHAN),
        Propagation::Foreground => Some(FOREGROUND),
        Propagation::Background => None,
    };
    finalizers.retain(|name| ![ORPHAN, FOREGROUND].contains(&&**name) || wanted == Some(name));
    if let Some(wanted) = wanted.filter(|wanted| !finalizers.iter().any(|name| name == wanted)) {
        finalizers.push(wanted.to_owned());
    }
    finalizers
}
