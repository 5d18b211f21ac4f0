//! Frozen validation of a Job's failure and success policies (`pkg/apis/batch/validation`).

use std::collections::BTreeSet;

use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};

use super::pod;

/// Maximum number of rules in a policy, and of pod conditions in a rule.
pub(crate) const MAX_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;
const MAX_INDEXES_BYTES: usize = 64 << 10;

/// Checks the `podFailurePolicy`.
pub(super) fn failure(spec: &Field<'_>, causes: &mut Causes) {
    let (rules, pod) = (spec.child("podFailurePolicy").child("rules"), spec.child("template").child("spec"));
    causes.strict(|causes| _ = causes.max_items(&rules, MAX_RULES));
    let containers: BTreeSet<_> = pod::all_containers(&pod).iter().map(|c| c.child("name").text()).collect();
    for rule in rules.items() {
        let (codes, conditions) = (rule.child("onExitCodes"), rule.child("onPodConditions"));
        one_of(&rule.child("action"), &["Count", "FailIndex", "FailJob", "Ignore"], causes);
        if rule.child("action").text() == "FailIndex" && !spec.has("backoffLimitPerIndex") {
            causes.invalid(&rule.child("action"), "requires the backoffLimitPerIndex to be set");
        }
        if codes.is_set() {
            exit_codes(&codes, &containers, causes);
        }
        causes.strict(|causes| client::job_policies::pod_conditions(&conditions, causes));
        // Upstream shows no value in these errors.
        if !codes.is_set() && conditions.len() == 0 {
            causes.invalid_as(&rule, "specifying one of OnExitCodes and OnPodConditions is required", "");
        } else if codes.is_set() && conditions.len() > 0 {
            causes.invalid_as(&rule, "specifying both OnExitCodes and OnPodConditions is not supported", "");
        }
    }
}

/// Like [`Causes::one_of`], but also lists the values if the field is missing.
pub(crate) fn one_of(field: &Field<'_>, supported: &[&str], causes: &mut Causes) {
    if field.text().is_empty() {
        let values: Vec<_> = supported.iter().map(|value| quoted(value)).collect();
        causes.required(field, &format!("valid values: [{}]", values.join(" ")));
    } else {
        causes.one_of(field, supported);
    }
}

fn exit_codes(codes: &Field<'_>, containers: &BTreeSet<&str>, causes: &mut Causes) {
    let [operator, name, values] = ["operator", "containerName", "values"].map(|name| codes.child(name));
    one_of(&operator, &["In", "NotIn"], causes);
    if values.len() == 0 {
        causes.invalid(&values, "at least one value is required");
    }
    causes.strict(|causes| {
        if name.is_set() && !containers.contains(name.text()) {
            causes.invalid(&name, "must be one of the container or initContainer names in the pod template");
        }
        causes.max_items(&values, MAX_EXIT_CODES);
        let mut seen = BTreeSet::new();
        for code in values.items() {
            if operator.text() == "In" && code.number() == Some(0) {
                causes.invalid(&code, "must not be 0 for the In operator");
            }
            if !seen.insert(code.number()) {
                causes.duplicate(&code);
            }
        }
        if !values.items().map(|code| code.number()).is_sorted() {
            causes.invalid(&values, "must be ordered");
        }
    });
}

/// Checks the `successPolicy`.
pub(super) fn success(spec: &Field<'_>, causes: &mut Causes) {
    let (policy, completions) = (spec.child("successPolicy"), spec.child("completions").number());
    let (true, Some(completions)) = (policy.is_set(), completions) else { return };
    let rules = policy.child("rules");
    if rules.len() == 0 {
        causes.required(&rules, "at least one rules must be specified when the successPolicy is specified");
    } else if rules.len() > MAX_RULES {
        causes.too_many(&rules, MAX_RULES);
    }
    for rule in rules.items() {
        let (count, indexes) = (rule.child("succeededCount"), rule.child("succeededIndexes"));
        if !count.is_set() && !indexes.is_set() {
            causes.required(&rule, "at least one of succeededCount or succeededIndexes must be specified");
        }
        let mut bounds = vec![(completions, "the number of specified completions")];
        causes.strict(|causes| _ = causes.max_bytes(&indexes, MAX_INDEXES_BYTES));
        if indexes.is_set() {
            let ranges = parse_indexes(indexes.text(), completions)
                .inspect_err(|why| causes.invalid(&indexes, &format!("error parsing succeededIndexes: {why}")));
            let number = ranges.iter().flatten().map(|(first, last)| last - first + 1).sum();
            bounds.push((number, "the number of indexes in the specified succeededIndexes field"));
        }
        causes.not_negative(&count);
        for (max, what) in bounds {
            if count.number().is_some_and(|count| count > max) {
                causes.invalid(&count, &format!("must be less than or equal to {max} ({what})"));
            }
        }
    }
}

/// Parses a list of indexes such as `0-2,4` into inclusive ranges.
pub(crate) fn parse_indexes(text: &str, completions: i64) -> Result<Vec<(i64, i64)>, String> {
    let read = |text: &str| {
        let index: i64 = text.parse().map_err(|_| format!("cannot convert string to integer for index: {text:?}"))?;
        if index < completions { Ok(index) } else { Err(format!("too large index: {text:?}")) }
    };
    let mut ranges: Vec<(i64, i64)> = Vec::new();
    for part in text.split(',').filter(|_| !text.is_empty()) {
        if part.matches('-').count() > 1 {
            let rule = "an index interval can have at most two parts separated by '-'";
            return Err(format!("the fragment {part:?} violates the requirement that {rule}"));
        }
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (read(first)?, read(last)?);
        let within = Some(first).filter(|_| part.contains('-'));
        for (before, index) in [(within, last), (ranges.last().map(|range| range.1), first)] {
            if let Some(before) = before.filter(|before| *before >= index) {
                return Err(format!("non-increasing order, previous: {before}, current: {index}"));
            }
        }
        ranges.push((first, last));
    }
    Ok(ranges)
}

/// Checks `maxFailedIndexes`.
pub(super) fn limits(spec: &Field<'_>, causes: &mut Causes) {
    let max = spec.child("maxFailedIndexes");
    let Some(number) = max.number() else { return };
    if !spec.child("backoffLimitPerIndex").is_set() {
        causes.required(&spec.child("backoffLimitPerIndex"), "when maxFailedIndexes is specified");
    }
    let is_indexed = spec.value["completionMode"] == "Indexed";
    if is_indexed && spec.child("completions").number().is_some_and(|completions| number > completions) {
        causes.invalid(&max, "must be less than or equal to completions");
    }
}
