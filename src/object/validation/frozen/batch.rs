//! Frozen validation of Jobs and CronJobs (`pkg/apis/batch/validation`).

use crate::validation as client;
use crate::validation::field::{Causes, Field};

use super::{job_policies as policies, names, pod, selector};

/// Maximum `parallelism` and `completions` of an indexed Job. Upstream limits only the former.
const MAX_INDEXES: i64 = 100_000;

/// Checks a Job.
pub(super) fn job(root: &Field<'_>, causes: &mut Causes) {
    let (name, spec) = (root.child("metadata").child("name"), root.child("spec"));
    job_spec(&spec, causes);
    selector::label_selector(&spec.child("selector"), causes);
    let completions = spec.child("completions").number().filter(|_| spec.value["completionMode"] == "Indexed");
    let hostname = completions.filter(|count| *count > 0).map(|count| format!("{}-{}", name.text(), count - 1));
    if let Some(hostname) = hostname.filter(|hostname| !names::dns_label(hostname).is_empty()) {
        let why = format!("will not able to create pod with invalid DNS label: {hostname}");
        causes.strict(|causes| causes.invalid_text(&name, &why));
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
    completion_mode(spec, causes);
    policies::failure(spec, causes);
    policies::limits(spec, causes);
    causes.strict(|causes| {
        client::batch::managed_by(&spec.child("managedBy"), causes);
        let all = ["Failed", "TerminatingOrFailed"];
        causes.supported(
            &spec.child("podReplacementPolicy"),
            if spec.has("podFailurePolicy") { &all[..1] } else { &all },
        );
    });
    pod::template(&spec.child("template"), causes);
    let policy = spec.child("template").child("spec").child("restartPolicy");
    match policy.text() {
        "" | "Always" => causes.required(&policy, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if spec.has("podFailurePolicy") => {
            causes.invalid(&policy, "only \"Never\" is supported when podFailurePolicy is specified");
        }
        _ => pod::enumerated(&policy, &["OnFailure", "Never"], causes),
    }
}

fn completion_mode(spec: &Field<'_>, causes: &mut Causes) {
    const NEEDS_INDEXES: &str = "requires indexed completion mode";
    let (mode, completions) = (spec.child("completionMode"), spec.child("completions"));
    causes.supported(&mode, &["NonIndexed", "Indexed"]);
    if mode.text() != "Indexed" {
        let is_known = !mode.is_set() || mode.text() == "NonIndexed";
        let limits = ["backoffLimitPerIndex", "maxFailedIndexes"].into_iter().filter(|_| is_known);
        let needy = limits.chain(["successPolicy"]).map(|name| spec.child(name));
        return needy.filter(Field::is_set).for_each(|field| causes.invalid(&field, NEEDS_INDEXES));
    }
    if !completions.is_set() {
        causes.required(&completions, "when completion mode is Indexed");
    }
    for count in [completions, spec.child("parallelism")] {
        if count.number().is_some_and(|n| n > MAX_INDEXES) {
            causes.invalid(
                &count,
                &format!("must be less than or equal to {MAX_INDEXES} when completion mode is Indexed"),
            );
        }
    }
    let failed = spec.child("maxFailedIndexes");
    if failed.number().is_some_and(|n| n > MAX_INDEXES) {
        causes.invalid(&failed, &format!("must be less than or equal to {MAX_INDEXES}"));
    }
    policies::success(spec, causes);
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
    let job = template.child("spec");
    if job.has("selector") {
        causes.strict(|causes| causes.invalid(&job.child("selector"), "`selector` will be auto-generated"));
    }
    if job.child("manualSelector").is_true() {
        causes.not_supported(&job.child("manualSelector"), &["nil", "false"]);
    }
    job_spec(&job, causes);
}
