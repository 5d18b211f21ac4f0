//! In-place pod resize.

use std::time::Duration;

use serde_json::{Value, json};

use crate::action::PodStep;

use super::harness::{Harness, web};

fn running(policy: &str) -> Harness {
    let (mut harness, mut spec) = (Harness::new(), web());
    spec["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
    spec["containers"][0]["resizePolicy"] = json!([{"resourceName": "cpu", "restartPolicy": policy}]);
    ["web", "other"].into_iter().for_each(|name| harness.pod(name, spec.clone()));
    harness.secs(5);
    harness
}

fn request_cpu(harness: &mut Harness, cpu: &Value) {
    harness.edit("web", |pod| pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = cpu.clone());
    harness.secs(5);
}

fn cpu_and_restarts(harness: &Harness) -> Value {
    let status = harness.container("web");
    json!([status["resources"]["requests"]["cpu"], status["restartCount"]])
}

#[test]
fn resize_restarts_only_if_policy_requires() {
    for (policy, restarts) in [("NotRequired", 0), ("RestartContainer", 1)] {
        let mut harness = running(policy);
        request_cpu(&mut harness, &json!("500m"));
        assert_eq!(cpu_and_restarts(&harness), json!(["500m", restarts]));
        let resizes = |step: &&PodStep| matches!(step, PodStep::ResizeContainer { resources, .. } if resources.cpu_shares == Some(512));
        assert_eq!(harness.steps().into_iter().filter(resizes).count(), 1 - restarts);
    }
}

#[test]
fn deferred_resize_survives_agent_restart() {
    let mut harness = running("NotRequired");
    let all = harness.node[0]["capacity"]["cpu"].clone();
    request_cpu(&mut harness, &json!("1000"));
    assert_eq!(harness.condition("web", "PodResizePending")["reason"], "Infeasible");
    request_cpu(&mut harness, &all);
    harness.restart_agent(Duration::from_secs(1));
    harness.secs(5);
    assert_eq!(harness.condition("web", "PodResizePending")["reason"], "Deferred");
    assert_eq!(cpu_and_restarts(&harness), json!(["1", 0]));
    harness.delete("other", 1);
    harness.secs(5);
    assert_eq!(cpu_and_restarts(&harness), json!([all, 0]));
    assert!(!harness.status("web").to_string().contains("PodResize"));
}
