//! Asks the server why a service fits on no node. The scheduler's own message counts the nodes, and names none.

use std::collections::BTreeMap;

use serde_json::Value;

use skein_insight::{Report, Severity};
use skein_object::text;

use super::namespace::Namespace;
use super::objects;
use super::snapshot::Snapshot;
use crate::speech::{self, Stream};

/// Returns, by the uid of each workload with such a pod, the words that follow its name. Only a person gets any.
pub(super) async fn ask(namespace: &Namespace<'_>, snapshot: &Snapshot) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    if !speech::is_compose(Stream::Err) {
        return all;
    }
    for workload in snapshot.workloads.iter().filter(|it| is_refused(snapshot, it)) {
        all.extend(reason(namespace, workload).await.map(|it| (objects::uid(workload).to_owned(), it)));
    }
    all
}

/// Returns whether a current pod of `workload` fits on no node.
pub(super) fn is_refused(snapshot: &Snapshot, workload: &Value) -> bool {
    let containers = snapshot.containers(workload);
    containers.iter().any(|it| snapshot.is_current(it.pod, workload) && it.unschedulable().is_some())
}

async fn reason(namespace: &Namespace<'_>, workload: &Value) -> Option<String> {
    let object = objects::escape(&objects::title(workload));
    let path = format!("/skein.dev/why?object={object}&namespace={}&brief=true", namespace.name);
    let report: Report = serde_json::from_value(namespace.client.get(&path).await.ok()?).ok()?;
    let finding = report.findings.into_iter().find(|it| it.severity == Severity::Problem && it.log.is_none())?;
    let predicate = finding.summary.replace(&text::name(&finding.object.key()?), "");
    Some(predicate.trim().trim_end_matches('.').to_owned())
}
