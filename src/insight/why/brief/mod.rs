//! The short form of a report, for people: one entry for each cause, and only what needs action.
//!
//! Programs rely on the whole report, so this is a second pass over it:
//!
//! ```text
//! add what `apps` shows -> set aside the harmless -> name the node of a refusal -> fold by cause
//! ```

mod causes;
mod fold;
mod harmless;
mod placement;

use std::sync::Arc;

use skein_app::{App, Scope, pods_of};
use skein_base::order::Order as _;
use skein_object::kinds::{DAEMON_SET, DEPLOYMENT, NAMESPACE, NODE, STATEFUL_SET};
use skein_object::{Key, text};
use skein_state::store::{Entry, UNREACHABLE};
use skein_update_policy::rollback::{ROLLBACK_FAILED, ROLLED_BACK, Record, UNDECIDED, UPDATE_BLOCKED};

use super::{cluster, workloads};
use crate::finding::{Finding, ObjectRef, Report, Severity};

/// The question that a report answers.
#[derive(Clone, Copy, Debug)]
pub enum Topic<'a> {
    /// Everything in one namespace, or (with `None`) in all.
    All(Option<&'a str>),
    /// One app.
    App(&'a App),
    /// One object.
    Object(&'a Key),
}

/// Shortens a report. In a list, the findings that need no action join the notes.
pub fn brief(scope: &Scope<'_>, mut report: Report, topic: Topic<'_>) -> Report {
    let findings = &mut report.findings;
    // A report that is cut may lack what seems to be missing.
    if report.omitted == 0 {
        add_failed_updates(scope, topic, findings);
        add_unreachable_nodes(scope, topic, findings);
    }
    let is_list = !matches!(topic, Topic::Object(key) if *key.kind != NAMESPACE);
    if is_list {
        let harmless = findings.extract_if(.., |it| harmless::is_harmless(scope, it));
        report.notes.extend(harmless.map(|it| Finding { severity: Severity::Info, ..it }));
    } else {
        for finding in findings.iter_mut().filter(|it| harmless::is_harmless(scope, it)) {
            finding.severity = Severity::Info;
        }
    }
    let closed = placement::reword(scope, findings);
    workloads::point_to_kept_data(findings);
    findings.iter_mut().filter(|it| it.cause == "IngressPortTaken").for_each(advise_own_address);
    if is_list {
        let parents = causes::parents(scope, findings, &closed);
        *findings = fold::fold(scope, std::mem::take(findings), &parents);
    }
    findings.order_by_key(|it| it.severity);
    report
}

/// Replaces the advice to edit a route, which cannot get it the port of another proxy.
fn advise_own_address(finding: &mut Finding) {
    if let Some(key) = finding.object.key() {
        finding.summary =
            format!("{} is not reachable on the nodes because an app has taken its port.", text::name(&key));
    }
    finding.evidence.truncate(1);
    if finding.severity != Severity::Info {
        finding.evidence.push("With a range of free addresses of your LAN, all routes get one of their own.".into());
        finding.command = Some("agent settings set lan-addresses FIRST-LAST".into());
    } else {
        finding.evidence.push("It is served at an address of the LAN range all the same.".into());
        finding.command = None;
    }
}

/// Adds the rollbacks that are no longer news. `apps` shows them until the next update.
fn add_failed_updates(scope: &Scope<'_>, topic: Topic<'_>, findings: &mut Vec<Finding>) {
    let all = match topic {
        Topic::All(namespace) => {
            [&DEPLOYMENT, &STATEFUL_SET, &DAEMON_SET].into_iter().flat_map(|kind| scope.list(kind, namespace)).collect()
        }
        Topic::App(app) => app.workloads(scope),
        Topic::Object(_) => Vec::new(),
    };
    for workload in all {
        let record = Record::of(scope.snapshot, workload.uid);
        let Some(failure) = record.and_then(|it| workloads::failed_update(scope, workload, &it)) else { continue };
        let is_of_update =
            |it: &Finding| [ROLLED_BACK, ROLLBACK_FAILED, UNDECIDED, UPDATE_BLOCKED].contains(&&*it.cause);
        if !findings.iter().any(|it| it.object == failure.object && is_of_update(it)) {
            findings.push(failure);
        }
    }
}

/// Adds the dead node of an app that `apps` calls down, while its pod there merely seems to be stopping.
fn add_unreachable_nodes(scope: &Scope<'_>, topic: Topic<'_>, findings: &mut Vec<Finding>) {
    let Topic::App(app) = topic else { return };
    for node in scope.list(&NODE, None).into_iter().filter(|it| it.mentions(UNREACHABLE)) {
        let is_there = |pod: &Entry| pod.node.as_ref() == Some(&node.key.name) && !pod.is_finished();
        let is_stranded = app.workloads(scope).into_iter().any(|workload| {
            let pods = pods_of(scope, workload);
            pods.iter().any(|pod| is_there(pod)) && pods.iter().all(|pod| pod.terminating || pod.is_finished())
        });
        let object = ObjectRef::from(&node.key);
        if is_stranded && findings.iter().all(|it| it.object != object) {
            findings.extend(cluster::unreachable(scope, node));
        }
    }
}

/// Returns the object of a finding, if it exists.
fn entry<'a>(scope: &Scope<'a>, finding: &Finding) -> Option<&'a Arc<Entry>> {
    scope.get(&finding.object.key()?).found()
}
