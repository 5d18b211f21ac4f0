//! At-most-once pods start, run and stop according to their run-lease.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;

use skein_base::time::Mono;
use skein_object::hold::{HOLD, PARTITION, Slot};

use crate::SlotClaim;
use crate::action::PodStep;

use super::harness::{Harness, key, web};
use super::world;

fn pod(harness: &mut Harness, name: &str) {
    let mut spec = web();
    spec["nodeName"] = json!("n1");
    harness.apply(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "default", "name": name,
        "creationTimestamp": harness.now().wall.to_string(), "annotations": {PARTITION: HOLD}}, "spec": spec}));
}

/// Grants a pod a run-lease of `secs` from now.
fn lease(harness: &mut Harness, name: &str, secs: u64) {
    let until = harness.now().mono + Duration::from_secs(secs);
    harness.kubelet.set_leases(harness.now(), BTreeMap::from([(world::uid(&key(name)), until)]));
}

fn claims(harness: &Harness) -> Vec<SlotClaim> {
    harness.kubelet.claims().expect("the runtime has listed").claims
}

#[test]
fn without_a_lease_nothing_starts_and_the_status_says_why() {
    let mut harness = Harness::new();
    harness.kubelet.set_leases(harness.now(), BTreeMap::new());
    pod(&mut harness, "db");
    harness.secs(10);
    assert_eq!(harness.steps(), [] as [&PodStep; 0]);
    assert_eq!(harness.container("db")["state"]["waiting"]["reason"], "WaitingForRunLease");
    let slot = Slot("default/db".into());
    assert_eq!(
        claims(&harness),
        [SlotClaim { slot, pod: world::uid(&key("db")), active: false }],
        "the slot is still claimed"
    );
    lease(&mut harness, "db", 60);
    harness.secs(3);
    assert_eq!(harness.status("db")["phase"], "Running");
    assert!(claims(&harness)[0].active);
}

#[test]
fn pod_stops_on_lease_expiry_and_restarts_with_next_lease() {
    let mut harness = Harness::new();
    pod(&mut harness, "db");
    lease(&mut harness, "db", 10);
    harness.secs(9);
    assert_eq!(harness.fake.running().count(), 1);
    harness.secs(4);
    assert_eq!(harness.fake.running().count(), 0);
    assert!(claims(&harness)[0].active, "the pod still has runtime state");
    harness.secs(30);
    assert_eq!(harness.fake.running().count(), 0);
    lease(&mut harness, "db", 60);
    harness.secs(3);
    assert_eq!(harness.fake.running().count(), 1);
    assert_eq!(harness.container("db")["restartCount"], 1);
}

#[test]
fn a_lease_that_is_renewed_in_time_disturbs_nothing() {
    let mut harness = Harness::new();
    pod(&mut harness, "db");
    for _ in 0..20 {
        lease(&mut harness, "db", 10);
        harness.secs(3);
    }
    assert_eq!((harness.fake.running().count(), harness.fake.starts().len()), (1, 1));
}

#[test]
fn claims_are_incomplete_while_an_orphan_terminates() {
    let mut harness = Harness::new();
    pod(&mut harness, "db");
    lease(&mut harness, "db", 600);
    harness.secs(3);
    harness.force_delete("db");
    let claims = harness.kubelet.claims().expect("the runtime has listed");
    assert!(claims.complete && claims.claims[0].active, "its slot is known");
    harness.restart_agent(Duration::from_millis(10));
    assert_eq!(harness.kubelet.claims(), None, "the runtime has not listed");
    let mut seen = Vec::new();
    for _ in 0..500 {
        harness.run(Duration::from_millis(10));
        seen.extend(harness.kubelet.claims().map(|claims| (claims.complete, harness.fake.running().count())));
    }
    assert!(seen.iter().all(|(complete, running)| !complete || *running == 0), "{seen:?}");
    assert_eq!(seen.last(), Some(&(true, 0)));
}

#[test]
fn deadlines_cover_every_at_most_once_pod() {
    let mut harness = Harness::new();
    harness.pod("web", web());
    pod(&mut harness, "db");
    harness.secs(1);
    assert_eq!(harness.kubelet.deadlines(), BTreeMap::new(), "leases are not enforced yet");
    let uid = world::uid(&key("db"));
    harness.kubelet.set_leases(harness.now(), BTreeMap::new());
    assert_eq!(harness.kubelet.deadlines(), BTreeMap::from([(uid, Mono::default())]));
    lease(&mut harness, "db", 10);
    assert_eq!(harness.kubelet.deadlines(), BTreeMap::from([(uid, harness.now().mono + Duration::from_secs(10))]));
}
