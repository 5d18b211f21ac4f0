//! Chaos tests with a faulty runtime and agent crashes: no container runs twice, and all pods converge.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use skein_object::keys;

use crate::action::{ContainerState, ListedContainer, PodStep};
use crate::fake::{Image, Knobs, Latency};

use super::harness::Harness;

fn spec(init: bool) -> serde_json::Value {
    let mut spec = json!({"terminationGracePeriodSeconds": 3, "containers": [
        {"name": "web", "image": "web:1"}, {"name": "far", "image": "far:1"}]});
    if init {
        spec["initContainers"] = json!([{"name": "proxy", "image": "web:2", "restartPolicy": "Always"}]);
    }
    spec
}

/// Runs the random scenario for `seed` and returns how often each fault was injected.
fn run_scenario(seed: u64) -> BTreeMap<&'static str, u64> {
    let mut rng = StdRng::seed_from_u64(seed);
    // Raise the crash and duplicate rates: a late event of a dead run must not affect its successor.
    let duplicate_delay = Latency(Duration::from_millis(100), Duration::from_secs(20));
    let mut harness = Harness::with_faults(
        seed,
        Knobs { crash: 150, vanish: 50, duplicate: 400, duplicate_delay, ..Knobs::faulty() },
    );
    harness.fake.set_image("far:1", Image { local: false, ..Image::default() });
    let mut alive = Vec::new();
    let (mut down, mut lost) = (false, false);
    for n in 0..40 {
        match rng.random_range(0..10) {
            0..3 => {
                let name = format!("pod-{n}");
                harness.pod(&name, spec(n % 2 == 0));
                // These start their containers again, so a late event has the ID of the present run.
                if n % 3 == 0 {
                    harness.edit(&name, |pod| pod["metadata"]["labels"] = json!({keys::COMPOSE_SERVICE: "web"}));
                }
                alive.push(name);
            }
            3 if !alive.is_empty() => {
                let name = alive.remove(rng.random_range(0..alive.len()));
                if harness.view.get(&super::harness::key(&name)).is_some() {
                    harness.delete(&name, 3);
                }
            }
            4 if !alive.is_empty() => {
                let name = alive.remove(rng.random_range(0..alive.len()));
                harness.force_delete(&name);
            }
            5 => {
                harness.kill_agent();
                if rng.random_bool(0.3) {
                    harness.revert_statuses();
                    lost = true;
                }
                harness.restart_agent(Duration::from_millis(rng.random_range(0..5_000)));
            }
            6 if !down => {
                harness.fake.stop_daemon(harness.now(), rng.random_bool(0.5));
                down = true;
            }
            7 if down => {
                harness.fake.start_daemon(harness.now());
                down = false;
            }
            _ => harness.save_statuses(),
        }
        harness.run(Duration::from_millis(rng.random_range(0..10_000)));
        addresses_are_unique(&harness);
    }
    heal(&mut harness);
    assert_eq!(harness.fake.overlaps(), [""; 0], "seed {seed}");
    // An attempt that was recorded only in a lost status may be repeated.
    assert!(lost || harness.fake.repeats().is_empty(), "seed {seed}: {:?}", harness.fake.repeats());
    assert_converged(&mut harness, &alive, seed);
    harness.fake.faults().clone()
}

fn addresses_are_unique(harness: &Harness) {
    let listed = harness.fake.listed();
    let mut addresses: Vec<_> = listed.iter().filter_map(|p| p.sandbox.as_ref()?.address).collect();
    let all = addresses.len();
    addresses.sort();
    addresses.dedup();
    assert_eq!(addresses.len(), all, "an address was allocated twice: {listed:?}");
}

fn heal(harness: &mut Harness) {
    harness.fake.start_daemon(harness.now());
    harness.fake.set_knobs(Knobs::default());
    // Long enough for late crashes, hanging calls and the longest backoffs.
    harness.secs(1_500);
}

fn assert_converged(harness: &mut Harness, alive: &[String], seed: u64) {
    for name in alive {
        let status = harness.status(name);
        assert_eq!(status["phase"], "Running", "seed {seed} {name}: {status:#}");
        assert_eq!(harness.condition(name, "Ready")["status"], "True", "seed {seed} {name}: {status:#}");
    }
    for pod in harness.fake.listed() {
        assert!(pod.sandbox.is_some(), "seed {seed}: {pod:#?}");
        let statuses = harness.status(&pod.pod.name);
        for status in ["containerStatuses", "initContainerStatuses"].map(|list| statuses[list].as_array().cloned()) {
            for status in status.into_iter().flatten() {
                let published_id = status["containerID"].as_str().unwrap_or_default().trim_start_matches("docker://");
                let alive = |c: &ListedContainer| matches!(c.state, ContainerState::Running { .. });
                let found = pod.containers.iter().find(|c| c.id == published_id && alive(c));
                assert!(found.is_some(), "seed {seed}: {status:#} is not there: {pod:#?}");
            }
        }
    }
    let mut listed: Vec<String> = harness.fake.listed().into_iter().map(|p| p.pod.name).collect();
    let mut expected = alive.to_vec();
    listed.sort();
    expected.sort();
    assert_eq!(listed, expected, "seed {seed}: exactly the desired pods run");
    harness.clear();
    harness.secs(600);
    let steps: Vec<&PodStep> = harness.steps();
    assert_eq!((steps.len(), harness.statuses.len()), (0, 0), "seed {seed}: not quiet: {steps:?}");
}

#[test]
fn converges_after_random_faults() {
    let mut faults = BTreeMap::new();
    for seed in 0..60 {
        for (fault, times) in run_scenario(seed) {
            *faults.entry(fault).or_insert(0) += times;
        }
    }
    for fault in [
        "agent crash",
        "daemon down",
        "failed step",
        "hanging call",
        "container crashed",
        "container vanished",
        "sandbox died",
        "repeated report",
    ] {
        assert!(faults.get(fault).is_some_and(|times| *times > 0), "{fault} never happened: {faults:?}");
    }
}

#[test]
fn same_seed_is_deterministic() {
    let trace = |seed| {
        let mut harness = Harness::with_faults(seed, Knobs::faulty());
        for n in 0..5 {
            harness.pod(&format!("pod-{n}"), spec(true));
            harness.secs(20);
        }
        harness.restart_agent(Duration::from_secs(1));
        harness.secs(60);
        (harness.actions, harness.statuses, harness.notes)
    };
    assert_eq!(trace(3), trace(3));
}
