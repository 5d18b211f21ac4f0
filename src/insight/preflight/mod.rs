//! The answer of `/skein.dev/preflight`: whether the new containers of Compose services could start, asked before the
//! running ones are removed.
//!
//! The scheduler's filters decide where a pod fits. Only a node can tell whether it gets an image, so the answer lists
//! the [`Trial`]s that the caller has to run.

mod images;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use skein_app::Scope;
use skein_app::symptoms::PodSymptom;
use skein_object::fit::Misfit;
use skein_object::text::{printable, quote, shorten};
use skein_object::typed::{Pod, Workload};
use skein_object::{Key, keys, kinds};
use skein_scheduler::{Misfits, Reason, Replacement};
use skein_state::store::Entry;

pub use images::{Trial, outcome, puller};

/// The API's path.
pub const PATH: &str = "/skein.dev/preflight";

/// The most workloads that one answer is about.
const MAX_WORKLOADS: usize = 500;
/// The most nodes that a refusal names.
const MAX_NAMED_NODES: usize = 5;
/// Maximum length of a node's reason. A worker could write any.
const MAX_REASON_CHARS: usize = 700;

/// A change to the workloads of one namespace.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Question {
    /// The namespace.
    pub namespace: String,
    /// The workloads whose new pods have to start, as they will be.
    pub starting: Vec<Value>,
    /// The other workloads whose pods go.
    pub leaving: Vec<Value>,
}

/// The obstacles to a change. There are none if it removes no running container.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// A sentence for the user, if a new pod would fit no node.
    pub refusal: Option<String>,
    /// The images that their nodes are not known to have.
    pub trials: Vec<Trial>,
}

/// A workload whose new pods have to start.
struct Subject<'a> {
    wanted: Workload<'a>,
    existing: Option<&'a Arc<Entry>>,
    /// Its pods that have a running container.
    running: Vec<&'a Arc<Entry>>,
}

/// Answers within the user's rights: a workload that the user may not change counts as absent.
pub fn answer<'a>(scope: &Scope<'a>, question: &'a Question) -> Answer {
    let namespace = question.namespace.as_str();
    let starting = question.starting.iter().take(MAX_WORKLOADS);
    let all = starting.clone().chain(question.leaving.iter().take(MAX_WORKLOADS));
    let leaving = Vec::from_iter(all.filter_map(|it| find(scope, namespace, it)).flat_map(|it| scope.pods_of(it)));
    let running = Vec::from_iter(leaving.iter().copied().filter(|pod| is_running(pod)));
    let mut answer = Answer::default();
    if running.is_empty() {
        return answer;
    }
    let mut replacement = Replacement::new(scope.snapshot, &leaving);
    for wanted in starting {
        let existing = find(scope, namespace, wanted);
        let mut pods = existing.map(|it| scope.pods_of(it)).unwrap_or_default();
        pods.retain(|pod| is_running(pod));
        let subject = Subject { wanted: Workload::of(wanted), existing, running: pods };
        match subject.place(namespace, &mut replacement) {
            Ok(nodes) => answer.trials.extend(images::trials(scope, &subject, nodes, &running)),
            Err(misfits) => {
                let refusal = refusal(&subject.service(), &describe(scope, &misfits));
                return Answer { refusal: Some(refusal), trials: Vec::new() };
            }
        }
    }
    answer
}

impl Subject<'_> {
    /// Returns the nodes on which a new pod may start. As many have to fit as run now, and at least one.
    fn place(&self, namespace: &str, replacement: &mut Replacement) -> Result<Vec<String>, Misfits> {
        // These pods are replaced on their nodes, and tolerate pressure and cordons.
        if self.wanted.kind() == kinds::DAEMON_SET.kind {
            return Ok(self.running.iter().filter_map(|pod| pod.node.clone()).collect());
        }
        let spec = self.wanted.spec();
        let wanted = spec.replicas().or(spec.parallelism()).unwrap_or(1);
        let count = self.running.len().max(1).min(usize::try_from(wanted).unwrap_or(usize::MAX));
        if count == 0 {
            return Ok(Vec::new());
        }
        replacement.place(namespace, spec.template(), self.running.first().map(|pod| &***pod), count)
    }

    /// Returns the name that the Compose file has for its first service.
    fn service(&self) -> String {
        let metadata = self.wanted.metadata();
        let names = metadata.annotation(keys::COMPOSE_SERVICES).and_then(|it| serde_json::from_str::<Value>(it).ok());
        names.unwrap_or_default()[metadata.name()].as_str().unwrap_or(metadata.name()).to_owned()
    }
}

fn find<'a>(scope: &Scope<'a>, namespace: &str, workload: &Value) -> Option<&'a Arc<Entry>> {
    let workload = Workload::of(workload);
    let kind =
        [&kinds::DEPLOYMENT, &kinds::DAEMON_SET, &kinds::JOB].into_iter().find(|it| it.kind == workload.kind())?;
    let name = workload.metadata().name();
    scope.get(&Key::new(kind, namespace, name)).found().filter(|_| (scope.rights)("patch", kind, namespace, name))
}

fn is_running(pod: &Entry) -> bool {
    let object = pod.value();
    let view = Pod::of(&object);
    let has_process = view.status().container_statuses().any(|it| it.state().running().is_some());
    has_process && !pod.terminating && PodSymptom::of(view) != Some(PodSymptom::NodeLost)
}

fn refusal(service: &str, reason: &str) -> String {
    let reason = printable(&shorten(reason, MAX_REASON_CHARS));
    format!(
        "a new container of service {service:?} could not start, so the running ones stay: {reason}. To go on anyway, \
         stop them first with `agent compose stop`, which leaves the service down until it can start"
    )
}

fn describe(scope: &Scope<'_>, misfits: &Misfits) -> String {
    if misfits.is_empty() {
        return "no node both meets its placement constraints and has its data".into();
    }
    let may_name = scope.may_list(&kinds::NODE, None);
    let clause = |(node, reason): &(String, Reason)| {
        let subject = if may_name { format!("node {}", quote(node)) } else { "a node".to_owned() };
        format!("{subject} {}", predicate(reason))
    };
    let mut clauses = Vec::from_iter(misfits.iter().take(MAX_NAMED_NODES).map(clause));
    clauses.dedup();
    clauses.join(", and ")
}

/// Says in plain words what a node's `reason` means.
pub(crate) fn predicate(reason: &Reason) -> String {
    match reason {
        Reason::Node(Misfit::Taint { key, .. }) => match key.strip_prefix("node.kubernetes.io/") {
            Some("disk-pressure") => "is short of disk space".into(),
            Some("memory-pressure") => "is short of memory".into(),
            Some("unreachable" | "not-ready") => "is not ready".into(),
            Some("network-unavailable") => "has no free address for a container".into(),
            Some("unschedulable") => "is cordoned".into(),
            _ if key == keys::RETURNING => "has only just come back".into(),
            _ => format!("has the taint {key}"),
        },
        Reason::Node(Misfit::Unschedulable) => "is cordoned".into(),
        Reason::Node(Misfit::Insufficient(resource)) => format!("has too little {resource} left to reserve"),
        Reason::Node(Misfit::HostPorts) => "has one of its ports in use".into(),
        Reason::Node(Misfit::TooManyPods) => "runs as many containers as it may".into(),
        Reason::NotEnoughSpace => "has no room for its volumes".into(),
        other => format!("does not suit it ({other})"),
    }
}
