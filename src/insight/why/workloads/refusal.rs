//! Workloads whose pods, claims or Jobs are refused at their creation.

use serde_json::Value;

use skein_object::Key;
use skein_object::kinds::{CRON_JOB, RESOURCE_QUOTA};
use skein_object::pod_security::ENFORCE;
use skein_object::typed::{Condition, Object};
use skein_state::store::Entry;

use super::cause::{between, has_any, kubectl};
use super::{events, owners};
use crate::finding::Finding;
use crate::scope::Scope;
use crate::text::{self, quote};

/// The part of a refusal that blames a hostPath over the agent's data directory.
const EXPOSES_AGENT: &str = "exposes the agent's data directory";

/// Explains why `creator`, which lacks pods, cannot create them. The finding is about `subject`.
pub fn explain(scope: &Scope<'_>, creator: &Entry, object: &Value, subject: &Key) -> Option<Finding> {
    let events = events::about(scope, creator);
    let attempts = ["FailedCreate", "ReplicaSetCreateError", "SuccessfulCreate", "ScalingReplicaSet"];
    let event = events.iter().find(|event| attempts.contains(&event.reason.as_str())).filter(|event| event.is_warning);
    // The condition keeps the first refusal, and the Event has the latest.
    let condition = Object::of(object).condition("ReplicaFailure");
    let message =
        event.map(|event| event.message.as_str()).or(condition.map(Condition::message).filter(|it| !it.is_empty()))?;
    let template = &owners::workload(scope, creator).key;
    let (cause, reason, command) = by_limits(message, template).unwrap_or_else(|| by_admission(message, template));
    let what = if *creator.key.kind == CRON_JOB { "Jobs" } else { "pods" };
    let finding =
        Finding::problem(cause, subject, format!("{} cannot create {what} because {reason}.", text::name(subject)));
    let evidence = event.map_or_else(|| format!("Condition ReplicaFailure: {message}"), |event| event.line(scope.now));
    let finding = finding.evidence(evidence).evidence(privilege_warning(message, template));
    Some(finding.command(command).since(condition.and_then(Condition::last_transition_time)))
}

/// Names the label that would admit a hostPath over the agent's data, and its price. Empty for other refusals.
fn privilege_warning(message: &str, template: &Key) -> String {
    if !message.contains(EXPOSES_AGENT) {
        return String::new();
    }
    format!(
        "Mount a narrower path, or a parent directory read-only. The label {ENFORCE}=privileged on the namespace {} \
         would allow this mount, but then everybody who can create pods there can read the node's keys and take over \
         the cluster.",
        template.namespace
    )
}

/// A cause, the clause that follows "because", and the command that helps.
type Refusal = (&'static str, String, String);

/// Recognizes the refusals of quotas, limit ranges and missing objects.
fn by_limits(message: &str, template: &Key) -> Option<Refusal> {
    let namespace = quote(&template.namespace);
    Some(if let Some(quota) = between(message, "exceeded quota: ", ",") {
        let describe = kubectl("describe", &Key::new(&RESOURCE_QUOTA, &template.namespace, quota));
        let limit = message.rsplit_once("limited: ").map_or("", |(_, limit)| limit);
        ("QuotaExceeded", format!("that would exceed the quota {quota} ({limit})"), describe)
    } else if let Some(quota) = between(message, "failed quota: ", ":") {
        let reason = format!("the quota {quota} requires requests or limits that the containers do not set");
        ("QuotaNeedsResources", reason, owners::edit(template))
    } else if has_any(message, &[" usage per ", " ratio per "]) {
        let reason = "their requests or limits are outside the namespace's LimitRange".into();
        ("LimitRangeViolated", reason, format!("kubectl describe limitranges -n {namespace}"))
    } else if let Some(account) = between(message, "serviceaccount \"", "\"") {
        let create = format!("kubectl create serviceaccount {} -n {namespace}", quote(account));
        ("ServiceAccountMissing", format!("the service account {account} does not exist"), create)
    } else if let Some(class) = between(message, "no PriorityClass with name ", " ") {
        (
            "PriorityClassMissing",
            format!("the PriorityClass {class} does not exist"),
            "kubectl get priorityclasses".into(),
        )
    } else {
        let class = between(message, "RuntimeClass \"", "\"").filter(|_| message.contains("not found"))?;
        ("RuntimeClassMissing", format!("the RuntimeClass {class} does not exist"), "kubectl get runtimeclasses".into())
    })
}

/// Recognizes the refusals of pod security, webhooks and policies.
fn by_admission(message: &str, template: &Key) -> Refusal {
    let edit = owners::edit(template);
    if let Some(hook) = between(message, "failed calling webhook \"", "\"") {
        let list = "kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations".to_owned();
        let command = webhook_service(message).unwrap_or(list);
        ("WebhookUnreachable", format!("the admission webhook {hook} does not answer"), command)
    } else if let Some(hook) = between(message, "admission webhook \"", "\"") {
        ("WebhookDenied", format!("the admission webhook {hook} rejects them"), edit)
    } else if let Some(policy) = between(message, "olicy '", "'").filter(|_| message.contains("denied request")) {
        ("PolicyDenied", format!("the admission policy {policy} rejects them"), edit)
    } else if let Some(level) = between(message, "violates PodSecurity \"", "\"") {
        ("PodSecurityViolated", format!("they break the namespace's pod security standard {level}"), edit)
    } else if message.contains(EXPOSES_AGENT) {
        let reason = "a hostPath exposes the agent's keys and data, which only a privileged namespace allows";
        ("PodSecurityViolated", reason.into(), edit)
    } else {
        ("CreateRefused", "the API refuses them".into(), edit)
    }
}

/// Builds the command that explains the Service of a webhook, from its URL `https://NAME.NAMESPACE.svc`.
fn webhook_service(message: &str) -> Option<String> {
    let (name, namespace) = between(message, "https://", ":")?.strip_suffix(".svc")?.split_once('.')?;
    Some(format!("agent why {} -n {}", quote(&format!("service/{name}")), quote(namespace)))
}

/// Quotes a condition as evidence.
pub fn cite(condition: &Value) -> String {
    let condition = Condition::of(condition);
    let (kind, status, reason, message) =
        (condition.kind(), condition.status(), condition.reason(), condition.message());
    let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
    format!("Condition {kind} is {status}{reason}{}{message}", if message.is_empty() { "." } else { ": " })
}
