//! The labels by which a Job selects its pods.

use serde_json::{Map, Value};

use skein_base::ids::Uid;

use super::frozen::batch::{inherit_labels, template_labels};
use super::frozen::fill::{ensure_object, fill_text, object_mut};

/// Label that holds the Job's uid on its pods. Pods also get the legacy unprefixed label.
pub const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";
/// Label that holds the Job's name on its pods. Pods also get the legacy unprefixed label.
pub const JOB_NAME: &str = "batch.kubernetes.io/job-name";
const OLD_CONTROLLER_UID: &str = "controller-uid";
const OLD_JOB_NAME: &str = "job-name";

/// Generates the selector and pod labels of a new Job once its uid is known. Values set by the user are kept. Does
/// nothing if `manualSelector` is true.
pub fn generate_selector(job: &mut Map<String, Value>, name: &str, uid: Uid) {
    let Some(spec) = object_mut(job, "spec") else { return };
    if spec.get("manualSelector") == Some(&Value::Bool(true)) {
        return;
    }
    let own = [CONTROLLER_UID, OLD_CONTROLLER_UID].map(|label| (label, uid.to_string()));
    let named = [JOB_NAME, OLD_JOB_NAME].map(|label| (label, name.to_owned()));
    let labels = ensure_object(spec, "template")
        .and_then(|template| ensure_object(template, "metadata"))
        .and_then(|metadata| ensure_object(metadata, "labels"));
    if let Some(labels) = labels {
        for (label, value) in own.into_iter().chain(named) {
            fill_text(labels, label, &value);
        }
    }
    if let Some(labels) = ensure_object(spec, "selector").and_then(|selector| ensure_object(selector, "matchLabels")) {
        fill_text(labels, CONTROLLER_UID, &uid.to_string());
    }
    let labels = template_labels(spec);
    inherit_labels(job, labels);
}
