//! Measures how much the real node writes to its disk, on virtual time: records, frames and rewrites of the write-ahead
//! log.

use std::time::Duration;

use serde_json::{Value, json};

use skein_base::ids::RequestId;
use skein_kubelet::fake::Image;
use skein_node::{Effect, Input, Request};
use skein_object::{Key, kinds, write};
use skein_state::store::{Change, Precondition, Rejected};

use crate::harness::Machine;

const DAY: f64 = 86_400.0;

/// A settled node that takes API requests.
pub struct Bench {
    pub machine: Machine,
    next: RequestId,
}

impl Bench {
    pub fn new() -> Self {
        let mut machine = Machine::new();
        for image in ["app:1", "app:2"] {
            machine.docker.set_image(image, Image::default());
        }
        machine.run(Duration::from_secs(10));
        Self { machine, next: RequestId(1) }
    }

    fn request(&mut self, change: Change) {
        self.next = self.next.next();
        self.machine.handle(Input::Request { id: self.next, request: Request::from(change) });
    }

    pub fn create(&mut self, key: &Key, object: Value) {
        let written = write::create_value(key.kind, &key.namespace, object).expect("it is valid");
        self.request(Change::Create { key: key.clone(), object: written.object });
        self.machine.run(Duration::from_millis(100));
        assert!(self.machine.view().get(key).is_some(), "{key} was not created");
    }

    fn update(&mut self, key: &Key, how: impl FnOnce(&mut Value)) {
        let entry = self.machine.view().get(key).cloned().expect("the object exists");
        let mut object = entry.value();
        how(&mut object);
        self.request(Change::Update { key: key.clone(), object, when: Precondition::unchanged(&entry) });
    }

    /// Runs an action and returns the bytes written during it.
    pub fn written(&mut self, what: impl FnOnce(&mut Self)) -> u64 {
        let written = |bench: &Self| bench.machine.files.written() + bench.machine.register_files.written();
        let before = written(self);
        what(self);
        written(self) - before
    }

    pub fn ready(&self, image: &str) -> usize {
        let pods = self.machine.view();
        let is = |pod: &Value| {
            let conditions = pod["status"]["conditions"].as_array();
            let ready = conditions.into_iter().flatten().any(|c| c["type"] == "Ready" && c["status"] == "True");
            pod["spec"]["containers"][0]["image"] == image && ready && pod["metadata"]["deletionTimestamp"].is_null()
        };
        pods.list(&kinds::POD, None).filter(|entry| is(&entry.value())).count()
    }

    pub fn run_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..600 {
            if done(self) {
                return;
            }
            self.machine.run(Duration::from_secs(1));
        }
        panic!("timed out waiting for {what}; ready: {} and {}", self.ready("app:1"), self.ready("app:2"));
    }
}

pub fn deployment(replicas: u64) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default"},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "web", "image": "app:1"}]},
            },
        },
    })
}

#[test]
fn failing_disk_rejects_writes_and_sets_disk_pressure() {
    let mut bench = Bench::new();
    let answers = |bench: &mut Bench| -> Vec<Result<(), Rejected>> {
        let effects = bench.machine.take_effects().into_iter();
        effects
            .filter_map(|(_, effect)| match effect {
                Effect::Answer { result, .. } => Some(result.map(drop)),
                _ => None,
            })
            .collect()
    };
    let map = |name: &str| {
        let object =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "default"}});
        Change::Create { key: Key::new(&kinds::CONFIG_MAP, "default", name), object }
    };
    let pressure = |bench: &Bench| {
        let node = bench.machine.view().get(&Key::cluster(&kinds::NODE, "n1")).expect("the node exists").value();
        let conditions = node["status"]["conditions"].as_array().cloned().unwrap_or_default();
        conditions.into_iter().find(|c| c["type"] == "DiskPressure").map(|c| c["status"].clone())
    };
    assert_eq!(pressure(&bench), Some("False".into()));
    answers(&mut bench);
    // One write is in flight when the disk fails, and one comes later.
    bench.request(map("on-its-way"));
    bench.machine.handle(Input::Disk { error: Some("it is full".into()) });
    bench.request(map("later"));
    let refused = answers(&mut bench);
    let full = |r: &Result<(), Rejected>| matches!(r, Err(Rejected::Unavailable { message }) if message.contains("it is full"));
    assert!(refused.len() == 2 && refused.iter().all(full), "{refused:?}");
    assert_eq!(pressure(&bench), Some("True".into()));
    bench.machine.handle(Input::Disk { error: None });
    bench.request(map("afterwards"));
    bench.machine.run(Duration::from_secs(3));
    assert_eq!(answers(&mut bench).len(), 1);
    assert_eq!(pressure(&bench), Some("False".into()));
    let there = |name: &str| bench.machine.view().get(&Key::new(&kinds::CONFIG_MAP, "default", name)).is_some();
    assert!(there("afterwards") && there("on-its-way") && !there("later"));
}

#[test]
fn an_idle_node_with_pods_writes_nothing() {
    let mut bench = Bench::new();
    bench.create(&Key::new(&kinds::DEPLOYMENT, "default", "web"), deployment(10));
    bench.run_until("10 pods", |bench| bench.ready("app:1") == 10);
    bench.machine.run(Duration::from_secs(60));
    let written = bench.written(|bench| bench.machine.run(Duration::from_secs(600)));
    assert_eq!(written, 0, "bytes in ten minutes");
}

#[test]
fn a_rolling_update_writes_little_for_each_pod() {
    rolling_update(20);
}

#[test]
#[ignore = "long: 100 pods"]
fn long_a_rolling_update_of_a_hundred_pods_writes_under_5_mb() {
    rolling_update(100);
}

/// Checks that a rolling update writes at most 50 kB per pod, which is 5 MB for 100.
fn rolling_update(pods: usize) {
    let mut bench = Bench::new();
    let key = Key::new(&kinds::DEPLOYMENT, "default", "web");
    bench.create(&key, deployment(pods as u64));
    bench.run_until("all pods", |bench| bench.ready("app:1") == pods);
    let written = bench.written(|bench| {
        bench.update(&key, |object| object["spec"]["template"]["spec"]["containers"][0]["image"] = "app:2".into());
        bench.run_until("the update", |bench| bench.ready("app:2") == pods && bench.ready("app:1") == 0);
        bench.machine.run(Duration::from_secs(60));
    });
    println!("rolling update of {pods} pods: {written} bytes, {} a pod", written / pods as u64);
    assert!(written < 50_000 * pods as u64, "{written} bytes");
}

#[test]
fn a_lease_renewed_every_two_seconds_writes_little() {
    assert!(renew(300) < 10e6);
}

#[test]
#[ignore = "long: a day of renewals"]
fn long_a_lease_renewed_for_a_day_writes_under_10_mb() {
    assert!(renew(43_200) < 10e6);
}

/// Renews a Lease `times` times, and returns the bytes that a day of renewals would write. Their times are far from
/// the node's clock, so they are durable.
fn renew(times: u32) -> f64 {
    let mut bench = Bench::new();
    let key = Key::new(&kinds::LEASE, "default", "operator");
    let lease = |n: u32| format!("2027-01-15T{:02}:{:02}:{:02}.{:06}Z", n / 1_800 % 24, n / 30 % 60, n * 2 % 60, n);
    bench.create(
        &key,
        json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": "operator", "namespace": "default"},
            "spec": {"holderIdentity": "operator-7d4b9c6f5-x2x4v", "leaseDurationSeconds": 15, "renewTime": lease(0)},
        }),
    );
    let written = bench.written(|bench| {
        for n in 1..=times {
            bench.update(&key, |object| object["spec"]["renewTime"] = lease(n).into());
            bench.machine.run(Duration::from_secs(2));
        }
    });
    let each = written as f64 / f64::from(times);
    let day = each * DAY / 2.0;
    println!("a Lease renewed {times} times: {each:.0} bytes each, {:.1} MB a day", day / 1e6);
    day
}
