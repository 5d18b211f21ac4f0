//! Runs a script's commands against one simulated host and records their effects.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use skein_base::ids::{RequestId, Revision};
use skein_kubelet::action::ContainerState;
use skein_kubelet::fake::{Image, Life};
use skein_node::{Effect, Input, Request};
use skein_object::kinds::{self, KINDS};
use skein_object::patch::PatchType;
use skein_object::write::{self, FieldValidation, Part};
use skein_object::{Key, Kind};
use skein_state::store::{Change, DeleteOptions, Precondition, Propagation, Snapshot};

use crate::harness::Machine;
use crate::names::Names;
use crate::show;

/// Time for the agent to start and create its namespaces and Node before a scenario begins.
const STARTUP_TIME: Duration = Duration::from_secs(5);

/// Time for which a command's effects are recorded with it: until the objects with a hash in their name have a short
/// one.
const SETTLE_TIME: Duration = Duration::from_millis(10);

/// A scenario in progress.
pub struct Scenario {
    machine: Machine,
    names: Names,
    /// The last line recorded for each object.
    last_lines: BTreeMap<Key, String>,
    /// The last revision recorded.
    seen: Revision,
    next: RequestId,
    output: Vec<String>,
}

impl Scenario {
    /// Starts a scenario with a ready node that has the image `app:1`.
    pub fn begin() -> Self {
        let mut machine = Machine::new();
        machine.docker.set_image("app:1", Image::default());
        machine.run(STARTUP_TIME);
        let mut scenario = Self {
            machine,
            names: Names::default(),
            last_lines: BTreeMap::new(),
            seen: Revision(0),
            next: RequestId::default(),
            output: Vec::new(),
        };
        scenario.record_effects();
        scenario.output.clear();
        scenario
    }

    /// Executes a command and returns its output.
    ///
    /// ```text
    /// create MANIFEST                  creates an object
    /// patch KIND NAMESPACE NAME PATCH  strategic merge patch; NAMESPACE is `-` for cluster-scoped objects
    /// delete KIND NAMESPACE NAME [grace=SECONDS] [orphan|foreground]
    /// wait TIME                        advances time: 500ms, 10s, 5m
    /// show KIND [NAMESPACE]            lists objects
    /// crash                            kills the agent; unsynced data is lost
    /// start                            restarts the agent
    /// docker: image NAME [exits AFTER CODE | stubborn | missing | absent | PULL ERROR...]
    /// docker: sick NAME, docker: well NAME     makes probes of the image's containers fail, or succeed again
    /// docker: kill POD                 kills the pod's container with signal 9
    /// docker: down [live-restore], docker: up
    /// docker: ps                       lists containers
    /// ```
    pub fn execute(&mut self, command: &str, body: &str) -> Vec<String> {
        let words: Vec<&str> = command.split_whitespace().collect();
        match words.as_slice() {
            ["create"] => self.create(body),
            ["patch", kind, namespace, name] => self.patch(&self.key(kind, namespace, name), body),
            ["delete", kind, namespace, name, how @ ..] => self.delete(&self.key(kind, namespace, name), how),
            ["wait", time] => self.wait(duration(time)),
            ["show", kind] => self.show(kind_of(kind), None),
            ["show", kind, namespace] => self.show(kind_of(kind), Some(namespace)),
            ["crash"] => self.machine.crash(0),
            ["start"] => self.start(),
            ["docker:", rest @ ..] => self.docker(rest),
            _ => panic!("no such command: {command}"),
        }
        std::mem::take(&mut self.output).into_iter().map(|line| self.names.short(&line)).collect()
    }

    fn key(&self, kind: &str, namespace: &str, name: &str) -> Key {
        let namespace = if namespace == "-" { "" } else { namespace };
        Key::new(kind_of(kind), namespace, self.names.real(name))
    }

    // -- the user ---------------------------------------------------------------------------------------------

    fn create(&mut self, body: &str) {
        let object: Value = serde_yaml_ng::from_str(body).unwrap_or_else(|error| panic!("{error}\n{body}"));
        let named = |field: &str| object[field].as_str().unwrap_or_default().to_owned();
        let kind = kinds::by_api_version(&named("apiVersion"), &named("kind")).expect("a kind that is served");
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or("default");
        let namespace = if kind.namespaced { namespace.to_owned() } else { String::new() };
        match write::create_value(kind, &namespace, object) {
            Ok(written) => {
                let name = written.object["metadata"]["name"].as_str().expect("a name");
                self.request(Change::Create { key: Key::new(kind, namespace, name), object: written.object });
            }
            Err(error) => self.output.push(format!("refused: {error:?}")),
        }
    }

    fn patch(&mut self, key: &Key, body: &str) {
        let view = self.machine.view();
        let Some(entry) = view.get(key) else { return self.output.push(format!("{key} not found")) };
        let patch: Value = serde_yaml_ng::from_str(body).unwrap_or_else(|error| panic!("{error}\n{body}"));
        let (patch, form) = (patch.to_string(), PatchType::Strategic);
        let strict = FieldValidation::Strict;
        match write::patch(key.kind, &entry.value(), patch.as_bytes(), form, Part::Spec, strict) {
            Ok(written) => {
                let when = Precondition::unchanged(entry);
                self.request(Change::Update { key: key.clone(), object: written.object, when });
            }
            Err(error) => self.output.push(format!("refused: {error:?}")),
        }
    }

    fn delete(&mut self, key: &Key, how: &[&str]) {
        let mut options = DeleteOptions::default();
        for word in how {
            match (*word, word.strip_prefix("grace=")) {
                (_, Some(seconds)) => options.grace_seconds = seconds.parse().ok(),
                ("orphan", _) => options.propagation = Some(Propagation::Orphan),
                ("foreground", _) => options.propagation = Some(Propagation::Foreground),
                (other, _) => panic!("unknown delete option: {other}"),
            }
        }
        self.request(Change::Delete { key: key.clone(), options });
    }

    /// Sends a request to the agent, and runs until shortly after its response.
    fn request(&mut self, change: Change) {
        self.next = self.next.next();
        let answers = self.output.len();
        self.machine.handle(Input::Request { id: self.next, request: Request::from(change) });
        let limit = self.machine.clock().mono.0 + Duration::from_secs(1);
        self.record_effects();
        while !self.output[answers..].iter().any(|line| line.starts_with("answer: ")) {
            if !self.machine.step(limit) {
                return self.output.push("answer: none".into());
            }
            self.record_effects();
        }
        self.wait(SETTLE_TIME);
    }

    fn wait(&mut self, time: Duration) {
        let limit = self.machine.clock().mono.0 + time;
        while self.machine.step(limit) {
            self.record_effects();
        }
    }

    fn show(&mut self, kind: &'static Kind, namespace: Option<&str>) {
        let view = self.machine.view();
        let shown = |entry| if *kind == kinds::EVENT { Some(show::event(entry)) } else { show::line(entry) };
        let mut lines: Vec<_> = view.list(kind, namespace).filter_map(|entry| shown(entry)).collect();
        lines = lines.into_iter().map(|line| self.names.short(&line)).collect();
        lines.sort();
        self.output.extend(lines);
    }

    // -- the host ---------------------------------------------------------------------------------------------

    fn start(&mut self) {
        self.machine.start();
        // The restarted agent's history begins with the disk's contents, which are already recorded.
        self.seen = Revision(0);
        self.record_effects();
    }

    fn docker(&mut self, words: &[&str]) {
        let now = self.machine.clock();
        let docker = &mut self.machine.docker;
        match words {
            ["image", name, how @ ..] => docker.set_image(*name, image(how)),
            ["sick", name] => docker.set_healthy(name, false),
            ["well", name] => docker.set_healthy(name, true),
            ["kill", pod] => {
                let id = running(&self.machine, &self.names.real(pod)).unwrap_or_else(|| panic!("{pod} does not run"));
                self.machine.docker.kill(now, &id);
            }
            ["down"] => docker.stop_daemon(now, false),
            ["down", "live-restore"] => docker.stop_daemon(now, true),
            ["up"] => docker.start_daemon(now),
            ["ps"] => self.ps(),
            _ => panic!("unknown docker command: {words:?}"),
        }
    }

    fn ps(&mut self) {
        for pod in self.machine.docker.listed() {
            for container in &pod.containers {
                let state = match &container.state {
                    ContainerState::Running { started } => {
                        format!("runs since {:.3}", self.since_the_start(started.0))
                    }
                    ContainerState::Exited(exit) => format!("exited {}", exit.code),
                    other => format!("{other:?}"),
                };
                let (pod, image) = (&pod.pod, &container.image);
                self.output
                    .push(format!("{}/{} {image} attempt {}: {state}", pod.name, container.name, container.attempt));
            }
        }
        self.output.sort_by_key(|line| self.names.short(line));
    }

    /// Converts a wall time to seconds since the start of the scenario.
    #[allow(clippy::cast_precision_loss, reason = "scenarios are short")]
    fn since_the_start(&self, wall: i64) -> f64 {
        let now = self.machine.clock();
        now.mono.0.as_secs_f64() - (now.wall.0 - wall) as f64 / 1e6
    }

    // -- the record -------------------------------------------------------------------------------------------

    /// Records the agent's snapshots and responses.
    fn record_effects(&mut self) {
        for (at, effect) in self.machine.take_effects() {
            match effect {
                Effect::Publish(view) => self.changes(at, &view),
                Effect::Answer { result: Ok(_), .. } => self.output.push("answer: done".into()),
                Effect::Answer { result: Err(rejected), .. } => self.output.push(format!("answer: {rejected}")),
                _ => {}
            }
        }
    }

    fn changes(&mut self, at: Duration, view: &Snapshot) {
        let mut events = Vec::new();
        for kind in KINDS {
            match view.events_since(kind, self.seen) {
                Ok(fresh) => events.extend(fresh.cloned()),
                // A restarted agent has no history before the present.
                Err(_) => return self.compare(at, view),
            }
        }
        events.sort_by_key(|event| event.revision);
        self.seen = view.revision();
        for event in events {
            match &event.new {
                Some(entry) if *entry.key.kind == kinds::EVENT => self.record_line(at, &show::event(entry)),
                Some(entry) => {
                    self.names.register(entry);
                    let Some(line) = show::line(entry) else { continue };
                    if self.last_lines.insert(entry.key.clone(), line.clone()).as_ref() != Some(&line) {
                        self.record_line(at, &line);
                    }
                }
                None => {
                    if self.last_lines.remove(event.key()).is_some()
                        && let Some(old) = &event.old
                    {
                        self.record_line(at, &format!("{}: gone", show::title(old)));
                    }
                }
            }
        }
    }

    /// Records how the cluster differs from the last recorded state.
    fn compare(&mut self, at: Duration, view: &Snapshot) {
        self.seen = view.revision();
        let mut before = std::mem::take(&mut self.last_lines);
        for entry in view.all() {
            self.names.register(entry);
            let Some(line) = show::line(entry) else { continue };
            if before.remove(&entry.key).as_ref() != Some(&line) {
                self.record_line(at, &line);
            }
            self.last_lines.insert(entry.key.clone(), line);
        }
        for key in before.keys() {
            self.record_line(at, &format!("{key}: gone"));
        }
    }

    fn record_line(&mut self, at: Duration, line: &str) {
        self.output.push(format!("{:8.3} {line}", at.as_secs_f64()));
    }
}

fn running(machine: &Machine, pod: &str) -> Option<String> {
    let listed = machine.docker.listed();
    let found = listed.iter().find(|p| p.pod.name == pod)?;
    let runs = |state: &ContainerState| matches!(state, ContainerState::Running { .. });
    found.containers.iter().find(|c| runs(&c.state)).map(|c| c.id.clone())
}

fn image(how: &[&str]) -> Image {
    match how {
        [] => Image::default(),
        ["exits", after, code] => {
            let code = code.parse().expect("an exit code");
            let life = Life::Exit { after: duration(after), code, message: String::new() };
            Image { life, ..Image::default() }
        }
        ["stubborn"] => Image { life: Life::IgnoreTerm, ..Image::default() },
        ["missing"] => Image { life: Life::Missing, ..Image::default() },
        ["absent"] => Image { local: false, ..Image::default() },
        error => Image { local: false, pull_error: Some(error.join(" ")), ..Image::default() },
    }
}

fn kind_of(plural: &str) -> &'static Kind {
    KINDS.iter().find(|kind| kind.plural == plural).unwrap_or_else(|| panic!("no such kind: {plural}"))
}

fn duration(text: &str) -> Duration {
    let split = text.find(|c: char| !c.is_ascii_digit()).expect("a unit");
    let (number, unit) = text.split_at(split);
    let number: u64 = number.parse().expect("a number");
    match unit {
        "ms" => Duration::from_millis(number),
        "s" => Duration::from_secs(number),
        "m" => Duration::from_secs(60 * number),
        _ => panic!("no such unit of time: {unit}"),
    }
}
