//! Scalability tests: the cost of a change must not grow with the cluster. Counts the entries that the node visits for
//! one change, with few objects and with ten times as many.

use std::time::Duration;

use serde_json::{Value, json};

use skein_base::ids::RequestId;
use skein_kubelet::fake::Image;
use skein_node::{Input, Request};
use skein_object::{Key, Kind, kinds, write};
use skein_state::store::{Change, Precondition, visits};

use crate::harness::Machine;

/// Extra visits allowed with ten times the objects: trees are deeper, and periodic work falls at other times.
const SLACK: u64 = 40;

/// A node with many objects that are unrelated to the change under test.
struct Crowd {
    machine: Machine,
    next: RequestId,
}

impl Crowd {
    /// Creates `sets` groups of about ten objects: Deployments with their ReplicaSets and pods, Services with their
    /// slices, ConfigMaps and disruption budgets.
    fn new(sets: usize) -> Self {
        let mut machine = Machine::new();
        machine.docker.set_image("app:1", Image::default());
        machine.run(Duration::from_secs(10));
        let mut crowd = Self { machine, next: RequestId(1) };
        for n in 0..sets {
            let name = format!("crowd-{n}");
            // Their pods are unschedulable and stay pending.
            let spec = json!({"nodeSelector": {"there": "none"}});
            crowd.create(&kinds::DEPLOYMENT, &name, deployment(&name, spec));
            crowd.create(&kinds::SERVICE, &name, service(&name));
            crowd.create(&kinds::CONFIG_MAP, &name, json!({"data": {"a": "b"}}));
            let budget = json!({"spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": name}}}});
            crowd.create(&kinds::POD_DISRUPTION_BUDGET, &name, budget);
            crowd.machine.run(Duration::from_millis(10));
        }
        crowd.machine.run(Duration::from_secs(30));
        let pods = crowd.machine.view().list(&kinds::POD, None).count();
        assert_eq!(pods, sets, "every Deployment has its pod");
        crowd
    }

    fn request(&mut self, change: Change) {
        self.next = self.next.next();
        self.machine.handle(Input::Request { id: self.next, request: Request::from(change) });
    }

    fn create(&mut self, kind: &'static Kind, name: &str, object: Value) {
        let written = write::create_value(kind, "default", named(kind, name, object)).expect("it is valid");
        self.request(Change::Create { key: Key::new(kind, "default", name), object: written.object });
    }

    fn update(&mut self, kind: &'static Kind, name: &str, how: impl FnOnce(&mut Value)) {
        let entry = self.machine.view().get(&Key::new(kind, "default", name)).cloned().expect("the object exists");
        let mut object = entry.value();
        how(&mut object);
        self.request(Change::Update { key: entry.key.clone(), object, when: Precondition::unchanged(&entry) });
    }

    /// Runs an action and the following five seconds. Returns the number of entries visited.
    fn cost(&mut self, what: impl FnOnce(&mut Self)) -> u64 {
        let before = visits();
        what(self);
        self.machine.run(Duration::from_secs(5));
        visits() - before
    }
}

fn named(kind: &Kind, name: &str, mut object: Value) -> Value {
    object["apiVersion"] = kind.api_version().into();
    object["kind"] = kind.kind.into();
    object["metadata"]["name"] = name.into();
    object["metadata"]["namespace"] = "default".into();
    object
}

fn deployment(app: &str, mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "main", "image": "app:1", "imagePullPolicy": "IfNotPresent"}]);
    json!({"spec": {"selector": {"matchLabels": {"app": app}},
        "template": {"metadata": {"labels": {"app": app}}, "spec": spec}}})
}

fn service(app: &str) -> Value {
    json!({"spec": {"selector": {"app": app}, "ports": [{"port": 80}]}})
}

/// Returns the cost of each change in the presence of `sets` groups of other objects.
fn costs(sets: usize) -> Vec<(&'static str, u64)> {
    let mut crowd = Crowd::new(sets);
    let running = |crowd: &Crowd| {
        crowd.machine.view().on_node("n1").filter(|pod| pod.phase.as_deref() == Some("Running")).count()
    };
    let mut costs = vec![("five idle seconds", crowd.cost(|_| {}))];
    costs.push((
        "a Deployment up to its running pod",
        crowd.cost(|crowd| {
            crowd.create(&kinds::DEPLOYMENT, "web", deployment("web", json!({"enableServiceLinks": false})));
        }),
    ));
    assert_eq!(running(&crowd), 1);
    costs.push(("a Service", crowd.cost(|crowd| crowd.create(&kinds::SERVICE, "web", service("web")))));
    costs.push((
        "a ConfigMap",
        crowd.cost(|crowd| crowd.create(&kinds::CONFIG_MAP, "web", json!({"data": {"a": "b"}}))),
    ));
    let about = json!({"involvedObject": {"kind": "Pod", "namespace": "default", "name": "web"}, "reason": "Test"});
    costs.push(("an Event", crowd.cost(|crowd| crowd.create(&kinds::EVENT, "web", about))));
    let scale = |crowd: &mut Crowd| crowd.update(&kinds::DEPLOYMENT, "web", |web| web["spec"]["replicas"] = 2.into());
    costs.push(("a Deployment's scale", crowd.cost(scale)));
    assert_eq!(running(&crowd), 2);
    costs.push((
        "a pod's status",
        crowd.cost(|crowd| {
            let view = crowd.machine.view();
            let pod = view.on_node("n1").next().expect("one runs");
            let mut status = pod.value()["status"].take();
            status["conditions"][0]["message"] = "changed".into();
            crowd.request(Change::Status { key: pod.key.clone(), status, when: Precondition::default() });
        }),
    ));
    let node = Key::cluster(&kinds::NODE, "n1");
    costs.push((
        "a node's label",
        crowd.cost(|crowd| {
            let entry = crowd.machine.view().get(&node).cloned().expect("the node exists");
            let mut object = entry.value();
            object["metadata"]["labels"]["colour"] = "red".into();
            crowd.request(Change::Update { key: node.clone(), object, when: Precondition::unchanged(&entry) });
        }),
    ));
    costs.push((
        "a pod's deletion",
        crowd.cost(|crowd| {
            let key = crowd.machine.view().on_node("n1").next().expect("one runs").key.clone();
            crowd.request(Change::Delete { key, options: skein_state::store::DeleteOptions::default() });
        }),
    ));
    costs
}

fn assert_same_cost(few: usize, many: usize) {
    let (few, many) = (costs(few), costs(many));
    let grown: Vec<_> = few.iter().zip(&many).filter(|(few, many)| many.1 > few.1 + few.1 / 4 + SLACK).collect();
    assert!(grown.is_empty(), "these costs grow with the number of objects: {grown:#?}\nof {few:#?}\n{many:#?}");
    println!("{few:?}\n{many:?}");
}

#[test]
fn change_cost_is_independent_of_object_count() {
    assert_same_cost(10, 100);
}

/// Compares a thousand objects with ten thousand. Visits are counted only in unoptimized builds.
#[cfg(debug_assertions)]
#[test]
#[ignore = "long: ten thousand objects"]
fn long_one_change_costs_the_same_with_ten_thousand_objects() {
    assert_same_cost(100, 1_000);
}

/// A leader's death changes why pods are unschedulable. Without a rate limit, its successor would write to all of them
/// at once.
#[test]
fn new_leader_updates_unschedulable_reasons_gradually() {
    const PODS: usize = 300;
    let mut crowd = Crowd::new(0);
    for n in 0..PODS {
        let spec = json!({"nodeSelector": {"there": "none"}, "containers": [{"name": "main", "image": "app:1"}]});
        crowd.create(&kinds::POD, &format!("p{n}"), json!({"spec": spec}));
    }
    crowd.machine.run(Duration::from_secs(1));
    let node = crowd.machine.view().get(&Key::cluster(&kinds::NODE, "n1")).cloned().expect("the node exists");
    let mut object = node.value();
    object["spec"]["unschedulable"] = true.into();
    crowd.request(Change::Update { key: node.key.clone(), object, when: Precondition::unchanged(&node) });
    crowd.machine.run(Duration::from_millis(10));
    crowd.machine.crash(0);
    crowd.machine.start();

    let updated = |crowd: &Crowd| {
        let view = crowd.machine.view();
        let reasons =
            view.list(&kinds::POD, None).map(|pod| pod.value()["status"]["conditions"][0]["message"].to_string());
        reasons.filter(|reason| reason.contains("were unschedulable")).count()
    };
    crowd.machine.run(Duration::from_secs(2));
    assert!((1..PODS).contains(&updated(&crowd)), "{} are updated", updated(&crowd));
    crowd.machine.run(Duration::from_secs(90));
    assert_eq!(updated(&crowd), PODS);
}
