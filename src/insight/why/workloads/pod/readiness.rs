//! Pods that run but are not ready, and pods whose node is in trouble.

use std::time::Duration;

use serde_json::Value;

use super::start::WORK_GRACE;
use super::subject::{Container, Pod, probe_action, probe_timing};
use crate::finding::Severity;
use crate::scope::Lookup;
use crate::text::{self, items, string};
use crate::why::workloads::cause::{BLOCKED, Cause, STARTING, State, UNREADY, ask, some_of};

/// Time that a new container gets to pass its readiness probe, after the probe's initial delay.
const READINESS_GRACE: Duration = Duration::from_secs(30);
/// Time that a controller gets to open a readiness gate.
const GATE_GRACE: Duration = Duration::from_secs(120);

/// Explains a running container that holds up the pod.
pub fn running(pod: &Pod<'_>, container: &Container<'_>) -> Option<Cause> {
    let started = container.running_since().filter(|_| container.status["ready"] != true)?;
    let (title, now) = (container.title(), pod.scope.now);
    let (startup, readiness) = (&container.spec["startupProbe"], &container.spec["readinessProbe"]);
    let cause =
        if container.is_init {
            Cause::new("InitContainerRunning", STARTING, format!("{title} has not finished"))
                .evidence(format!(
                    "It has run for {}; the other containers wait for it.",
                    text::duration(now.since(started))
                ))
                .normal_for(WORK_GRACE, Some(started), now)
        } else if startup.is_object() && container.status["started"] != true {
            // The probe's own threshold says how long the start may take, and the kubelet enforces it.
            let reason = format!("{title} has not passed its startup probe ({}) yet", probe_action(startup));
            let cause =
                Cause::new("StartupProbePending", STARTING, reason).severity(Severity::Info).since(Some(started));
            cause.evidence(pod.cite(pod.event(container, "Startup probe"))).evidence(probe_timing(startup))
        } else if readiness.is_object() {
            probed(pod, container, readiness)
        } else {
            Cause::new("ContainerCreating", STARTING, format!("{title} has not finished its postStart hook"))
                .normal_for(WORK_GRACE, Some(started), now)
        };
    Some(cause.command(pod.logs(container)))
}

fn probed(pod: &Pod<'_>, container: &Container<'_>, probe: &Value) -> Cause {
    let (started, unready_since) = (container.running_since(), pod.changed("ContainersReady"));
    let failure = pod.event(container, "Readiness probe");
    let seconds = |field: &str| Duration::from_secs(probe[field].as_u64().unwrap_or(0));
    let was_ready = unready_since > started;
    let grace = seconds("initialDelaySeconds") + seconds("periodSeconds").max(READINESS_GRACE);
    let reason = format!("{} fails its readiness probe ({})", container.title(), probe_action(probe));
    let cause = Cause::new("ReadinessProbeFailed", UNREADY, reason);
    let cause = if was_ready { cause.since(unready_since) } else { cause.normal_for(grace, started, pod.scope.now) };
    if failure.is_none() && cause.severity == Severity::Info {
        let reason = format!("{} has not passed its readiness probe yet", container.title());
        return Cause { name: "ReadinessProbePending".into(), state: STARTING, reason, ..cause };
    }
    cause.evidence(pod.cite(failure)).evidence(probe_timing(probe)).evidence("Services send an unready pod no traffic.")
}

/// Explains a pod whose containers are ready while a readiness gate is not.
pub fn gated(pod: &Pod<'_>) -> Option<Cause> {
    let ready = Some(pod.condition("Ready")).filter(|ready| ready["reason"] == "ReadinessGatesNotReady")?;
    let gates = items(&pod.spec()["readinessGates"]).iter().map(|gate| string(&gate["conditionType"]));
    let closed = some_of(gates.filter(|gate| pod.condition(gate)["status"] != "True"));
    let cause =
        Cause::new("ReadinessGateClosed", UNREADY, format!("no controller has opened the readiness gate {closed}"));
    let cause = cause.evidence(format!("The kubelet says: {}", string(&ready["message"]))).command(pod.describe());
    Some(cause.normal_for(GATE_GRACE, pod.changed("ContainersReady"), pod.scope.now))
}

/// Explains a pod whose node is missing, unreachable or not ready.
pub fn node_fault(pod: &Pod<'_>, state: State) -> Option<Cause> {
    let (key, name) = (pod.node(), pod.node_name());
    let node = match pod.scope.get(&key) {
        Lookup::Absent => {
            let cause = Cause::new("NodeMissing", BLOCKED, format!("node {name} does not exist"));
            return Some(cause.command("kubectl get nodes".into()));
        }
        lookup => lookup.found().map(|node| node.value()).unwrap_or_default(),
    };
    let ready = text::condition(&node, "Ready").unwrap_or(&Value::Null);
    let is_lost = pod.object["status"]["reason"] == "NodeLost";
    let cause = if is_lost || pod.condition("Ready")["reason"] == "NodeUnreachable" || ready["status"] == "Unknown" {
        Cause::new("NodeUnreachable", state, format!("node {name} does not respond"))
            .evidence("The pod may still be running there. Its status is the last that the node reported.")
            .evidence(if is_lost && pod.entry.controller.is_none() { "No controller replaces the pod." } else { "" })
    } else if ready["status"] == "False" {
        Cause::new("NodeNotReady", state, format!("node {name} is not ready"))
            .evidence(format!("The node says: {}", string(&ready["message"])))
    } else {
        return None;
    };
    let since = text::time(&ready["lastTransitionTime"]).or_else(|| pod.changed("Ready"));
    Some(cause.since(since).command(if node.is_null() { pod.describe() } else { ask(&key) }))
}
