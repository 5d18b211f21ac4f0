//! Turns the causes of many pods into one finding per workload and cause.
//!
//! Pods are first grouped by controller and [symptoms](scan::symptoms), without parsing them. Of a large group only
//! the oldest pod is examined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skein_app::Scope;
use skein_base::order::Order as _;
use skein_base::time::Wall;
use skein_object::Key;
use skein_object::kinds::{CRON_JOB, JOB, POD};
use skein_state::store::Entry;

use super::cause::{Cause, ask, some_of};
use super::{owners, pod, scan};
use crate::finding::{Finding, Severity};

/// Maximum size of a group whose pods are examined one by one.
const MAX_SMALL_GROUP: usize = 8;
/// Number of examinations after which a group takes the cause of an earlier one with the same symptoms.
const MAX_EXAMINATIONS: usize = 200;
/// Number of examinations that may add the figures of nodes, when one workload is explained.
const MAX_DETAILED: usize = 3;
/// Time for which a failed pod that its controller has replaced is worth a warning.
const FAILURE_RETENTION: Duration = Duration::from_secs(600);

/// The pods of one workload that share a cause.
struct Affected<'a> {
    cause: Cause,
    pods: Vec<&'a Entry>,
}

/// Explains the pods of one workload that do not do their work, gravest cause first.
pub fn of_workload(scope: &Scope<'_>, workload: &Entry) -> Vec<Finding> {
    let mut examiner = Examiner { scope, detailed: MAX_DETAILED, examined: 0, known: BTreeMap::new() };
    let affected = examiner.run(&owners::pods(scope, workload), Some(&workload.key));
    let mut findings: Vec<_> = affected.into_iter().map(|((key, _), affected)| finding(key, affected)).collect();
    findings.order_by_key(|finding| finding.severity);
    findings
}

/// Lists the problems of all pods in a namespace, or in all.
pub fn problems(scope: &Scope<'_>, namespace: Option<&str>) -> Vec<Finding> {
    let mut examiner = Examiner { scope, detailed: 0, examined: 0, known: BTreeMap::new() };
    let affected = examiner.run(&scope.list(&POD, namespace), None).into_iter();
    let listed = affected.filter(|(_, it)| it.cause.severity != Severity::Info && !it.cause.is_listed_elsewhere);
    listed.map(|((key, _), affected)| finding(key, affected)).collect()
}

/// Returns whether one of `pods` has a problem, be it that of a claim.
pub fn has_problem(scope: &Scope<'_>, pods: &[&Arc<Entry>]) -> bool {
    let mut examiner = Examiner { scope, detailed: 0, examined: 0, known: BTreeMap::new() };
    examiner.run(pods, None).values().any(|it| it.cause.severity == Severity::Problem)
}

fn finding(key: &Key, Affected { cause, pods }: Affected<'_>) -> Finding {
    if *key.kind == POD {
        return cause.of_pod(key);
    }
    let names = some_of(pods.iter().map(|pod| pod.key.name.as_str()));
    cause.evidence(format!("Pods: {names}.")).of_workload(key, pods.len())
}

struct Examiner<'s, 'a> {
    scope: &'s Scope<'a>,
    /// The number of detailed examinations that are left.
    detailed: usize,
    examined: usize,
    /// The latest cause of each set of symptoms.
    known: BTreeMap<u64, Option<Cause>>,
}

impl<'a> Examiner<'_, 'a> {
    /// Collects the causes of `pods` under `owner`, or else under each pod's workload.
    fn run(&mut self, pods: &[&'a Arc<Entry>], owner: Option<&'a Key>) -> BTreeMap<(&'a Key, String), Affected<'a>> {
        let mut all = BTreeMap::<_, Affected<'a>>::new();
        for (symptoms, group) in groups(pods, self.scope.now) {
            let workload = &owners::workload(self.scope, group[0]).key;
            let is_small = group.len() <= MAX_SMALL_GROUP && self.examined < MAX_EXAMINATIONS;
            for pods in group.chunks(if is_small { 1 } else { group.len() }) {
                let Some(cause) = self.examine(pods[0], symptoms, workload) else { continue };
                let slot = all.entry((owner.unwrap_or(workload), cause.name.clone()));
                let affected = slot.or_insert_with(|| Affected { cause: cause.clone(), pods: Vec::new() });
                if cause.severity < affected.cause.severity {
                    affected.cause = cause;
                }
                affected.pods.extend(pods);
            }
        }
        all
    }

    fn examine(&mut self, entry: &Entry, symptoms: u64, workload: &Key) -> Option<Cause> {
        let has_failed = entry.phase.as_deref() == Some("Failed") && !entry.terminating;
        // A Job's failed pods are told as part of the Job.
        if has_failed && [&JOB, &CRON_JOB].contains(&workload.kind) {
            return None;
        }
        let cause = match self.known.get(&symptoms).filter(|_| self.examined >= MAX_EXAMINATIONS) {
            Some(known) => known.as_ref().map(|known| {
                let cause = Cause::new(&known.name, known.state, "").severity(known.severity).command(ask(workload));
                Cause { is_listed_elsewhere: known.is_listed_elsewhere, ..cause }
            }),
            None => self.diagnose(entry, symptoms),
        }?;
        if !has_failed || entry.controller.is_none() {
            return Some(cause);
        }
        let is_recent = cause.since.is_some_and(|since| self.scope.now.since(since) < FAILURE_RETENTION);
        is_recent.then(|| cause.severity(Severity::Warning))
    }

    fn diagnose(&mut self, entry: &Entry, symptoms: u64) -> Option<Cause> {
        let is_detailed = self.detailed > 0 && entry.node.is_none();
        self.detailed -= usize::from(is_detailed);
        self.examined += 1;
        let cause = pod::diagnose(self.scope, entry, is_detailed);
        self.known.insert(symptoms, cause.clone());
        cause
    }
}

/// Groups the pods that may be in trouble. The first pod of a group is the one to examine: the oldest, which has had
/// the most time to start, or of failed pods the newest.
fn groups<'a>(pods: &[&'a Arc<Entry>], now: Wall) -> Vec<(u64, Vec<&'a Entry>)> {
    let recently = Wall::from_secs(now.0 / 1_000_000 - pod::MAX_LOOP_PERIOD.as_secs().cast_signed()).to_string();
    let mut groups = BTreeMap::<_, Vec<&Entry>>::new();
    for pod in pods {
        if pod.terminating || (pod.phase.as_deref() != Some("Succeeded") && !scan::is_steady(pod, &recently)) {
            let source = pod.controller.ok_or(&pod.key.name);
            let template = (&pod.key.namespace, source, pod.labels.get("controller-revision-hash"));
            groups.entry((template, scan::symptoms(pod))).or_default().push(pod);
        }
    }
    let lead = |((_, symptoms), mut group): ((_, u64), Vec<&'a Entry>)| {
        let ages = group.iter().enumerate().map(|(at, pod)| (scan::created(pod), at));
        let first = if group[0].phase.as_deref() == Some("Failed") { ages.max() } else { ages.min() };
        let first = first.map_or(0, |(_, at)| at);
        group.swap(0, first);
        (symptoms, group)
    };
    groups.into_iter().map(lead).collect()
}
