//! Graceful node shutdown and the restart that follows.

use std::time::Duration;

use serde_json::json;

use crate::Input;
use crate::action::PodStep;

use super::harness::{Harness, web};

#[test]
fn critical_pods_stop_last_and_only_replaceable_pods_fail() {
    let mut harness = Harness::new();
    for (name, owner) in [("static", Some("Node")), ("bare", None), ("replica", Some("ReplicaSet"))] {
        harness.pod(name, web());
        let owners =
            owner.map(|kind| json!([{"apiVersion": "v1", "kind": kind, "name": "o", "uid": "u", "controller": true}]));
        harness.edit(name, |pod| pod["metadata"]["ownerReferences"] = owners.into());
    }
    harness.secs(5);
    harness.clear();
    harness.handle(Input::Shutdown { grace: Duration::from_secs(30), has_leader: true });
    assert_eq!(harness.node[0]["conditions"][3]["message"], "node is shutting down");
    let in_time = |step: &&PodStep| matches!(step, PodStep::StopContainer { grace, .. } if grace.as_secs() == 20);
    assert!(harness.steps().len() == 2 && harness.steps().iter().all(in_time), "{:?}", harness.steps());
    assert_eq!(["bare", "static"].map(|name| harness.container(name)["ready"].clone()), [false, true]);
    assert!(!harness.kubelet.has_shut_down());
    harness.secs(30);
    assert!(harness.kubelet.has_shut_down());
    assert_eq!(harness.status("replica")["reason"], "Terminated");

    harness.restart_agent(Duration::from_secs(60));
    harness.secs(15);
    assert_eq!(["static", "bare", "replica"].map(|name| harness.container(name)["ready"].clone()), [true, true, false]);
}
