//! Validation of a Job's status, which another controller may write if the Job has `managedBy`.

use std::collections::BTreeSet;

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::job_policies::parse_indexes;

/// Checks a status update. Errors that the old status has are tolerated.
pub(in crate::validation) fn on_status(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let [now, before] = [new, old].map(|job| {
        let mut found = Causes::default();
        counts(&job.child("status"), &mut found);
        conditions(job, &mut found);
        indexes(job, &mut found);
        found.0
    });
    let before: BTreeSet<_> = before.iter().map(ToString::to_string).collect();
    causes.0.extend(now.into_iter().filter(|cause| !before.contains(&cause.to_string())));
    transitions(new, old, causes);
}

/// Returns whether `status` has the condition `name` and it is true.
pub(super) fn holds(status: &Field<'_>, name: &str) -> bool {
    status.child("conditions").items().any(|c| c.value["type"] == name && c.value["status"] == "True")
}

fn count(status: &Field<'_>, name: &str) -> i64 {
    status.child(name).number().unwrap_or_default()
}

fn counts(status: &Field<'_>, causes: &mut Causes) {
    for name in ["active", "succeeded", "failed", "ready", "terminating"] {
        causes.not_negative(&status.child(name));
    }
    let uncounted = status.child("uncountedTerminatedPods");
    let (succeeded, failed, mut seen) = (uncounted.child("succeeded"), uncounted.child("failed"), BTreeSet::new());
    for uid in succeeded.items().chain(failed.items()) {
        if uid.text().is_empty() {
            causes.invalid(&uid, "must not be empty");
        } else if !seen.insert(uid.text()) {
            causes.duplicate(&uid);
        }
    }
    if holds(status, "Complete") || holds(status, "Failed") {
        for name in ["active", "terminating"].into_iter().filter(|name| count(status, name) > 0) {
            causes.invalid(&status.child(name), &format!("{name}>0 is invalid for finished job"));
        }
        if !seen.is_empty() {
            causes.invalid(&uncounted, "uncountedTerminatedPods needs to be empty for finished job");
        }
    }
    if status.has("ready") && count(status, "ready") > count(status, "active") {
        causes.invalid(&status.child("ready"), "cannot set more ready pods than active");
    }
}

fn conditions(job: &Field<'_>, causes: &mut Causes) {
    let status = job.child("status");
    let [complete, failed, doomed, met] =
        ["Complete", "Failed", "FailureTarget", "SuccessCriteriaMet"].map(|name| holds(&status, name));
    for (is_broken, why) in [
        (complete && failed, "Complete=True and Failed=true conditions"),
        (complete && doomed, "Complete=True and FailureTarget=true conditions"),
        (failed && !doomed, "Failed=True condition without the FailureTarget=true condition"),
        (complete && !met, "Complete=True condition without the SuccessCriteriaMet=true condition"),
        (met && failed, "SuccessCriteriaMet=True and Failed=true conditions"),
        (met && doomed, "SuccessCriteriaMet=True and FailureTarget=true conditions"),
    ] {
        if is_broken {
            causes.invalid_as(&status.child("conditions"), &format!("cannot set {why}"), "");
        }
    }
    let (start, end) = (status.child("startTime"), status.child("completionTime"));
    match (complete, end.is_set()) {
        (false, true) => causes.invalid(&end, "cannot set completionTime when there is no Complete=True condition"),
        (true, false) => causes.required(&end, "completionTime is required for Complete jobs"),
        _ => {}
    }
    // Decoded times are in UTC and of one length, so they sort as text.
    if end.is_set() && end.text() < start.text() {
        causes.invalid(&end, "must be equal to or after `startTime`");
    }
    let never_starts = job.value["spec"]["suspend"] == true && job.value["spec"]["completions"] == 0;
    if (complete || failed) && !start.is_set() && !never_starts {
        causes.required(&start, "startTime is required for finished job");
    }
}

fn indexes(job: &Field<'_>, causes: &mut Causes) {
    let (spec, status) = (job.child("spec"), job.child("status"));
    let (completed, failed) = (status.child("completedIndexes"), status.child("failedIndexes"));
    let mut ranges = Vec::new();
    for (name, list) in [("completedIndexes", &completed), ("failedIndexes", &failed)] {
        match spec.child("completions").number().map(|completions| parse_indexes(list.text(), completions)) {
            Some(Ok(parsed)) => ranges.extend(parsed),
            Some(Err(why)) => causes.invalid(list, &format!("error parsing {name}: {why}")),
            None => {}
        }
    }
    if !completed.text().is_empty() && spec.value["completionMode"] != "Indexed" {
        causes.invalid(&completed, "cannot set non-empty completedIndexes when non-indexed completion mode");
    }
    if failed.is_set() && !spec.has("backoffLimitPerIndex") {
        causes.invalid(&failed, "cannot set non-null failedIndexes when backoffLimitPerIndex is null");
    }
    ranges.sort_unstable();
    if let Some(pair) = ranges.windows(2).find(|pair| pair[1].0 <= pair[0].1) {
        let why = format!("failedIndexes and completedIndexes overlap at index: {}", pair[1].0);
        causes.invalid_as(&failed, &quoted(failed.text()), &why);
    }
}

fn transitions(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (spec, now, before) = (new.child("spec"), new.child("status"), old.child("status"));
    for name in ["Failed", "Complete", "FailureTarget", "SuccessCriteriaMet"] {
        if holds(&before, name) && !holds(&now, name) {
            let terminal = if name == "SuccessCriteriaMet" { "" } else { "terminal " };
            let why = format!("cannot disable the {terminal}{name}=True condition");
            causes.invalid_as(&now.child("conditions"), &why, "");
        }
    }
    let is_elastic =
        spec.value["completionMode"] == "Indexed" && spec.value["completions"] == spec.value["parallelism"];
    for name in ["failed", "succeeded"].into_iter().filter(|name| *name == "failed" || !is_elastic) {
        if count(&now, name) < count(&before, name) {
            causes.invalid_number(&now.child(name), &format!("cannot decrease the {name} counter"));
        }
    }
    let changes = |name: &str| before.has(name) && now.value[name] != before.value[name];
    if now.has("completionTime") && changes("completionTime") {
        causes.invalid(&now.child("completionTime"), "field is immutable");
    }
    let resumes = holds(&before, "Suspended") && !holds(&now, "Suspended");
    if changes("startTime") && !resumes && !spec.child("suspend").is_true() {
        causes.required(&now.child("startTime"), "startTime cannot be removed for unsuspended job");
    }
}
