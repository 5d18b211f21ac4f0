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

fn pod(drive: &mut Harness, name: &str) {
    let mut spec = web();
    spec["nodeName"] = json!("n1");
    drive.apply(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "default", "name": name,
        "creationTimestamp": drive.now().wall.to_string(), "annotations": {PARTITION: HOLD}}, "spec": spec}));
}

/// Grants a pod a run-lease of `secs` from now.
fn lease(drive: &mut Harness, name: &str, secs: u64) {
    let until = drive.now().mono + Duration::from_secs(secs);
    drive.kubelet.set_leases(drive.now(), BTreeMap::from([(world::uid(&key(name)), until)]));
}

fn claims(drive: &Harness) -> Vec<SlotClaim> {
    drive.kubelet.claims().expect("the runtime has listed").claims
}

#[test]
fn without_a_lease_nothing_starts_and_the_status_says_why() {
    let mut drive = Harness::new();
    drive.kubelet.set_leases(drive.now(), BTreeMap::new());
    pod(&mut drive, "db");
    drive.secs(10);
    assert_eq!(drive.steps(), [] as [&PodStep; 0]);
    assert_eq!(drive.container("db")["state"]["waiting"]["reason"], "WaitingForRunLease");
    let slot = Slot("default/db".into());
    assert_eq!(
        claims(&drive),
        [SlotClaim { slot, pod: world::uid(&key("db")), active: false }],
        "the slot is still claimed"
    );
    lease(&mut drive, "db", 60);
    drive.secs(3);
    assert_eq!(drive.status("db")["phase"], "Running");
    assert!(claims(&drive)[0].active);
}

#[test]
fn pod_stops_on_lease_expiry_and_restarts_with_next_lease() {
    let mut drive = Harness::new();
    pod(&mut drive, "db");
    lease(&mut drive, "db", 10);
    drive.secs(9);
    assert_eq!(drive.fake.running().count(), 1);
    drive.secs(4);
    assert_eq!(drive.fake.running().count(), 0);
    assert!(claims(&drive)[0].active, "the pod still has runtime state");
    drive.secs(30);
    assert_eq!(drive.fake.running().count(), 0);
    lease(&mut drive, "db", 60);
    drive.secs(3);
    assert_eq!(drive.fake.running().count(), 1);
    assert_eq!(drive.container("db")["restartCount"], 1);
}

#[test]
fn a_lease_that_is_renewed_in_time_disturbs_nothing() {
    let mut drive = Harness::new();
    pod(&mut drive, "db");
    for _ in 0..20 {
        lease(&mut drive, "db", 10);
        drive.secs(3);
    }
    assert_eq!((drive.fake.running().count(), drive.fake.starts().len()), (1, 1));
}

#[test]
fn claims_are_incomplete_while_an_orphan_terminates() {
    let mut drive = Harness::new();
    pod(&mut drive, "db");
    lease(&mut drive, "db", 600);
    drive.secs(3);
    drive.force_delete("db");
    let claims = drive.kubelet.claims().expect("the runtime has listed");
    assert!(claims.complete && claims.claims[0].active, "its slot is known");
    drive.restart_agent(Duration::from_millis(10));
    assert_eq!(drive.kubelet.claims(), None, "the runtime has not listed");
    let mut seen = Vec::new();
    for _ in 0..500 {
        drive.run(Duration::from_millis(10));
        seen.extend(drive.kubelet.claims().map(|claims| (claims.complete, drive.fake.running().count())));
    }
    assert!(seen.iter().all(|(complete, running)| !complete || *running == 0), "{seen:?}");
    assert_eq!(seen.last(), Some(&(true, 0)));
}

#[test]
fn deadlines_cover_every_at_most_once_pod() {
    let mut drive = Harness::new();
    drive.pod("web", web());
    pod(&mut drive, "db");
    drive.secs(1);
    assert_eq!(drive.kubelet.deadlines(), BTreeMap::new(), "leases are not enforced yet");
    let uid = world::uid(&key("db"));
    drive.kubelet.set_leases(drive.now(), BTreeMap::new());
    assert_eq!(drive.kubelet.deadlines(), BTreeMap::from([(uid, Mono::default())]));
    lease(&mut drive, "db", 10);
    assert_eq!(drive.kubelet.deadlines(), BTreeMap::from([(uid, drive.now().mono + Duration::from_secs(10))]));
}
