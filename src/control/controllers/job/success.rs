//! Evaluates the `successPolicy`, which lets an indexed Job succeed before all indexes have.

use k8s_openapi::api::batch::v1::SuccessPolicyRule;

use super::{Sync, indexes};

/// Returns the position of the first rule that is met.
pub fn rule_met(sync: &Sync<'_>) -> Option<usize> {
    let rules = sync.spec.success_policy.as_ref().filter(|_| sync.is_indexed())?.rules.iter();
    rules.enumerate().find(|(_, rule)| is_met(sync, rule)).map(|(at, _)| at)
}

/// Returns whether `succeededCount` of the `succeededIndexes` have succeeded. The count defaults to all listed indexes;
/// without a list, any index counts.
fn is_met(sync: &Sync<'_>, rule: &SuccessPolicyRule) -> bool {
    let named = rule.succeeded_indexes.as_deref().map(indexes::read);
    let done = sync.completed.iter().filter(|index| named.as_ref().is_none_or(|named| named.contains(index))).count();
    let all = named.map_or(usize::MAX, |named| named.len());
    done >= rule.succeeded_count.and_then(|count| usize::try_from(count).ok()).unwrap_or(all)
}
