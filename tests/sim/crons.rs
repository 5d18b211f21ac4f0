//! CronJobs on several nodes: each run is created exactly once across leader changes, and a thousand CronJobs are
//! cheap.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use skein_object::{Key, kinds, write};
use skein_state::store::Change;

use crate::quiet::leader;
use crate::scenarios::{pass, submit_change, world};
use crate::seeds::cpu_seconds;
use crate::world::World;

/// Creates a CronJob that runs every minute. Its Jobs have no pods, so nothing else has work to do.
fn apply(world: &mut World, name: &str) {
    let key = Key::new(&kinds::CRON_JOB, "default", name);
    let pods = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "main", "image": "app:1"}]}});
    let object = json!({
        "apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": name, "namespace": "default"},
        "spec": {"schedule": "* * * * *", "jobTemplate": {"spec": {"suspend": true, "template": pods}}},
    });
    let written = write::create_value(key.kind, &key.namespace, object).expect("valid object");
    submit_change(world, 0, Change::Create { key, object: written.object });
}

/// Returns the number of Jobs per minute that `host` sees.
fn runs(world: &World, host: usize) -> BTreeMap<String, usize> {
    let mut runs = BTreeMap::new();
    for job in world.hosts[host].view.list(&kinds::JOB, None) {
        let minute = job.key.name.rsplit('-').next().expect("the Job is named after its minute");
        *runs.entry(minute.to_owned()).or_default() += 1;
    }
    runs
}

/// Advances time to `millis` after the next full minute.
fn pass_minute(world: &mut World, millis: u64) {
    let minute = world.now.as_secs() / 60 + 1;
    let end = Duration::from_secs(minute * 60) + Duration::from_millis(millis);
    world.run_until(end).expect("invariants hold");
}

#[test]
fn each_run_is_created_once_across_leader_changes() {
    let mut world = world(3);
    for name in ["a", "b", "c", "d"] {
        apply(&mut world, name);
    }
    let first = world.now.as_secs() / 60 + 1;
    // Partition the leader before it can create the Jobs, and just before and after it replicates them.
    let moments = [50, 110, 190, 300];
    for millis in moments {
        pass_minute(&mut world, millis);
        let leader = leader(&world).expect("a leader exists");
        world.isolate(leader);
        pass(&mut world, 20);
        world.heal();
    }
    pass(&mut world, 30);
    let minutes = (first..first + moments.len() as u64).map(|minute| ((30_000_000 + minute).to_string(), 4));
    let expected: BTreeMap<_, _> = minutes.collect();
    for host in 0..3 {
        assert_eq!(runs(&world, host), expected, "as n{} shows it", host + 1);
        let copies = world.hosts[host].view.list(&kinds::CONFIG_MAP, Some("default"));
        assert_eq!(copies.filter(|copy| copy.key.name.starts_with("displaced-")).count(), 0);
    }
}

/// Returns the fraction of a core that the simulation uses per simulated second.
fn cpu_share(world: &mut World) -> f64 {
    pass_minute(world, 5_000);
    let start = cpu_seconds();
    pass(world, 180);
    (cpu_seconds() - start) / 180.0
}

#[test]
#[ignore = "long: a thousand CronJobs for some minutes"]
fn long_a_thousand_cron_jobs_cost_less_than_a_twentieth_of_a_core() {
    let mut world = world(1);
    let idle = cpu_share(&mut world);
    for n in 0..1_000 {
        apply(&mut world, &format!("tidy-{n}"));
    }
    let busy = cpu_share(&mut world);
    println!(
        "a node alone: {:.2} % of a core; with 1,000 CronJobs of a run a minute {:.2} %",
        idle * 100.0,
        busy * 100.0
    );
    assert!(runs(&world, 0).values().filter(|runs| **runs == 1_000).count() >= 3);
    // A debug build does not optimise the controllers.
    let max_share = if cfg!(debug_assertions) { 0.3 } else { 0.05 };
    assert!(busy > idle && busy - idle < max_share);
}
