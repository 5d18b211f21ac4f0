//! Validation of Jobs and CronJobs (`pkg/apis/batch/validation`).

use serde_json::Value;

use crate::cron;

use super::field::{Causes, Field, go_selector, same};
use super::{apps, job_policies as policies, meta, pod, selector};

/// Maximum `parallelism` and `completions` of an indexed Job, as upstream.
const MAX_INDEXES: i64 = 100_000;
/// Maximum length of a CronJob's name. The names of its Jobs are 11 characters longer.
const MAX_CRON_JOB_NAME_LEN: usize = 52;

/// Checks a Job.
pub(super) fn job(root: &Field<'_>, causes: &mut Causes) {
    job_spec(&root.child("spec"), causes);
}

/// Checks a new Job's selector, which is generated unless `manualSelector` is true.
pub(super) fn new_job(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let field = spec.child("selector");
    if spec.child("manualSelector").is_true() {
        if field.is_set() {
            apps::selects_template(&spec, &field, causes);
        } else {
            causes.required(&field, "");
        }
    } else if field.is_set() && !same(field.value, &Value::Null) {
        causes.invalid_as(&field, &go_selector(field.value), "`selector` not auto-generated");
    }
}

fn job_spec(spec: &Field<'_>, causes: &mut Causes) {
    for name in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        causes.not_negative(&spec.child(name));
    }
    let mode = spec.child("completionMode");
    if mode.is_set() && !["NonIndexed", "Indexed"].contains(&mode.text()) {
        causes.not_supported(&mode, &["NonIndexed", "Indexed"]);
    }
    if mode.text() == "Indexed" {
        let completions = spec.child("completions");
        if !completions.is_set() {
            causes.required(&completions, "when completion mode is Indexed");
        }
        for count in [completions, spec.child("parallelism")] {
            if count.number().is_some_and(|n| n > MAX_INDEXES) {
                let why = format!("must be less than or equal to {MAX_INDEXES} when completion mode is Indexed");
                causes.invalid(&count, &why);
            }
        }
    } else {
        for name in ["backoffLimitPerIndex", "successPolicy"].map(|name| spec.child(name)).iter().filter(|f| f.is_set())
        {
            causes.invalid(name, "requires indexed completion mode");
        }
    }
    policies::failure(spec, causes);
    policies::success(spec, causes);
    policies::limits(spec, causes);
    if spec.child("selector").is_set() {
        selector::label_selector(&spec.child("selector"), causes);
    }
    pod::template(&spec.child("template"), causes);
    let policy = spec.child("template").child("spec").child("restartPolicy");
    if !["OnFailure", "Never"].contains(&policy.text()) {
        causes.required(&policy, "valid values: \"OnFailure\", \"Never\"");
    }
}

/// Checks a Job update. Most fields are immutable.
pub(super) fn job_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (new, old) = (new.child("spec"), old.child("spec"));
    let indexed = new.child("completionMode").text() == "Indexed";
    let elastic = indexed && new.child("completions").value == new.child("parallelism").value;
    if !elastic {
        causes.immutable(&new.child("completions"), &old.child("completions"));
    }
    for name in ["selector", "completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"]
    {
        causes.immutable(&new.child(name), &old.child(name));
    }
    let (mut template, before) = (new.child("template").value.clone(), old.child("template").value);
    if old.child("suspend").is_true() {
        // The scheduling directives of a suspended Job may still change.
        for path in [
            "/metadata/annotations",
            "/metadata/labels",
            "/spec/affinity",
            "/spec/nodeSelector",
            "/spec/tolerations",
            "/spec/schedulingGates",
        ] {
            let previous = before.pointer(path).cloned().unwrap_or(Value::Null);
            match template.pointer_mut(path) {
                Some(now) => *now = previous,
                None if !previous.is_null() => put(&mut template, path, previous),
                None => {}
            }
        }
    }
    let field = Field { value: &template, path: new.child("template").path };
    causes.immutable(&field, &old.child("template"));
}

fn put(object: &mut Value, path: &str, value: Value) {
    if let Some((parent, name)) = path.rsplit_once('/')
        && let Some(Value::Object(parent)) = object.pointer_mut(parent)
    {
        parent.insert(name.to_owned(), value);
    }
}

/// Checks the name length of a new CronJob. Existing CronJobs may keep longer names.
pub(super) fn new_cron_job(root: &Field<'_>, causes: &mut Causes) {
    let name = root.child("metadata").child("name");
    if name.text().len() > MAX_CRON_JOB_NAME_LEN {
        causes.invalid(&name, &format!("must be no more than {MAX_CRON_JOB_NAME_LEN} characters"));
    }
}

/// Checks a CronJob's schedule and time zone. Only for client writes, because the set of time zones differs between
/// builds.
pub(super) fn schedule(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    let schedule = spec.child("schedule");
    if schedule.text().contains("TZ") {
        causes.invalid(&schedule, "cannot use TZ or CRON_TZ in schedule, use timeZone field instead");
    } else if !schedule.text().is_empty()
        && let Err(why) = cron::Schedule::parse(schedule.text())
    {
        causes.invalid(&schedule, &why);
    }
    if spec.child("timeZone").is_set() {
        time_zone(&spec.child("timeZone"), causes);
    }
}

fn time_zone(zone: &Field<'_>, causes: &mut Causes) {
    let name = zone.text();
    if name.is_empty() {
        return causes.invalid(zone, "timeZone must be nil or non-empty string");
    }
    if name.eq_ignore_ascii_case("Local") {
        let why = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        causes.invalid(zone, why);
    }
    if name != "Local" && cron::Zone::find(name).is_none() {
        causes.invalid(zone, &format!("unknown time zone {name}"));
    }
}

/// Checks a CronJob.
pub(super) fn cron_job(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    if spec.child("schedule").text().is_empty() {
        causes.required(&spec.child("schedule"), "");
    }
    for name in ["startingDeadlineSeconds", "successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
        causes.not_negative(&spec.child(name));
    }
    causes.one_of(&spec.child("concurrencyPolicy"), &["Allow", "Forbid", "Replace"]);
    let template = spec.child("jobTemplate");
    meta::labels(&template.child("metadata").child("labels"), causes);
    let job = template.child("spec");
    if job.child("manualSelector").is_true() {
        causes.not_supported(&job.child("manualSelector"), &["nil", "false"]);
    }
    job_spec(&job, causes);
}
