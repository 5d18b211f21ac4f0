//! The pod under examination.

use std::cell::OnceCell;

use serde_json::Value;

use skein_base::time::Wall;
use skein_object::{Key, kinds};
use skein_state::store::Entry;

use crate::scope::Scope;
use crate::text::{self, items, string};
use crate::why::workloads::cause::kubectl;
use crate::why::workloads::events::{self, Event};
use crate::why::workloads::owners;

/// A parsed pod and its surroundings.
pub struct Pod<'a> {
    /// The cluster as the user sees it.
    pub scope: &'a Scope<'a>,
    /// The pod's entry.
    pub entry: &'a Entry,
    /// The pod.
    pub object: Value,
    /// The pod's workload, or the pod itself.
    pub workload: &'a Key,
    events: OnceCell<Vec<Event>>,
}

/// A container of a pod, with its status.
#[derive(Clone, Copy)]
pub struct Container<'a> {
    /// The container's name.
    pub name: &'a str,
    /// The container's spec.
    pub spec: &'a Value,
    /// The container's status, or null.
    pub status: &'a Value,
    /// Whether it must run to completion before the next container starts.
    pub is_init: bool,
}

impl<'a> Pod<'a> {
    /// Parses a pod.
    pub fn of(scope: &'a Scope<'a>, entry: &'a Entry) -> Self {
        let workload = &owners::workload(scope, entry).key;
        Self { scope, entry, object: entry.value(), workload, events: OnceCell::new() }
    }

    /// Returns the pod's spec.
    pub fn spec(&self) -> &Value {
        &self.object["spec"]
    }

    /// Returns a condition, or null.
    pub fn condition(&self, name: &str) -> &Value {
        text::condition(&self.object, name).unwrap_or(&Value::Null)
    }

    /// Returns the time at which a condition last changed, or else the pod's creation time.
    pub fn changed(&self, condition: &str) -> Option<Wall> {
        let changed = text::time(&self.condition(condition)["lastTransitionTime"]);
        changed.or_else(|| text::time(&self.object["metadata"]["creationTimestamp"]))
    }

    /// Lists the containers in the order in which they start.
    pub fn containers(&self) -> Vec<Container<'_>> {
        let mut containers = Vec::new();
        for (list, statuses) in [("initContainers", "initContainerStatuses"), ("containers", "containerStatuses")] {
            for spec in items(&self.spec()[list]) {
                let status = items(&self.object["status"][statuses]).iter().find(|it| it["name"] == spec["name"]);
                let is_init = list == "initContainers" && spec["restartPolicy"] != "Always";
                let status = status.unwrap_or(&Value::Null);
                containers.push(Container { name: string(&spec["name"]), spec, status, is_init });
            }
        }
        containers
    }

    /// Lists the pod's Events, newest first.
    pub fn events(&self) -> &[Event] {
        self.events.get_or_init(|| events::about(self.scope, self.entry))
    }

    /// Returns the newest Event about a container whose message contains `part`.
    pub fn event(&self, container: &Container<'_>, part: &str) -> Option<&Event> {
        self.events().iter().find(|event| event.container == container.name && event.message.contains(part))
    }

    /// Formats an Event as evidence, or returns an empty string.
    pub fn cite(&self, event: Option<&Event>) -> String {
        event.map(|event| event.line(self.scope.now)).unwrap_or_default()
    }

    /// Returns the name of the pod's node, or an empty string.
    pub fn node_name(&self) -> &str {
        self.entry.node.as_deref().unwrap_or_default()
    }

    /// Returns the key of the pod's node.
    pub fn node(&self) -> Key {
        Key::cluster(&kinds::NODE, self.node_name())
    }

    /// Returns the key of an object in the pod's namespace.
    pub fn sibling(&self, kind: &'static skein_object::Kind, name: &str) -> Key {
        Key::new(kind, &self.entry.key.namespace, name)
    }

    /// Builds the command that opens the pod's template.
    pub fn edit(&self) -> String {
        owners::edit(self.workload)
    }

    /// Builds the command that shows the pod with its Events.
    pub fn describe(&self) -> String {
        kubectl("describe", &self.entry.key)
    }

    /// Builds the command that shows the log of a container's current or latest run.
    pub fn logs(&self, container: &Container<'_>) -> String {
        format!("{} -c {} --tail=50", kubectl("logs", &self.entry.key), text::quote(container.name))
    }
}

impl Container<'_> {
    /// Names the container in a sentence.
    pub fn title(&self) -> String {
        format!("the {}container {}", if self.is_init { "init " } else { "" }, self.name)
    }

    /// Returns the reason and message of a waiting container, or empty strings.
    pub fn waiting(&self) -> (&str, &str) {
        let waiting = &self.status["state"]["waiting"];
        (string(&waiting["reason"]), string(&waiting["message"]))
    }

    /// Returns the start time of a running container.
    pub fn running_since(&self) -> Option<Wall> {
        text::time(&self.status["state"]["running"]["startedAt"])
    }

    /// Returns the container's latest exit.
    pub fn last_exit(&self) -> Option<&Value> {
        self.status["state"].get("terminated").or(self.status["lastState"].get("terminated"))
    }
}

/// Describes what a probe does, such as `GET /healthz on port 8080`.
pub fn probe_action(probe: &Value) -> String {
    let port = |handler: &str| probe[handler]["port"].to_string().replace('"', "");
    if probe["httpGet"].is_object() {
        format!("GET {} on port {}", string(&probe["httpGet"]["path"]), port("httpGet"))
    } else if probe["tcpSocket"].is_object() {
        format!("a connection to port {}", port("tcpSocket"))
    } else if probe["grpc"].is_object() {
        format!("a gRPC health check on port {}", port("grpc"))
    } else {
        format!("the command {}", string(&probe["exec"]["command"][0]))
    }
}

/// Describes a probe's timing as evidence.
pub fn probe_timing(probe: &Value) -> String {
    let number = |field: &str| probe[field].as_u64().unwrap_or(0);
    format!(
        "The probe starts after {} s, runs every {} s with a timeout of {} s, and has a failureThreshold of {}.",
        number("initialDelaySeconds"),
        number("periodSeconds"),
        number("timeoutSeconds"),
        number("failureThreshold")
    )
}
