//! Runs the runtime contract suite against a real dockerd in its own network namespace.
//!
//! Needs root, dockerd and a static busybox. Each outer test sets up the namespace and runs an inner test in it as a
//! new process, because a namespace is best entered before a process has threads. Under `testnet/engine podman` the
//! daemon is Podman.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod deferred;
mod driver;
mod equipment;
mod faulty_daemon;
mod host;
mod images;
mod network;
mod podman;
mod pods;
mod pulls;
mod registry;
mod secrets;
mod speed;

use std::time::Instant;

use skein_kubelet::contract::{SCENARIOS, Scenario};

use driver::DockerDriver;
use host::TestHost;

/// A Docker-specific scenario.
type DockerScenario = fn(&mut DockerDriver);

#[test]
fn docker_passes_the_contract() {
    TestHost::new().run("the_contract_inside");
}

#[test]
fn docker_connects_and_equips_pods() {
    TestHost::new().run("pods_inside");
}

#[test]
fn docker_pulls_images_and_adapts_to_its_host() {
    TestHost::new().run("images_inside");
}

/// Not part of CI, because the results depend on the machine's load.
#[test]
#[ignore = "a measurement: run it on a quiet machine"]
fn a_pod_starts_about_as_fast_as_by_hand() {
    TestHost::new().run("speed_inside");
}

#[test]
#[ignore = "run by docker_passes_the_contract"]
fn the_contract_inside() {
    run(SCENARIOS, |driver, scenario| scenario(driver));
}

#[test]
#[ignore = "run by docker_connects_and_equips_pods"]
fn pods_inside() {
    let of_engine = if host::is_podman() { podman::SCENARIOS } else { deferred::SCENARIOS };
    run(
        &[network::SCENARIOS, pods::SCENARIOS, of_engine, faulty_daemon::SCENARIOS, secrets::SCENARIOS].concat(),
        |driver, scenario| {
            scenario(driver);
        },
    );
}

#[test]
#[ignore = "run by docker_pulls_images_and_adapts_to_its_host"]
fn images_inside() {
    run(&[equipment::SCENARIOS, images::SCENARIOS, pulls::SCENARIOS].concat(), |driver, scenario| scenario(driver));
}

#[test]
#[ignore = "run by a_pod_starts_about_as_fast_as_by_hand"]
fn speed_inside() {
    run(&[("speed", speed::compare as DockerScenario)], |driver, scenario| scenario(driver));
}

/// Runs scenarios sequentially on one daemon. `SCENARIO=word` selects those whose name contains `word`.
fn run<S: Copy>(scenarios: &[(&str, S)], run_scenario: impl Fn(&mut DockerDriver, S)) {
    let only = std::env::var("SCENARIO").unwrap_or_default();
    let mut driver = DockerDriver::new();
    let mut count = 0;
    for (name, scenario) in scenarios.iter().filter(|(name, _)| name.contains(&only)) {
        let started = Instant::now();
        eprintln!("{name} ...");
        run_scenario(&mut driver, *scenario);
        eprintln!("{name} ok, {} ms", started.elapsed().as_millis());
        count += 1;
    }
    assert!(count > 0, "no scenario has {only:?} in its name");
    assert_eq!(driver.leftovers(), Vec::<String>::new(), "something was left behind");
}

// Compile-time check that `DockerDriver` works with the generic scenarios.
const _: fn(Scenario, &mut DockerDriver) = |scenario, driver| scenario(driver);
