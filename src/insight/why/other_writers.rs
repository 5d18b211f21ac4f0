//! Containers outside the cluster that can write to a project's folders or have lost it, as the nodes report them.

use std::collections::BTreeSet;

use skein_app::border::{self, Writer};
use skein_app::{Scope, join_names};
use skein_base::order::Order as _;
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
        let mut neighbours = Vec::from_iter(writers.extract_if(.., |it| it.is_cut_off()));
        findings.extend(writers.iter().filter_map(|writer| finding(scope, &node.key.name, writer)));
        neighbours.order_by(|a, b| a.namespace.cmp(&b.namespace));
        let by_project = neighbours.chunk_by(|a, b| a.namespace == b.namespace);
        findings.extend(by_project.filter_map(|own| cut_off(scope, &node.key.name, own)));
    }
    findings
}

/// Returns the key of a namespace that the user may read, and the name of its project.
fn project(scope: &Scope<'_>, namespace: &str) -> Option<(Key, String)> {
    let key = Key::cluster(&NAMESPACE, namespace);
    let object = scope.get(&key).found()?.value();
    let name = Metadata::of_object(&object).annotation(keys::COMPOSE_PROJECT).unwrap_or(namespace).to_owned();
    Some((key, name))
}

/// Reports the `neighbours` of one project.
fn cut_off(scope: &Scope<'_>, node: &str, neighbours: &[Writer]) -> Option<Finding> {
    let (key, project) = project(scope, &neighbours.first()?.namespace)?;
    let list =
        |field: fn(&Writer) -> &String| join_names(&Vec::from_iter(BTreeSet::from_iter(neighbours.iter().map(field))));
    let summary = format!(
        "Project {project} is cut off from {}, which Docker runs on node {node}, because its adoption took it out of \
         Docker's network {}.",
        list(|it| &it.container),
        list(|it| &it.network)
    );
    let acknowledge = format!("agent compose -p {} acknowledge", operand(&project));
    let finding = Finding::warning("NeighbourCutOff", &key, printable(&summary))
        .evidence("They no longer find each other by name, so a proxy answers 502. Adopt their projects too.")
        .evidence(format!("If they do not need each other, `{acknowledge}` ends this finding."))
        .evidence(format!("On {node}, the command shows how to adopt them."));
    Some(finding.command("agent apps"))
}

fn finding(scope: &Scope<'_>, node: &str, writer: &Writer) -> Option<Finding> {
    let (key, project) = project(scope, &writer.namespace)?;
    let verb = if writer.is_running { "can write" } else { "has ended, but could write" };
    let summary = format!(
        "The Docker container {} on node {node} {verb} to {}, which project {project} writes to.",
        writer.container, writer.path
    );
    let acknowledge = format!("agent compose -p {} acknowledge", operand(&project));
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
