//! Reads a candidate's health from the status of its pods, and tells its own failures from those of its nodes.

use std::sync::Arc;

use serde_json::Value;

use skein_object::kinds;
use skein_state::storage::disk::StorageNode;
use skein_state::storage::{items, text};
use skein_state::store::Entry;
use skein_updates::rollback::{self, Health};

use super::super::node::Nodes;
use super::Update;

/// Exit codes that a shutdown or power loss also produces: success, SIGKILL, SIGTERM, and Docker's "unknown".
const AMBIGUOUS_EXITS: [i64; 4] = [0, 137, 143, 255];
const PULL_FAILURES: [&str; 4] = ["ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"];
const MAX_LOG_LINES: usize = 10;
/// Maximum length of each text that is quoted from a pod.
const MAX_QUOTE_BYTES: usize = 700;

/// The state of a candidate's pods.
#[derive(Default)]
pub struct Observation {
    pub health: Health,
    /// The number of ready pods.
    pub ready: u64,
    /// The last time at which a pod that had run got a new sandbox, as it does after a reboot.
    pub rebooted: i64,
    /// The latest crash.
    pub crash: Option<Symptom>,
    /// A pod that was ready and no longer is, although its containers still run.
    pub lapse: Option<Symptom>,
    /// A pod whose image could not be pulled.
    pub failed_pull: Option<Symptom>,
    /// Any unready pod.
    pub unready: Option<Symptom>,
}

/// Something wrong with one pod.
pub struct Symptom {
    pub pod: Arc<Entry>,
    pub text: String,
    pub at: i64,
    pub log: String,
    /// The container at fault, if it still runs, so that its log is not in the status.
    pub running: Option<String>,
}

impl Update<'_> {
    pub(super) fn observe(&self) -> Observation {
        let works = |node: StorageNode| node.is_reachable() && !node.is_returning() && node.runtime_failure().is_none();
        let is_away = |name: &str| !StorageNode::of(self.view, name).is_some_and(works);
        let (kind, mut nodes) = (self.entry.key.kind, Nodes::new(self.view, self.wall));
        let (mut seen, mut outdated, mut is_pod_away) = (Observation::default(), 0, false);
        for pod in rollback::pods(self.view, self.entry) {
            if pod.node.as_deref().is_some_and(is_away) {
                // A rolling Deployment replaces a lost pod.
                is_pod_away |= self.object["spec"]["strategy"]["type"] != "RollingUpdate" || !nodes.is_lost(pod);
            } else if pod.terminating {
                // Its exit was asked for.
            } else if self.history.version_of(pod) == Some(&self.record.candidate) {
                seen.add(pod);
            } else {
                outdated += 1;
            }
        }
        let is_daemon = *kind == kinds::DAEMON_SET;
        let mut wanted = self.replicas();
        if is_daemon && wanted > 0 {
            let away = self.view.list(&kinds::NODE, None).filter(|node| is_away(&node.key.name)).count();
            wanted = wanted.saturating_sub(away as u64).max(1);
        }
        let strategy = &self.object["spec"]["updateStrategy"];
        let is_staged = strategy["type"] == "OnDelete" || strategy["rollingUpdate"]["partition"].as_u64() > Some(0);
        let is_waiting = seen.unready.is_none() && (is_pod_away || is_staged && outdated > 0);
        seen.health = match () {
            () if is_pod_away && !is_daemon || self.bindings().iter().any(|it| is_away(&it.primary)) => Health::Unknown,
            () if wanted == 0 || self.is_paused() => Health::Suspended,
            () if seen.ready >= wanted && outdated == 0 && seen.unready.is_none() => Health::Up,
            () if is_waiting => Health::Suspended,
            () => Health::Down,
        };
        seen
    }

    fn replicas(&self) -> u64 {
        let wanted =
            self.object["spec"]["replicas"].as_u64().or(self.object["status"]["desiredNumberScheduled"].as_u64());
        wanted.unwrap_or(1).min(self.record.checkpoints.as_ref().and_then(|it| it.replicas).unwrap_or(u64::MAX))
    }
}

impl Observation {
    fn add(&mut self, pod: &Arc<Entry>) {
        let object = pod.value();
        let sandbox = condition(&object, "PodReadyToStartContainers");
        let sandbox_since = seconds(&sandbox["lastTransitionTime"]);
        for container in containers(&object) {
            let exit = container["state"].get("terminated").unwrap_or(&container["lastState"]["terminated"]);
            let at = seconds(&exit["finishedAt"]);
            if exit.is_null() {
                continue;
            }
            // A container that could not start has no start time.
            let started = Some(seconds(&exit["startedAt"])).filter(|it| *it > 0).unwrap_or(at);
            if started < sandbox_since || sandbox["status"] == "False" {
                self.rebooted = self.rebooted.max(sandbox_since);
            } else if is_crash(container, exit) && self.crash.as_ref().is_none_or(|known| known.at < at) {
                let (name, code) = (quote(&container["name"]), exit["exitCode"].as_i64().unwrap_or(0));
                let how = if exit["reason"] == "OOMKilled" { "ran out of memory" } else { "crashed" };
                let text = format!("container {name} of pod {} {how} with exit code {code}", pod.key.name);
                self.crash =
                    Some(Symptom { pod: Arc::clone(pod), text, at, log: quote(&exit["message"]), running: None });
            }
        }
        if is_ready(&object) {
            self.ready += 1;
        } else {
            self.add_unready(pod, &object);
        }
    }

    fn add_unready(&mut self, pod: &Arc<Entry>, object: &Value) {
        let container = containers(object).find(|it| it["ready"] != true).unwrap_or(&Value::Null);
        let (state, at) = (&container["state"], seconds(&condition(object, "Ready")["lastTransitionTime"]));
        let symptom = |what: &str| Symptom {
            pod: Arc::clone(pod),
            text: format!("pod {} {what}", pod.key.name),
            at,
            log: quote(&container["lastState"]["terminated"]["message"]),
            running: state.get("running").map(|_| quote(&container["name"])),
        };
        // Both times are from the node's clock. A pod that is still starting was unready before its container ran.
        if state.get("running").is_some_and(|run| seconds(&run["startedAt"]) < at) {
            self.lapse = Some(symptom("turned unready"));
        }
        let why = state.get("waiting").unwrap_or_else(|| condition(object, "PodScheduled"));
        let parts = ["is not ready".to_owned(), quote(&why["reason"]), quote(&why["message"])];
        let described = || Some(symptom(parts.join(": ").trim_end_matches([':', ' '])));
        self.unready = described();
        if containers(object).any(|it| PULL_FAILURES.contains(&text(&it["state"]["waiting"]["reason"]))) {
            self.failed_pull = described();
        }
    }
}

/// Returns whether an exit is the container's own doing. An ambiguous one counts once it has become a crash loop.
fn is_crash(container: &Value, exit: &Value) -> bool {
    exit["reason"] == "OOMKilled"
        || exit["exitCode"].as_i64().is_some_and(|code| !AMBIGUOUS_EXITS.contains(&code))
        || container["state"]["waiting"]["reason"] == "CrashLoopBackOff" && container["restartCount"].as_u64() > Some(0)
}

/// Returns whether a pod's `Ready` condition is true.
pub fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready")["status"] == "True"
}

/// Returns the last lines of a text from a pod or its node, without control characters.
pub fn quote(value: &Value) -> String {
    let all = text(value).trim_end();
    let line = all.rmatch_indices('\n').nth(MAX_LOG_LINES - 1).map_or(0, |(at, _)| at + 1);
    let start = line.max(all.floor_char_boundary(all.len().saturating_sub(MAX_QUOTE_BYTES)));
    all[start..].chars().filter(|c| matches!(c, '\n' | '\t') || !c.is_control()).collect()
}

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(&pod["status"]["initContainerStatuses"]).chain(items(&pod["status"]["containerStatuses"]))
}

fn condition<'a>(pod: &'a Value, name: &str) -> &'a Value {
    items(&pod["status"]["conditions"]).find(|it| it["type"] == name).unwrap_or(&Value::Null)
}

fn seconds(time: &Value) -> i64 {
    text(time).parse().map_or(0, k8s_openapi::jiff::Timestamp::as_second)
}
