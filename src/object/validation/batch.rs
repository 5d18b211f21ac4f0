//! Client-only validation of Jobs and CronJobs (`pkg/apis/batch/validation`).

mod status;

use std::collections::BTreeMap;

use serde_json::Value;

use skein_base::order::IntoMap as _;

use crate::defaults::{CONTROLLER_UID, JOB_NAME};
use crate::{Selector, cron, kinds};

use super::field::{Causes, Field, quoted};
use super::frozen::{apps, meta};
use super::{names, pod};

pub(super) use status::on_status;

/// Maximum length of a CronJob's name. The names of its Jobs are 11 characters longer.
const MAX_CRON_JOB_NAME_LEN: usize = 52;

const MAX_MANAGED_BY_BYTES: usize = 63;
/// Stands for the uid of a new Job, which the store assigns after validation.
const NEW_UID: &str = "the uid of the Job";

/// Checks a new Job's selector and the labels of its pods, which are generated unless `manualSelector` is true.
pub(super) fn new_job(root: &Field<'_>, causes: &mut Causes) {
    let (metadata, spec) = (root.child("metadata"), root.child("spec"));
    if spec.child("manualSelector").is_true() {
        return selects_template(&spec, causes);
    }
    let (name, template, selector) = (metadata.child("name"), spec.child("template"), spec.child("selector"));
    let (labels, generated) = (template.child("metadata").child("labels"), generated_labels(name.text(), NEW_UID));
    for (key, value) in generated.iter().filter(|(key, value)| labels.has(key) && labels.value[key] != **value) {
        causes.invalid_as(&labels.key(key), &labels.value.to_string(), &format!("must be '{value}'"));
    }
    generated_selector(&selector, &generated, causes);
    // The name becomes a label of the pods, and a Job that has no labels of its own takes theirs.
    if metadata.child("labels").len() == 0 {
        meta::labels(&labels.named("metadata.labels"), causes);
        causes.each(&name.named("metadata.labels"), names::label_value);
    }
    causes.each(&name.named(template.child("labels").path), names::label_value);
}

fn generated_selector(selector: &Field<'_>, generated: &BTreeMap<String, String>, causes: &mut Causes) {
    if selector.is_set() && Selector::of_object(selector.value).is_ok_and(|selector| !selector.matches(generated)) {
        causes.invalid(selector, "`selector` not auto-generated");
    }
}

fn generated_labels(name: &str, uid: &str) -> BTreeMap<String, String> {
    let labels = [("controller-uid", uid), ("job-name", name), (CONTROLLER_UID, uid), (JOB_NAME, name)];
    labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).into_map()
}

fn selects_template(spec: &Field<'_>, causes: &mut Causes) {
    let selector = spec.child("selector");
    if !selector.is_set() {
        causes.required(&selector, "");
    }
    apps::selects_template(spec, &selector, causes);
}

pub(super) fn managed_by(controller: &Field<'_>, causes: &mut Causes) {
    match controller.text().split_once('/') {
        _ if !controller.is_set() => {}
        _ if controller.text().is_empty() => causes.required(controller, ""),
        Some((domain, path)) if !domain.is_empty() && !path.is_empty() => {
            for (part, errors) in [(domain, names::dns_subdomain(domain)), (path, names::http_path(path))] {
                errors.iter().for_each(|why| causes.invalid_as(controller, &quoted(part), why));
            }
        }
        _ => causes.invalid(controller, "must be a domain-prefixed path (such as \"acme.io/foo\")"),
    }
    causes.max_bytes(controller, MAX_MANAGED_BY_BYTES);
}

/// Checks a Job update. Most fields are immutable.
pub(super) fn job_update(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (spec, before) = (new.child("spec"), old.child("spec"));
    keeps_generated_labels(new, old, causes);
    if before.has("selector") {
        selects_template(&spec, causes);
    }
    let completions = spec.child("completions");
    if completions.number() != before.child("completions").number() {
        if spec.child("completionMode").text() != "Indexed" {
            causes.invalid(&completions, "field is immutable");
        } else if completions.is_set() && *completions.value != spec.value["parallelism"] {
            causes.invalid(&completions, "can only be modified in tandem with spec.parallelism");
        }
    }
    for name in ["selector", "completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"]
    {
        let (now, was) = (&spec.value[name], &before.value[name]);
        if now.is_null() != was.is_null() || !pod::identical(&kinds::JOB, &["spec", name], now, was) {
            causes.invalid(&spec.child(name), "field is immutable");
        }
    }
    let [mut template, mut previous] = [&spec, &before].map(|spec| spec.value["template"].clone());
    if is_paused(old) {
        [&mut template, &mut previous].into_iter().for_each(remove_mutable);
    }
    if !pod::identical(&kinds::JOB, &["spec", "template"], &template, &previous) {
        causes.invalid(&spec.child("template"), "field is immutable");
    }
}

fn keeps_generated_labels(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let [labels, before] = [new, old].map(|job| job.child("spec").child("template").child("metadata").child("labels"));
    let metadata = old.child("metadata");
    let generated = generated_labels(metadata.child("name").text(), metadata.child("uid").text());
    // A Job that gives up its manual selector needs at least the unprefixed labels.
    let is_due = |key: &str| old.value["spec"]["manualSelector"] == true && !key.contains('/');
    for (key, value) in generated.iter().filter(|(key, value)| before.value[key] == **value || is_due(key)) {
        let why = format!("must be '{value}'");
        match &labels.value[key] {
            _ if new.value["spec"]["manualSelector"] == true => {}
            Value::Null => causes.required(&labels.key(key), &why),
            own if own != value => causes.invalid_as(&labels.key(key), &labels.value.to_string(), &why),
            _ => {}
        }
    }
    if old.value["spec"]["manualSelector"] == true && new.value["spec"]["manualSelector"] != true {
        generated_selector(&new.child("spec").child("selector"), &generated, causes);
    }
}

/// Returns whether a Job is suspended and has no active pods.
fn is_paused(job: &Field<'_>) -> bool {
    let status = job.child("status");
    job.value["spec"]["suspend"] == true
        && (!status.has("startTime") || status::holds(&status, "Suspended"))
        && status.child("active").number().unwrap_or_default() == 0
}

/// Removes what may change in the template of a paused Job: its scheduling directives and resources.
fn remove_mutable(template: &mut Value) {
    let mut remove = |holder: &str, name: &str| {
        template.pointer_mut(holder).and_then(Value::as_object_mut).and_then(|members| members.remove(name))
    };
    for name in ["annotations", "labels"] {
        remove("/metadata", name);
    }
    for name in ["nodeSelector", "tolerations", "schedulingGates", "resources"] {
        remove("/spec", name);
    }
    remove("/spec/affinity", "nodeAffinity");
    let Some(spec) = template.get_mut("spec").and_then(Value::as_object_mut) else { return };
    spec.entry("affinity").or_insert_with(|| Value::Object(serde_json::Map::new()));
    for (_, list) in spec.iter_mut().filter(|(name, _)| ["containers", "initContainers"].contains(&name.as_str())) {
        for container in list.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
            container.remove("resources");
        }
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
