//! Checks that quotas admit what a restore deletes and creates again. A dry run cannot tell, since the present objects
//! still count.

use k8s_openapi::api::core::v1::ResourceQuota;

use skein_object::fit::{Resources, amounts};
use skein_object::quota::{Cost, Quota, is_counted};
use skein_object::{json, kinds};

use super::{Action, Objects, Plan, RestoreError, list};

/// Refuses a plan that would delete an object, and then find a quota of `namespace` exceeded.
pub fn check_quotas(plan: &Plan, namespace: &str, live: &Objects) -> Result<(), RestoreError> {
    if !plan.steps.iter().any(|step| step.action == Action::Replace) {
        return Ok(());
    }
    for (_, object) in list(live, &kinds::RESOURCE_QUOTA, namespace) {
        let object: ResourceQuota = json::typed(object).unwrap_or_default();
        let mut used = amounts(object.status.as_ref().and_then(|status| status.used.as_ref()));
        let (quota, mut needed) = (Quota::of(object), Resources::new());
        for step in plan.steps.iter().filter(|step| is_counted(step.item.key.kind)) {
            let usage = |object| {
                let cost = Cost::of(step.item.key.kind, object);
                if quota.matches_class(cost.class.as_ref()) { cost.usage } else { Resources::new() }
            };
            if matches!(step.action, Action::Replace | Action::Delete) {
                for (name, amount) in live.get(&step.item.key).map(usage).unwrap_or_default() {
                    used.entry(name).and_modify(|used| *used -= amount);
                }
            }
            if matches!(step.action, Action::Replace | Action::Create) {
                quota.add(&mut needed, &usage(&step.item.manifest));
            }
        }
        if let Some(refusal) = quota.exceeded(&needed, &used) {
            return Err(RestoreError::Refused(format!(
                "nothing was changed, since the restored objects would be refused: {refusal}; raise the quota first"
            )));
        }
    }
    Ok(())
}
