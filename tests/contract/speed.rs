//! Measures the runtime's overhead over plain Docker calls.

use std::collections::HashMap;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bollard::models::{ContainerCreateBody, HostConfig};
use bollard::query_parameters::{CreateContainerOptionsBuilder, RemoveContainerOptionsBuilder};

use skein_kubelet::action::PodStep;
use skein_kubelet::contract::{Behaviour, Pod};

use crate::driver::{DockerDriver, IMAGE, shell};
use crate::host;

const ROUNDS: usize = 20;

/// Alternately starts a sandbox and a container through the runtime and through direct Docker calls, and compares the
/// medians.
pub fn compare(driver: &mut DockerDriver) {
    let (mut ours, mut direct, mut reached) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..=ROUNDS {
        let (started, served) = start_via_runtime(driver, round);
        let direct_time = start_directly(driver, round);
        // The first round warms up: the pause image, the bridge, the page cache.
        if round > 0 {
            ours.push(started);
            reached.push(served);
            direct.push(direct_time);
        }
    }
    let (ours, direct, reached) = (median(ours), median(direct), median(reached));
    let ratio = ours.as_secs_f64() / direct.as_secs_f64();
    eprintln!(
        "sandbox and container, median of {ROUNDS}: {ours:?} by the runtime, {direct:?} by hand, ratio {ratio:.2}"
    );
    eprintln!("until its server answers: {reached:?}");
    assert!(ratio <= 1.2, "the runtime adds too much");
}

fn start_via_runtime(driver: &mut DockerDriver, round: usize) -> (Duration, Duration) {
    let mut pod = Pod::new(driver, &format!("speed-{round}"));
    let start = Instant::now();
    pod.sandbox();
    pod.start("web", 0, &Behaviour::Serve { port: 8080 });
    let started = start.elapsed();
    let address = (pod.plan.address, 8080).into();
    while TcpStream::connect_timeout(&address, Duration::from_millis(100)).is_err() {
        std::thread::sleep(Duration::from_millis(2));
    }
    let served = start.elapsed();
    pod.act(PodStep::RemovePod { grace: Duration::ZERO });
    pod.remove();
    (started, served)
}

fn start_directly(driver: &mut DockerDriver, round: usize) -> Duration {
    let elapsed = host::with_docker(&host::socket(&driver.dir), async |docker| {
        let name = |what: &str| CreateContainerOptionsBuilder::default().name(&format!("{what}-{round}")).build();
        let labels = HashMap::from([("by".to_owned(), "hand".to_owned())]);
        let start = Instant::now();
        let pause = ContainerCreateBody {
            image: Some(format!("embedded.invalid/skein/pause:{}", env!("CARGO_PKG_VERSION"))),
            entrypoint: Some(vec!["/pause".into()]),
            labels: Some(labels.clone()),
            host_config: Some(HostConfig {
                network_mode: Some("none".into()),
                ipc_mode: Some("shareable".into()),
                ..Default::default()
            }),
            ..Default::default()
        };
        let pause = docker.create_container(Some(name("pause")), pause).await.expect("creation succeeds").id;
        docker.start_container(&pause, None).await.expect("it starts");
        let joined = Some(format!("container:{pause}"));
        let web = ContainerCreateBody {
            image: Some(IMAGE.into()),
            entrypoint: Some(shell("sleep 1000")),
            labels: Some(labels),
            host_config: Some(HostConfig { network_mode: joined.clone(), ipc_mode: joined, ..Default::default() }),
            ..Default::default()
        };
        let web = docker.create_container(Some(name("web")), web).await.expect("creation succeeds").id;
        docker.start_container(&web, None).await.expect("it starts");
        let elapsed = start.elapsed();
        for id in [web, pause] {
            let force = RemoveContainerOptionsBuilder::default().force(true).build();
            docker.remove_container(&id, Some(force)).await.expect("the removal succeeds");
        }
        elapsed
    });
    elapsed.expect("the daemon answers")
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times[times.len() / 2]
}
