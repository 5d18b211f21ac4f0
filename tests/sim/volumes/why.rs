//! `why` for a replicated volume whose nodes fail.

use skein_object::{Key, kinds};
use skein_state::storage::{Claim, replicas};
use skein_state::store::{Change, DeleteOptions};

use crate::scenarios::submit_change;
use crate::volumes::Scenario;
use crate::volumes::fake_volumes::{DiskState, NODES};
use crate::why::{expect, explain, problems};

fn claim() -> Key {
    Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, "default", "data-db-0")
}

/// Returns a scenario with the volume's primary and another host.
fn scenario() -> (Scenario, usize, usize) {
    let scenario = Scenario::new("run");
    let primary = scenario.writers()[0];
    (scenario, primary, (primary + 1) % 3)
}

#[test]
fn an_unreachable_primary_offers_a_promotion_and_blocks_erasure() {
    let (mut scenario, primary, other) = scenario();
    let volume = Claim::named(&scenario.world.hosts[other].view, "default", &claim().name).expect("it exists");
    let volume = Key::cluster(&kinds::PERSISTENT_VOLUME, volume.volume_name().expect("it is bound"));
    scenario.world.isolate(primary);
    scenario.pass(60, Some(primary));
    expect(&problems(&scenario.world, other), "VolumeNodeUnreachable", &[NODES[primary], "agent volume promote"]);
    for key in [Key::new(&kinds::STATEFUL_SET, "default", "db"), Key::new(&kinds::POD, "default", "db-0"), claim()] {
        let options = DeleteOptions { grace_seconds: Some(0), ..DeleteOptions::default() };
        submit_change(&mut scenario.world, other, Change::Delete { key, options });
        scenario.pass(3, Some(primary));
    }
    expect(&explain(&scenario.world, other, &volume), "VolumeDeletionStuck", &["agent remove"]);
}

#[test]
fn a_failed_disk_or_docker_is_named_on_the_claim() {
    let (mut scenario, primary, other) = scenario();
    let host = &mut scenario.world.hosts[primary];
    host.docker_up = false;
    host.docker.stop_daemon(host.clock(scenario.world.now), true);
    scenario.pass(30, None);
    expect(&explain(&scenario.world, other, &claim()), "VolumeRuntimeDown", &["intact"]);
    scenario.volumes.disks[primary] = DiskState::Failed;
    scenario.pass(10, None);
    expect(&explain(&scenario.world, other, &claim()), "VolumeDamaged", &["agent volume promote"]);
}

#[test]
fn a_replica_that_falls_behind_is_named() {
    let (mut scenario, primary, other) = scenario();
    for node in [other, (primary + 2) % 3] {
        let host = &scenario.world.hosts[primary];
        let parsed = Claim::named(&host.view, "default", &claim().name).expect("it exists");
        let report = replicas::synced(&parsed, NODES[node], host.clock(scenario.world.now).wall, "");
        submit_change(&mut scenario.world, primary, report.expect("it is news"));
        crate::scenarios::pass(&mut scenario.world, 2);
    }
    assert_eq!(problems(&scenario.world, primary), []);
    let host = &scenario.world.hosts[primary];
    let parsed = Claim::named(&host.view, "default", &claim().name).expect("it exists");
    let report =
        replicas::behind(&parsed, NODES[other], replicas::BEHIND, "No space left", host.clock(scenario.world.now).wall);
    submit_change(&mut scenario.world, primary, report.expect("it is news"));
    crate::scenarios::pass(&mut scenario.world, 2);
    expect(&problems(&scenario.world, primary), "ReplicaStale", &[NODES[other], "No space left"]);
    scenario.world.isolate(other);
    crate::scenarios::pass(&mut scenario.world, 20);
    expect(&explain(&scenario.world, primary, &claim()), "ReplicaNodeUnreachable", &[NODES[other]]);
}
