//! The statuses that a new Deployment and its ReplicaSet get, on the real node.

use serde_json::{Value, json};

use skein_object::{Key, kinds};
use skein_state::storage::items;

use crate::writes::{Bench, deployment};

/// Creates a Deployment of two pods. Returns the statuses that it and its ReplicaSet get within 100 ms.
fn statuses(edit_pod_spec: impl FnOnce(&mut Value)) -> [Vec<Value>; 2] {
    let (mut bench, mut object) = (Bench::new(), deployment(2));
    edit_pod_spec(&mut object["spec"]["template"]["spec"]);
    let before = bench.machine.view().revision();
    bench.create(&Key::new(&kinds::DEPLOYMENT, "default", "web"), object);
    let view = bench.machine.view();
    [&kinds::DEPLOYMENT, &kinds::REPLICA_SET].map(|kind| {
        let versions = view
            .events_since(kind, before)
            .expect("they are recent")
            .filter_map(|event| Some(event.new.as_ref()?.value()));
        versions.map(|mut object| object["status"].take()).filter(|status| status["observedGeneration"] == 1).collect()
    })
}

fn reason<'a>(status: &'a Value, condition: &str) -> &'a Value {
    &items(&status["conditions"]).find(|it| it["type"] == condition).expect("the condition is set")["reason"]
}

#[test]
fn first_status_counts_the_new_pods() {
    let [deployment, set] = statuses(|spec| spec["nodeSelector"] = json!({"no": "node"}));
    assert_eq!(set, [json!({"observedGeneration": 1, "replicas": 2, "fullyLabeledReplicas": 2})]);
    let [status] = &deployment[..] else { panic!("{deployment:?}") };
    assert_eq!(status["updatedReplicas"], 2);
    assert_eq!(reason(status, "Progressing"), "ReplicaSetUpdated");
}

#[test]
fn refused_pods_are_reported_at_once() {
    let [deployment, set] = statuses(|spec| spec["priorityClassName"] = "missing".into());
    assert_eq!(set[0], json!({"observedGeneration": 1, "replicas": 0}));
    let status = deployment.last().unwrap();
    assert_eq!(reason(status, "Progressing"), "NewReplicaSetCreated");
    assert_eq!(reason(status, "ReplicaFailure"), "FailedCreate");
}
