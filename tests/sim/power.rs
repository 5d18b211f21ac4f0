//! Power loss on one host, and on all hosts at once.

use std::time::Duration;

use rand::RngExt;

use crate::quiet::{
    cut_power, in_full_service, is_unreachable, leader, pass, print, shuffled, wait, wait_until_stable, with_pods,
};
use crate::sample;
use crate::world::SimEvent;

/// Maximum time from the last boot to full service.
const MAX_RECOVERY_TIME: Duration = Duration::from_secs(15);
/// Maximum time from a power cut until all replicas run elsewhere, at the 99th percentile.
const MAX_REPLACEMENT_TIME: Duration = Duration::from_secs(10);

/// Cuts the power of all hosts and boots them in random order with random delays. Returns the time from the last boot
/// to full service.
fn power_cycle(seed: u64, count: usize) -> Duration {
    let mut world = with_pods(seed, count);
    for host in 0..count {
        cut_power(&mut world, host);
    }
    pass(&mut world, 5_000);
    world.heal();
    let max_pause_ms = [1, 3_000, 30_000][seed as usize % 3];
    for host in shuffled(&mut world) {
        let pause = world.random.random_range(0..max_pause_ms);
        pass(&mut world, pause);
        let docker = world.random_delay(0, 3_000);
        world.schedule(docker, SimEvent::DockerBack(host));
        world.bring_back(host).expect("invariants hold");
    }
    wait_until_stable(&mut world, 60_000, 2 * count)
}

fn power_cycles(count: usize, seeds: u64) {
    let mut times: Vec<Duration> = sample::seeds(seeds).map(|seed| power_cycle(seed, count)).collect();
    let [_, _, worst] = print(&format!("{count} nodes, last boot to full service"), &mut times);
    assert!(worst <= MAX_RECOVERY_TIME);
}

#[test]
fn cluster_recovers_quickly_after_full_power_loss() {
    power_cycles(3, 3);
    power_cycles(5, 3);
}

#[test]
#[ignore = "long: fifty orders"]
fn long_cluster_recovers_quickly_after_full_power_loss() {
    power_cycles(3, sample::size(50));
    power_cycles(5, sample::size(50));
}

/// Cuts one host's power. Returns the time until all others see it as unreachable, and until all replicas run
/// elsewhere.
fn power_cut(seed: u64, count: usize) -> (Duration, Duration) {
    let mut world = with_pods(seed, count);
    let phase = world.random_delay(0, 1_000);
    pass(&mut world, u64::try_from(phase.as_millis()).expect("short"));
    // Pick the leader for every other seed.
    let led = leader(&world).filter(|_| seed.is_multiple_of(2));
    let host = led.unwrap_or((seed / 2) as usize % count);
    let since = world.now;
    cut_power(&mut world, host);
    wait(&mut world, 30_000, |world| is_unreachable(world, host));
    let seen = world.now - since;
    wait(&mut world, 60_000, |world| in_full_service(world, 2 * count));
    (seen, world.now - since)
}

fn power_cuts(seeds: u64) {
    for count in [2, 3, 5] {
        let times: Vec<(Duration, Duration)> = sample::seeds(seeds).map(|seed| power_cut(seed, count)).collect();
        let mut seen: Vec<Duration> = times.iter().map(|(seen, _)| *seen).collect();
        let [_, seen, _] = print(&format!("{count} nodes, power cut to unreachable everywhere"), &mut seen);
        let mut replaced: Vec<Duration> = times.iter().map(|(_, replaced)| *replaced).collect();
        let [_, replaced, _] = print(&format!("{count} nodes, power cut to all replicas elsewhere"), &mut replaced);
        assert!(seen <= Duration::from_secs(3) && replaced <= MAX_REPLACEMENT_TIME);
    }
}

#[test]
fn pods_of_dead_host_are_replaced_quickly() {
    power_cuts(2);
}

#[test]
#[ignore = "long: two hundred seeds a size"]
fn long_pods_of_dead_host_are_replaced_quickly() {
    power_cuts(sample::size(200));
}
