//! Graceful node shutdown and the restart that follows.

use std::time::Duration;

use serde_json::json;

use crate::Input;
use crate::action::PodStep;

use super::harness::{Harness, web};

#[test]
fn critical_pods_stop_last_and_only_replaceable_pods_fail() {
    let mut drive = Harness::new();
    for (name, owner) in [("static", Some("Node")), ("bare", None), ("replica", Some("ReplicaSet"))] {
        drive.pod(name, web());
        let owners =
            owner.map(|kind| json!([{"apiVersion": "v1", "kind": kind, "name": "o", "uid": "u", "controller": true}]));
        drive.edit(name, |pod| pod["metadata"]["ownerReferences"] = owners.into());
    }
    drive.secs(5);
    drive.clear();
    drive.handle(Input::Shutdown(Duration::from_secs(30)));
    assert_eq!(drive.node[0]["conditions"][3]["message"], "node is shutting down");
    let in_time = |step: &&PodStep| matches!(step, PodStep::StopContainer { grace, .. } if grace.as_secs() == 20);
    assert!(drive.steps().len() == 2 && drive.steps().iter().all(in_time), "{:?}", drive.steps());
    assert_eq!(["bare", "static"].map(|name| drive.container(name)["ready"].clone()), [false, true]);
    assert!(!drive.kubelet.has_shut_down());
    drive.secs(30);
    assert!(drive.kubelet.has_shut_down());
    assert_eq!(drive.status("replica")["reason"], "Terminated");

    drive.restart_agent(Duration::from_secs(60));
    drive.secs(15);
    assert_eq!(["static", "bare", "replica"].map(|name| drive.container(name)["ready"].clone()), [true, true, false]);
}
