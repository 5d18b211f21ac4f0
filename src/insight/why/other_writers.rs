//! Containers outside the cluster that can write to a project's folders, as the nodes report them.

use skein_app::Scope;
use skein_app::border::{self, Writer};
use skein_object::kinds::{NAMESPACE, NODE};
use skein_object::text::{operand, printable};
use skein_object::typed::Metadata;
use skein_object::{Key, keys};
use skein_state::store::Entry;

use super::workloads;
use crate::finding::Finding;

/// Reports the writers of the project that a namespace, a pod or a workload belongs to.
pub fn explain(scope: &Scope<'_>, entry: &Entry) -> Vec<Finding> {
    match entry.key.kind {
        kind if *kind == NAMESPACE => problems(scope, Some(&entry.key.name)),
        kind if workloads::has_kind(kind) => problems(scope, Some(&entry.key.namespace)),
        _ => Vec::new(),
    }
}

/// Lists the writers that nobody has acknowledged, for a user who may read the nodes.
pub fn problems(scope: &Scope<'_>, namespace: Option<&str>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for node in scope.list(&NODE, None) {
        let mut writers = border::open_writers(scope.snapshot, node);
        writers.retain(|writer| namespace.is_none_or(|name| name == writer.namespace));
        findings.extend(writers.iter().filter_map(|writer| finding(scope, &node.key.name, writer)));
    }
    findings
}

fn finding(scope: &Scope<'_>, node: &str, writer: &Writer) -> Option<Finding> {
    let key = Key::cluster(&NAMESPACE, &writer.namespace);
    let object = scope.get(&key).found()?.value();
    let project = Metadata::of_object(&object).annotation(keys::COMPOSE_PROJECT).unwrap_or(&writer.namespace);
    let verb = if writer.is_running { "can write" } else { "has ended, but could write" };
    let summary = format!(
        "The Docker container {} on node {node} {verb} to {}, which project {project} writes to.",
        writer.container, writer.path
    );
    let acknowledge = format!("agent compose -p {} acknowledge", operand(project));
    let finding = Finding::warning("OtherWriter", &key, printable(&summary))
        .evidence("Two programs that write to the same files can damage them, as two instances of a database do.");
    Some(if writer.is_running {
        let stop = format!("docker stop {}", operand(&writer.container));
        finding
            .evidence(format!("Unless the folder is meant to be shared, run `{stop}` there and check the app's data."))
            .evidence(format!("To end this finding: {acknowledge}"))
    } else {
        finding.evidence("Check the app's data. The command ends this finding.").command(acknowledge)
    })
}
