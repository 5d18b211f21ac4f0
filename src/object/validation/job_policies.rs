//! Validation of a Job's failure and success policies (`pkg/apis/batch/validation`).

use super::field::{Causes, Field};

/// Maximum number of `successPolicy` rules, as upstream.
const MAX_SUCCESS_RULES: usize = 20;

/// Checks the `podFailurePolicy`.
pub(super) fn failure(spec: &Field<'_>, causes: &mut Causes) {
    let policy = spec.child("podFailurePolicy");
    if !policy.is_set() {
        return;
    }
    let restart = spec.child("template").child("spec").child("restartPolicy");
    if restart.text() != "Never" {
        causes.invalid(&restart, "only \"Never\" is supported when podFailurePolicy is specified");
    }
    for rule in policy.child("rules").items() {
        causes.one_of(&rule.child("action"), &["Count", "FailIndex", "FailJob", "Ignore"]);
        let (codes, conditions) = (rule.child("onExitCodes"), rule.child("onPodConditions"));
        if !codes.is_set() && conditions.len() == 0 {
            causes.invalid(&rule, "specifying one of OnExitCodes and OnPodConditions is required");
        } else if codes.is_set() && conditions.len() > 0 {
            causes.invalid(&rule, "specifying both OnExitCodes and OnPodConditions is not supported");
        }
        if rule.child("action").text() == "FailIndex" && !spec.child("backoffLimitPerIndex").is_set() {
            causes.invalid(&rule.child("action"), "requires the backoffLimitPerIndex to be set");
        }
        if codes.is_set() {
            causes.one_of(&codes.child("operator"), &["In", "NotIn"]);
            if codes.child("values").len() == 0 {
                causes.invalid(&codes.child("values"), "at least one value is required");
            }
        }
    }
}

/// Checks the `successPolicy`.
pub(super) fn success(spec: &Field<'_>, causes: &mut Causes) {
    let (policy, completions) = (spec.child("successPolicy"), spec.child("completions").number());
    let (true, Some(completions)) = (policy.is_set(), completions) else { return };
    let rules = policy.child("rules");
    if rules.len() == 0 {
        causes.required(&rules, "at least one rules must be specified when the successPolicy is specified");
    } else if rules.len() > MAX_SUCCESS_RULES {
        causes.too_many(&rules, MAX_SUCCESS_RULES);
    }
    for rule in rules.items() {
        let (count, indexes) = (rule.child("succeededCount"), rule.child("succeededIndexes"));
        if !count.is_set() && !indexes.is_set() {
            causes.required(&rule, "at least one of succeededCount or succeededIndexes must be specified");
        }
        let mut bounds = vec![(completions, "the number of specified completions")];
        match indexes.is_set().then(|| count_indexes(indexes.text(), completions)) {
            Some(Ok(number)) => {
                bounds.push((number, "the number of indexes in the specified succeededIndexes field"));
            }
            Some(Err(why)) => causes.invalid(&indexes, &format!("error parsing succeededIndexes: {why}")),
            None => {}
        }
        causes.not_negative(&count);
        for (max, what) in bounds {
            if count.number().is_some_and(|count| count > max) {
                causes.invalid(&count, &format!("must be less than or equal to {max} ({what})"));
            }
        }
    }
}

/// Returns the number of indexes in a list such as `0-2,4`.
fn count_indexes(text: &str, completions: i64) -> Result<i64, String> {
    let (mut number, mut before) = (0, None);
    let read = |text: &str| {
        let index: i64 = text.parse().map_err(|_| format!("cannot convert string to integer for index: {text:?}"))?;
        if index < completions { Ok(index) } else { Err(format!("too large index: {text:?}")) }
    };
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (read(first)?, read(last)?);
        let is_range = part.contains('-');
        for (before, index) in [(before, first), (Some(first).filter(|_| is_range), last)] {
            if let Some(before) = before.filter(|before| *before >= index) {
                return Err(format!("non-increasing order, previous: {before}, current: {index}"));
            }
        }
        number += last - first + 1;
        before = Some(last);
    }
    Ok(number)
}

/// Checks `maxFailedIndexes`.
pub(super) fn limits(spec: &Field<'_>, causes: &mut Causes) {
    let max = spec.child("maxFailedIndexes");
    let Some(number) = max.number() else { return };
    if !spec.child("backoffLimitPerIndex").is_set() {
        causes.required(&spec.child("backoffLimitPerIndex"), "when maxFailedIndexes is specified");
    }
    if spec.child("completions").number().is_some_and(|completions| number > completions) {
        causes.invalid(&max, "must be less than or equal to completions");
    }
}
