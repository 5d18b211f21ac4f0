//! Simulated users, who create, scale and delete objects and remember which writes were acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{Rng, RngExt};
use serde::Deserialize;
use serde_json::{Value, json};

use skein_base::ids::{RequestId, Uid};
use skein_node::Request;
use skein_object::{Key, hold, kinds, write};
use skein_state::store::{Change, Committed, DeleteOptions, Precondition, Rejected, Snapshot};

/// The desired state of an object: a number (a ConfigMap's value or a Deployment's replicas), or `None` for absence.
pub type DesiredValue = Option<i64>;

/// The values that one object may have.
#[derive(Clone, Debug, Default)]
pub struct ExpectedState {
    /// The last acknowledged value.
    pub acknowledged: DesiredValue,
    /// Later values whose requests got no response, and may or may not have been applied.
    pub unanswered: Vec<DesiredValue>,
}

impl ExpectedState {
    /// Returns whether the object may have the value `found`.
    pub fn allows(&self, found: DesiredValue) -> bool {
        self.acknowledged == found || self.unanswered.contains(&found)
    }
}

/// All users of a run.
#[derive(Default)]
pub struct Users {
    /// Name prefix of all objects that these users write.
    pub prefix: String,
    /// The expected state of every object ever written.
    pub known: BTreeMap<Key, ExpectedState>,
    /// Uids of objects whose deletion was acknowledged.
    pub dead: BTreeSet<Uid>,
    /// Requests that have no response yet.
    pub in_flight: BTreeMap<RequestId, (Key, DesiredValue)>,
    /// The last request id used.
    pub next: RequestId,
}

/// The outcome of a request.
pub enum WriteOutcome {
    /// The write was applied.
    Acknowledged,
    /// The write was rejected and changed nothing.
    Refused,
}

impl Users {
    /// Generates a random request. Returns `None` if the picked object is busy or there is nothing to do.
    pub fn act(&mut self, random: &mut StdRng, view: &Snapshot) -> Option<(RequestId, Request, String)> {
        let key = pick_key(random, &self.prefix);
        if self.is_busy(&key) {
            return None;
        }
        let present = view.get(&key);
        let desired: DesiredValue = (random.random_range(0..4) > 0).then(|| random.random_range(0..4));
        let change = match (present, desired) {
            (None, None) => return None,
            (None, Some(n)) => create(&key, n),
            (Some(entry), Some(n)) => {
                let mut object = entry.value();
                set(&key, &mut object, n);
                Change::Update { key: key.clone(), object, when: Precondition::unchanged(entry) }
            }
            (Some(entry), None) => {
                let options = DeleteOptions { when: Precondition::same(entry), ..DeleteOptions::default() };
                Change::Delete { key: key.clone(), options }
            }
        };
        self.next = self.next.next();
        self.in_flight.insert(self.next, (key.clone(), desired));
        Some((self.next, Request::from(change), format!("user: {key} = {desired:?}")))
    }

    /// Generates a request to delete a random pod.
    pub fn delete_pod(&mut self, random: &mut StdRng, view: &Snapshot) -> Option<(RequestId, Request, String)> {
        let pods: Vec<_> = view.list(&kinds::POD, None).filter(|p| !p.terminating).collect();
        let pod = pods.get(random.next_u32() as usize % pods.len().max(1))?;
        self.next = self.next.next();
        let options = DeleteOptions { when: Precondition::same(pod), grace_seconds: Some(1), propagation: None };
        let change = Change::Delete { key: pod.key.clone(), options };
        Some((self.next, Request::from(change), format!("user: delete {}", pod.key)))
    }

    /// Records a response. Returns `None` if the request is not tracked.
    pub fn on_response(&mut self, id: RequestId, result: &Result<Committed, Rejected>) -> Option<WriteOutcome> {
        let (key, desired) = self.in_flight.remove(&id)?;
        let known = self.known.entry(key).or_default();
        match result {
            Ok(committed) => {
                *known = ExpectedState { acknowledged: desired, unanswered: Vec::new() };
                if committed.removed {
                    self.dead.insert(committed.entry.uid);
                }
                Some(WriteOutcome::Acknowledged)
            }
            Err(_) => Some(WriteOutcome::Refused),
        }
    }

    /// Returns whether a request for `key` is in flight, in which case the snapshot may be ahead of the response.
    pub fn is_busy(&self, key: &Key) -> bool {
        self.in_flight.values().any(|(k, _)| k == key)
    }

    /// Handles an agent crash: requests without a response may have been applied.
    pub fn agent_died(&mut self) {
        for (_, (key, desired)) in std::mem::take(&mut self.in_flight) {
            self.known.entry(key).or_default().unanswered.push(desired);
        }
    }
}

/// Reads an object's current value.
pub fn read_value(view: &Snapshot, key: &Key) -> DesiredValue {
    let entry = view.get(key).filter(|e| !e.terminating)?;
    let PartialObject { spec, data } = serde_json::from_slice(&entry.json.get()).ok()?;
    if key.kind == &kinds::DEPLOYMENT { spec.replicas } else { data.n?.parse().ok() }
}

/// The fields that users read. Parsing only these is faster, and reads are frequent.
#[derive(Deserialize)]
struct PartialObject {
    #[serde(default)]
    spec: Spec,
    #[serde(default)]
    data: Data,
}

#[derive(Default, Deserialize)]
struct Spec {
    replicas: Option<i64>,
}

#[derive(Default, Deserialize)]
struct Data {
    n: Option<String>,
}

fn pick_key(random: &mut StdRng, prefix: &str) -> Key {
    if random.random_bool(0.4) {
        Key::new(&kinds::DEPLOYMENT, "default", format!("{prefix}d{}", random.random_range(0..3)))
    } else {
        Key::new(&kinds::CONFIG_MAP, "default", format!("{prefix}c{}", random.random_range(0..5)))
    }
}

fn create(key: &Key, n: i64) -> Change {
    let mut object = if key.kind == &kinds::DEPLOYMENT { deployment(&key.name) } else { config_map(&key.name) };
    set(key, &mut object, n);
    let written = write::create_value(key.kind, &key.namespace, object).expect("valid manifest");
    Change::Create { key: key.clone(), object: written.object }
}

fn set(key: &Key, object: &mut Value, n: i64) {
    if key.kind == &kinds::DEPLOYMENT {
        object["spec"]["replicas"] = n.into();
    } else {
        object["data"]["n"] = n.to_string().into();
    }
}

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {}})
}

/// Builds a Deployment. One in three has pods that must never run twice.
fn deployment(name: &str) -> Value {
    let partition = if name.ends_with("d2") { hold::HOLD } else { hold::RUN };
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": name, "annotations": {hold::PARTITION: partition}},
        "spec": {
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"terminationGracePeriodSeconds": 2,
                    "containers": [{"name": "main", "image": "app:1", "imagePullPolicy": "IfNotPresent"}]},
            },
        },
    })
}
