//! Gives a workload as many replicas as its load asks for.
//!
//! What pods use is in no view: the office has nodes and adapters asked now and then (`node::office::scaling`) and hands it in. How
//! many replicas follow from that (`usage`, `adapters`), and how fast their number may change (`pace`), are upstream's rules.

mod adapters;
mod pace;
mod status;
mod target;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec};

use skein_base::time::{Now, Wall};
use skein_object::fit::Resources;
use skein_object::kinds::HORIZONTAL_POD_AUTOSCALER;
use skein_object::{Key, NoteType};
use skein_state::store::Snapshot;

use super::{Plan, note};

pub use adapters::{Answer, Question};
pub use pace::Memory;

use adapters::Metric;
use status::Told;
use target::Target;

/// Who says it.
const COMPONENT: &str = "horizontal-pod-autoscaler";

/// What the containers of a pod used, on average over a window.
#[derive(Clone, Debug, PartialEq)]
pub struct PodUse {
    /// When the window ended.
    pub at: Wall,
    /// How long it was.
    pub window: Duration,
    /// Processors and memory, by container.
    pub containers: BTreeMap<String, Resources>,
}

/// What autoscalers want to know.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Survey {
    /// The nodes that have to measure what runs on them.
    pub nodes: BTreeSet<String>,
    /// What adapters are to be asked.
    pub questions: BTreeSet<Question>,
    /// Autoscalers that have pods in common with another, and the name of that. Handed back with what was measured.
    pub rivals: BTreeMap<Key, String>,
}

/// What came of a [`Survey`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Measured {
    /// Pods by namespace and name.
    pub pods: BTreeMap<(String, String), PodUse>,
    /// What adapters have said.
    pub answers: BTreeMap<Question, Answer>,
    /// As it was in the survey.
    pub rivals: BTreeMap<Key, String>,
}

/// Returns what all autoscalers want to know.
pub fn survey(view: &Snapshot) -> Survey {
    let (mut survey, mut scalers) = (Survey::default(), BTreeMap::new());
    for entry in view.list(&HORIZONTAL_POD_AUTOSCALER, None).filter(|entry| !entry.terminating) {
        let Some(spec) = entry.typed::<HorizontalPodAutoscaler>().and_then(|scaler| scaler.spec) else { continue };
        let Ok(target) = Target::of(view, &entry.key.namespace, &spec.scale_target_ref) else { continue };
        let pods = target.pods(view);
        for other in pods.iter().filter_map(|pod| scalers.insert(pod.uid, &entry.key)) {
            survey.rivals.extend([(other.clone(), entry.key.name.clone()), (entry.key.clone(), other.name.clone())]);
        }
        for metric in spec.metrics.iter().flatten() {
            match Metric::of(metric) {
                Some(metric) => survey.questions.extend(metric.question(view, &target)),
                None => survey.nodes.extend(pods.iter().filter_map(|pod| pod.node.clone())),
            }
        }
    }
    survey
}

/// Without a measurement nothing is planned. What comes of one says [`plan`].
pub fn reconcile(_: &Snapshot, _: &Key, _: Now) -> Plan {
    Plan::default()
}

/// Compares what was measured of the pods behind the autoscaler at `key` with what it wants.
pub fn plan(view: &Snapshot, key: &Key, measured: &Measured, memory: &mut Memory, now: Now) -> Plan {
    let Some(entry) = view.get(key).filter(|entry| !entry.terminating) else { return Plan::default() };
    let Some(scaler) = entry.typed::<HorizontalPodAutoscaler>() else { return Plan::default() };
    let Some(spec) = &scaler.spec else { return Plan::default() };
    let mut told = Told::of(entry, now);
    let mut plan = Plan::default();
    match Target::of(view, &key.namespace, &spec.scale_target_ref) {
        Err(why) => {
            let why = format!("the HPA controller was unable to get the target's current scale: {why}");
            told.warn(&mut plan, "AbleToScale", "FailedGetScale", why);
        }
        Ok(target) if measured.rivals.contains_key(key) => {
            let (selector, rival) = (&target.selector, &measured.rivals[key]);
            let why = format!("pods by selector {selector} are controlled by multiple HPAs: [{} {rival}]", key.name);
            told.warn(&mut plan, "ScalingActive", "AmbiguousSelector", why);
        }
        Ok(target) => {
            told.say(
                "AbleToScale",
                true,
                "SucceededGetScale",
                "the HPA controller was able to get the target's current scale",
            );
            let (desired, reason) = decide(view, spec, &target, measured, memory, &mut told, &mut plan);
            told.replicas(target.there, desired);
            if desired != target.wanted {
                plan.changes.push(target.scaled(desired));
                let message = format!("New size: {desired}; reason: {reason}");
                plan.notes.push(note(entry, NoteType::Normal, COMPONENT, "SuccessfulRescale", message));
                let message = format!("the HPA controller was able to update the target scale to {desired}");
                told.say("AbleToScale", true, "SucceededRescale", message);
                told.rescaled();
                memory.note_change(now.mono, i64::from(desired) - i64::from(target.wanted));
            }
        }
    }
    plan.changes.extend(told.change(entry));
    plan
}

/// Returns how many replicas there shall be, and why if that is another number.
fn decide(
    view: &Snapshot,
    spec: &HorizontalPodAutoscalerSpec,
    target: &Target,
    measured: &Measured,
    memory: &mut Memory,
    told: &mut Told<'_>,
    plan: &mut Plan,
) -> (i32, String) {
    let (least, most) = (spec.min_replicas.unwrap_or(1), spec.max_replicas);
    let current = target.wanted;
    if current == 0 && least != 0 {
        told.say(
            "ScalingActive",
            false,
            "ScalingDisabled",
            "scaling is disabled since the replica count of the target is zero",
        );
        return (0, String::new());
    }
    if current > most {
        return (most, "Current number of replicas above Spec.MaxReplicas".into());
    }
    if current < least {
        return (least, "Current number of replicas below Spec.MinReplicas".into());
    }
    let pods = usage::Pods::of(target.pods(view).into_iter(), measured, told.now());
    let wanted = spec.metrics.iter().flatten().map(|metric| match Metric::of(metric) {
        Some(metric) => metric.wanted(view, target, &pods, &measured.answers),
        None => usage::wanted(metric, &pods, current),
    });
    let wanted: Vec<_> = wanted.collect();
    told.metrics(wanted.iter().filter_map(|wanted| Some(wanted.as_ref().ok()?.status.clone())).collect());
    let failed = wanted.iter().find_map(|wanted| wanted.as_ref().err());
    let most_wanted = wanted
        .iter()
        .filter_map(|wanted| wanted.as_ref().ok())
        .reduce(|a, b| if b.replicas > a.replicas { b } else { a });
    // What is not known may ask for more: so nothing goes for it.
    let known = most_wanted.filter(|wanted| failed.is_none() || wanted.replicas >= current);
    let Some(known) = known else {
        if let Some((reason, why)) = failed {
            let message = format!("the HPA was unable to compute the replica count: {why}");
            told.warn(plan, "ScalingActive", reason, message);
        }
        return (current, String::new());
    };
    let message = format!("the HPA was able to successfully calculate a replica count from {}", known.name);
    told.say("ScalingActive", true, "ValidMetricFound", message);
    let desired = memory.pace(told.now().mono, spec.behavior.as_ref(), current, known.replicas, (least, most), told);
    let reason =
        if desired > current { format!("{} above target", known.name) } else { "All metrics below target".into() };
    (desired, reason)
}

#[cfg(test)]
mod tests;
