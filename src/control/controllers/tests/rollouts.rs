//! Tests that rollout bounds hold at all times, under any interleaving.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use skein_object::{Key, kinds};
use skein_state::store::Propagation;

use super::cluster::Cluster;
use super::objects::{BROKEN, deployment, ready, rollout_status, set_image};

/// Rolls from one image to the next and checks the bounds in every intermediate state. With every fourth seed the
/// snapshot lags. A ReplicaSet may then still create pods for an outdated size, but the number of ready pods never
/// drops too low.
fn check_rollout(seed: u64, replicas: i32, surge: &Value, unavailable: &Value, bounds: (usize, usize)) {
    let mut c = Cluster::new(seed);
    let mut web = deployment("web", replicas, "nginx:1");
    web["spec"]["strategy"]["rollingUpdate"] = json!({"maxSurge": surge, "maxUnavailable": unavailable});
    let key = c.create(web);
    c.settle();
    c.lags = seed % 4 == 3;
    let replicas = usize::try_from(replicas).unwrap();
    let (max_pods, min_ready) = (replicas + bounds.0, replicas - bounds.1);
    let what = format!("seed {seed}, {replicas} replicas, surge {surge}, unavailable {unavailable}");
    let check = |c: &Cluster| {
        assert!(c.lags || c.active_pods().len() <= max_pods, "{what}: {} pods", c.active_pods().len());
        assert!(c.ready() >= min_ready, "{what}: {} ready", c.ready());
    };
    c.edit(&key, |d| set_image(d, "nginx:2"));
    c.settle_and(check);
    assert_eq!(rollout_status(&c.value(&key)), Ok(true), "{what}");
    assert_eq!(c.ready(), replicas, "{what}");
    assert_eq!(c.sizes().len(), replicas.min(1), "{what}");

    // Start a rollout to a broken image, then replace it midway with a working one.
    c.edit(&key, |d| set_image(d, BROKEN));
    c.settle_and(check);
    if replicas > 0 {
        assert_eq!(rollout_status(&c.value(&key)), Ok(false), "{what}");
    }
    c.edit(&key, |d| set_image(d, "nginx:3"));
    c.settle_and(check);
    assert_eq!(rollout_status(&c.value(&key)), Ok(true), "{what}");
    assert_eq!(c.ready(), replicas, "{what}");
}

#[test]
fn bounds_hold_for_every_surge_and_unavailable() {
    for replicas in [1, 2, 3, 5] {
        for surge in 0..=3_i32 {
            for unavailable in 0..=3_i32 {
                let gone = if surge == 0 && unavailable == 0 { 1 } else { unavailable.min(replicas) };
                let bounds = (usize::try_from(surge).unwrap(), usize::try_from(gone).unwrap());
                let seed = u64::try_from(replicas * 100 + surge * 10 + unavailable).unwrap();
                check_rollout(seed, replicas, &json!(surge), &json!(unavailable), bounds);
            }
        }
    }
}

#[test]
fn bounds_hold_for_percentages_in_any_order_of_moves() {
    for seed in 0..12 {
        check_rollout(seed, 4, &json!("25%"), &json!("25%"), (1, 1));
        check_rollout(seed, 7, &json!("50%"), &json!("0%"), (4, 0));
        check_rollout(seed, 3, &json!("0%"), &json!("34%"), (0, 1));
    }
}

#[test]
fn deployment_with_zero_replicas_rolls_out() {
    check_rollout(1, 0, &json!("25%"), &json!("25%"), (0, 0));
}

#[test]
fn recreate_never_overlaps_old_and_new_pods() {
    for seed in 0..20 {
        let mut c = Cluster::new(seed);
        c.lags = seed % 4 == 3;
        let mut web = deployment("web", 3, "nginx:1");
        web["spec"]["strategy"] = json!({"type": "Recreate"});
        let key = c.create(web);
        c.settle();
        let alone = |c: &Cluster| {
            let image = |v: Value| v["spec"]["containers"][0]["image"].to_string();
            let images: BTreeSet<String> = c.entries(&kinds::POD).iter().map(|e| image(e.value())).collect();
            assert!(images.len() <= 1, "seed {seed}: {images:?}");
        };
        c.edit(&key, |d| set_image(d, "nginx:2"));
        c.settle_and(alone);
        assert_eq!(rollout_status(&c.value(&key)), Ok(true));
        assert_eq!(c.ready(), 3);
        c.edit(&key, |d| d["spec"]["replicas"] = 1.into());
        c.settle_and(alone);
        assert_eq!(c.ready(), 1);
    }
}

#[test]
fn minimum_ready_seconds_slow_a_rollout_down() {
    let mut c = Cluster::new(1);
    let mut web = deployment("web", 2, "nginx:1");
    web["spec"]["minReadySeconds"] = 10.into();
    web["spec"]["strategy"]["rollingUpdate"] = json!({"maxSurge": 1, "maxUnavailable": 0});
    let key = c.create(web);
    c.settle();
    assert_eq!(rollout_status(&c.value(&key)), Ok(false), "ready, but not for long enough");
    c.wait(11);
    assert_eq!(rollout_status(&c.value(&key)), Ok(true));
    c.edit(&key, |d| set_image(d, "nginx:2"));
    c.settle();
    c.wait_and(8, |c| assert!(c.ready() >= 2));
    assert_eq!(c.value(&key)["status"]["updatedReplicas"], 1);
    c.wait_and(30, |c| assert!(c.ready() >= 2));
    assert_eq!(rollout_status(&c.value(&key)), Ok(true));
}

#[test]
fn same_seed_gives_same_result() {
    let run = |seed| {
        let mut c = Cluster::new(seed);
        let key = c.create(deployment("web", 4, "nginx:1"));
        c.settle();
        c.edit(&key, |d| set_image(d, "nginx:2"));
        c.settle();
        (c.trace, c.notes, c.view.all().map(|e| e.json.get().to_vec()).collect::<Vec<_>>())
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).0, run(8).0, "the seed decides the order");
}

/// Under any user actions and any interleaving, the cluster converges to the last desired state.
#[test]
fn random_changes_converge_to_desired_state() {
    let mut refusals = 0;
    for seed in 0..40 {
        let mut c = Cluster::new(1_000 + seed);
        c.lags = seed % 2 == 1;
        let mut web = deployment("web", 3, "nginx:1");
        if seed % 4 == 0 {
            web["spec"]["strategy"] = json!({"type": "Recreate"});
        }
        let key = c.create(web);
        for _ in 0..25 {
            for _ in 0..c.draw(12) {
                c.step();
            }
            random_user_action(&mut c, &key);
        }
        c.edit(&key, |d| {
            d["spec"]["paused"] = false.into();
            set_image(d, "nginx:last");
        });
        c.settle();
        let web = c.value(&key);
        assert_eq!(rollout_status(&web), Ok(true), "seed {seed}");
        // Ignore pods left behind by an orphaning delete.
        let owned = c.active_pods().into_iter().filter(|e| e.controller.is_some());
        let ready: Vec<bool> = owned.map(|e| ready(&e.value())).collect();
        assert_eq!(ready.len(), usize::try_from(web["spec"]["replicas"].as_i64().unwrap()).unwrap(), "seed {seed}");
        assert!(ready.iter().all(|r| *r), "seed {seed}");
        assert!(c.sizes().len() <= 1, "seed {seed}");
        refusals += c.refusals;
    }
    assert!(refusals > 0, "lagging snapshots should cause rejected changes");
}

fn random_user_action(c: &mut Cluster, key: &Key) {
    let n = c.draw(6);
    match c.draw(9) {
        0 => c.edit(key, |d| d["spec"]["replicas"] = n.into()),
        1 => c.edit(key, |d| set_image(d, &format!("nginx:{n}"))),
        2 => c.edit(key, |d| set_image(d, BROKEN)),
        3 => c.edit(key, |d| d["spec"]["paused"] = n.is_multiple_of(2).into()),
        4 | 5 => {
            let pods = c.active_pods();
            if !pods.is_empty() {
                let pod = pods[c.draw(pods.len())].key.clone();
                c.delete(&pod, Propagation::Background);
            }
        }
        6 => {
            let pods = c.active_pods();
            if !pods.is_empty() {
                let pod = pods[c.draw(pods.len())].key.clone();
                c.status(&pod, json!({"phase": "Failed"}));
            }
        }
        7 => {
            let sets = c.entries(&kinds::REPLICA_SET);
            if !sets.is_empty() {
                let set = sets[c.draw(sets.len())].key.clone();
                c.edit(&set, |s| s["spec"]["replicas"] = n.into());
            }
        }
        _ => {
            let sets = c.entries(&kinds::REPLICA_SET);
            let modes = [Propagation::Background, Propagation::Foreground, Propagation::Orphan];
            if !sets.is_empty() {
                let set = sets[c.draw(sets.len())].key.clone();
                c.delete(&set, modes[n % 3]);
            }
        }
    }
}
