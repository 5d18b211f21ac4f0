//! Helpers for scenarios without users or random faults, in which a single event is measured.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::RngExt;
use serde_json::{Value, json};

use skein_base::ids::{RequestId, Uid};
use skein_kubelet::fake::Knobs;
use skein_node::{Input, Node, Request};
use skein_object::{Key, kinds, write};
use skein_state::store::{Change, Entry};

use crate::invariants::kept::is_ready;
use crate::world::{SimConfig, World};

/// Name of the test app.
const APP: &str = "web";

/// All pods, with their nodes.
pub type Pods = BTreeMap<Uid, Option<String>>;

/// Creates a cluster of `count` hosts that runs an app with a Service and two ready replicas per host.
pub fn with_pods(seed: u64, count: usize) -> World {
    let mut world = World::of(seed, SimConfig::default(), count);
    world.faults_enabled = false;
    for host in &mut world.hosts {
        host.docker.set_knobs(Knobs::default());
    }
    pass(&mut world, 15_000);
    deploy(&mut world);
    world
}

/// Runs an app with a Service and two ready replicas per host.
pub fn deploy(world: &mut World) {
    let replicas = 2 * world.hosts.len();
    let labels = json!({"app": APP});
    let template = json!({"metadata": {"labels": labels}, "spec": {
        "containers": [{"name": "main", "image": "app:1"}]}});
    let spec = json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
    create(world, &Key::new(&kinds::DEPLOYMENT, "default", APP), json!({"spec": spec}));
    let spec = json!({"selector": labels, "ports": [{"port": 80}]});
    create(world, &Key::new(&kinds::SERVICE, "default", APP), json!({"spec": spec}));
    wait(world, 30_000, |world| in_full_service(world, replicas));
    // Let the remaining startup writes replicate.
    pass(world, 10_000);
}

/// Creates an object through the first host.
pub fn create(world: &mut World, key: &Key, mut object: Value) {
    object["apiVersion"] = key.kind.api_version().into();
    object["kind"] = key.kind.kind.into();
    object["metadata"] = json!({"name": key.name, "namespace": key.namespace});
    let written = write::create_value(key.kind, &key.namespace, object).expect("valid object");
    let request = Request::from(Change::Create { key: key.clone(), object: written.object });
    world.deliver(0, Input::Request { id: RequestId(1 << 40), request }).expect("invariants hold");
}

/// Advances the simulation by `millis` milliseconds.
pub fn pass(world: &mut World, millis: u64) {
    world.run_until(world.now + Duration::from_millis(millis)).expect("invariants hold");
}

/// Waits until `condition` holds and returns how long that took.
///
/// # Panics
/// Panics if it does not hold within `timeout_ms` milliseconds.
pub fn wait(world: &mut World, timeout_ms: u64, condition: impl Fn(&World) -> bool) -> Duration {
    let since = world.now;
    while !condition(world) {
        assert!(world.now < since + Duration::from_millis(timeout_ms), "not within {timeout_ms} ms");
        pass(world, 20);
    }
    world.now - since
}

/// Returns the time until [`in_full_service`] holds continuously for 30 seconds.
///
/// # Panics
/// Panics if that does not start within `timeout_ms` milliseconds.
pub fn wait_until_stable(world: &mut World, timeout_ms: u64, replicas: usize) -> Duration {
    let (since, mut last) = (world.now, world.now);
    // The check parses every pod, so it is repeated only when something that it reads has changed.
    let inputs = |host: &crate::host::Host| {
        (host.node.is_some(), host.view.revision(), host.routes.clone(), host.docker.running().collect::<Vec<_>>())
    };
    let (mut checked, mut is_serving) = (Vec::new(), false);
    while world.now < last + Duration::from_secs(30) {
        let current: Vec<_> = world.hosts.iter().map(inputs).collect();
        if current != checked {
            (checked, is_serving) = (current, in_full_service(world, replicas));
        }
        if !is_serving {
            last = world.now;
        }
        assert!(last <= since + Duration::from_millis(timeout_ms), "not within {timeout_ms} ms");
        pass(world, 20);
    }
    last - since
}

/// Returns whether every live host sees all live hosts as ready, sees `replicas` ready pods on them that really run,
/// and routes to exactly those pods.
pub fn in_full_service(world: &World, replicas: usize) -> bool {
    let containers: BTreeSet<Uid> = world.hosts.iter().flat_map(|host| host.docker.running()).collect();
    let up: Vec<&str> = world.hosts.iter().filter(|host| host.node.is_some()).map(|host| host.name()).collect();
    world.hosts.iter().filter(|host| host.node.is_some()).all(|host| {
        let nodes = host.view.list(&kinds::NODE, None).filter(|node| up.contains(&node.key.name.as_str()));
        let pods: Vec<&Entry> = host.view.list(&kinds::POD, None).filter(|pod| runs(pod, &up)).map(|p| &**p).collect();
        let service = format!("default/{APP}:");
        let mut listeners = host.routes.listeners.values().filter(|to| to.service.starts_with(&service));
        let routed = listeners.next().is_some_and(|to| {
            let reached = |pod: &&Entry| pod.value()["status"]["podIP"].as_str().map(str::to_owned);
            let mut wanted: Vec<String> = pods.iter().filter_map(reached).collect();
            let mut endpoints: Vec<String> = to.endpoints.iter().map(|to| to.address.ip().to_string()).collect();
            wanted.sort();
            endpoints.sort();
            wanted == endpoints
        });
        let real = pods.iter().all(|pod| containers.contains(&pod.uid));
        routed && real && pods.len() == replicas && nodes.filter(|node| is_ready(&node.value())).count() == up.len()
    })
}

fn runs(pod: &Entry, up: &[&str]) -> bool {
    !pod.terminating && pod.node.as_deref().is_some_and(|node| up.contains(&node)) && is_ready(&pod.value())
}

/// Returns the pods that `host` sees, with their nodes.
pub fn pods(world: &World, host: usize) -> Pods {
    world.hosts[host].view.list(&kinds::POD, None).map(|pod| (pod.uid, pod.node.clone())).collect()
}

/// Cuts a host's power. Peers get no reset, and its containers stop.
pub fn cut_power(world: &mut World, host: usize) {
    world.isolate(host);
    world.kill(host).expect("invariants hold");
    world.keep_down(host);
    let machine = &mut world.hosts[host];
    machine.powered_off = true;
    let now = machine.clock(world.now);
    machine.docker.stop_daemon(now, false);
    machine.docker_up = false;
    // The pod fencer's deadlines do not survive a reboot.
    machine.deadlines.clear();
}

/// Returns whether all live hosts see `host` as unreachable.
pub fn is_unreachable(world: &World, host: usize) -> bool {
    let node = Key::cluster(&kinds::NODE, world.hosts[host].name());
    let sees_unreachable = |other: &crate::host::Host| {
        let object = other.view.get(&node).map(|node| node.value()).unwrap_or_default();
        let conditions = object["status"]["conditions"].as_array();
        conditions.is_some_and(|all| all.iter().any(|c| c["type"] == "Ready" && c["status"] == "Unknown"))
    };
    world.hosts.iter().filter(|other| other.node.is_some()).all(sees_unreachable)
}

/// Returns the host indexes in random order.
pub fn shuffled(world: &mut World) -> Vec<usize> {
    let mut order: Vec<usize> = (0..world.hosts.len()).collect();
    for last in (1..order.len()).rev() {
        order.swap(last, world.random.random_range(0..=last));
    }
    order
}

/// Returns the leader's host index.
pub fn leader(world: &World) -> Option<usize> {
    world.hosts.iter().position(|host| host.node.as_ref().and_then(Node::leads).is_some())
}

/// Prints and returns the median, 99th percentile and maximum of `times`.
pub fn print(what: &str, times: &mut [Duration]) -> [Duration; 3] {
    times.sort_unstable();
    let at = |share: usize| times[(times.len() * share).div_ceil(100) - 1];
    let [median, high, worst] = [at(50), at(99), at(100)];
    println!("{what}, {} times: p50 {median:?}, p99 {high:?}, worst {worst:?}", times.len());
    [median, high, worst]
}
