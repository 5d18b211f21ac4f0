//! In-place pod resize.

use std::time::Duration;

use serde_json::{Value, json};

use crate::action::PodStep;

use super::harness::{Harness, web};

fn running(policy: &str) -> Harness {
    let (mut drive, mut spec) = (Harness::new(), web());
    spec["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
    spec["containers"][0]["resizePolicy"] = json!([{"resourceName": "cpu", "restartPolicy": policy}]);
    ["web", "other"].into_iter().for_each(|name| drive.pod(name, spec.clone()));
    drive.secs(5);
    drive
}

fn request_cpu(drive: &mut Harness, cpu: &Value) {
    drive.edit("web", |pod| pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = cpu.clone());
    drive.secs(5);
}

fn cpu_and_restarts(drive: &Harness) -> Value {
    let status = drive.container("web");
    json!([status["resources"]["requests"]["cpu"], status["restartCount"]])
}

#[test]
fn resize_restarts_only_if_policy_requires() {
    for (policy, restarts) in [("NotRequired", 0), ("RestartContainer", 1)] {
        let mut drive = running(policy);
        request_cpu(&mut drive, &json!("500m"));
        assert_eq!(cpu_and_restarts(&drive), json!(["500m", restarts]));
        let resizes = |step: &&PodStep| matches!(step, PodStep::ResizeContainer { resources, .. } if resources.cpu_shares == Some(512));
        assert_eq!(drive.steps().into_iter().filter(resizes).count(), 1 - restarts);
    }
}

#[test]
fn deferred_resize_survives_agent_restart() {
    let mut drive = running("NotRequired");
    let all = drive.node[0]["capacity"]["cpu"].clone();
    request_cpu(&mut drive, &json!("1000"));
    assert_eq!(drive.condition("web", "PodResizePending")["reason"], "Infeasible");
    request_cpu(&mut drive, &all);
    drive.restart_agent(Duration::from_secs(1));
    drive.secs(5);
    assert_eq!(drive.condition("web", "PodResizePending")["reason"], "Deferred");
    assert_eq!(cpu_and_restarts(&drive), json!(["1", 0]));
    drive.delete("other", 1);
    drive.secs(5);
    assert_eq!(cpu_and_restarts(&drive), json!([all, 0]));
    assert!(!drive.status("web").to_string().contains("PodResize"));
}
