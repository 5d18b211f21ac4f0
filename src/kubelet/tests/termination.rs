//! Pod termination: graceful deletion, force deletion and `activeDeadlineSeconds`.

use std::time::Duration;

use serde_json::json;

use crate::fake::{Image, Knobs, Latency, Life};

use super::harness::{Harness, web};

#[test]
fn deleted_pod_is_unready_immediately_and_removed_after_grace() {
    let mut drive = Harness::new();
    drive.fake.set_image("web:1", Image { life: Life::IgnoreTerm, ..Image::default() });
    drive.pod("web", web());
    drive.secs(2);
    drive.delete("web", 5);
    assert_eq!(drive.condition("web", "Ready")["status"], "False");
    assert_eq!(drive.events("web").last().unwrap(), "Killing: Stopping container web");
    drive.secs(4);
    assert_eq!(drive.finished, [""; 0]);
    drive.secs(2);
    assert_eq!(drive.finished, ["web"]);
    assert_eq!(drive.fake.listed(), []);
    assert_eq!(drive.statuses.last().unwrap().1["phase"], "Failed", "exit code 137 is a failure");
    drive.clear();
    drive.secs(60);
    assert_eq!(drive.actions, []);
}

#[test]
fn pod_deleted_before_start_finishes_immediately() {
    let mut drive = Harness::new();
    drive.secs(1);
    drive.pod("web", json!({"containers": [], "volumes": [{"name": "v", "configMap": {"name": "gone"}}]}));
    drive.secs(1);
    drive.delete("web", 30);
    assert_eq!(drive.finished, ["web"]);
    assert_eq!(drive.actions, []);
}

#[test]
fn force_deleted_pod_is_removed_immediately() {
    let mut drive = Harness::new();
    drive.fake.set_image("web:1", Image { life: Life::IgnoreTerm, ..Image::default() });
    drive.pod("web", web());
    drive.secs(2);
    drive.force_delete("web");
    drive.secs(2);
    assert_eq!(drive.fake.listed(), []);
    assert_eq!(drive.finished, [""; 0], "the object is already deleted");
    drive.pod("next", web());
    drive.secs(2);
    assert_eq!(drive.status("next")["podIP"], "10.240.1.3", "the freed address is not reused yet");
}

#[test]
fn rebound_pod_is_stopped_and_its_object_left_alone() {
    let mut drive = Harness::new();
    drive.fake.set_image("web:1", Image { life: Life::IgnoreTerm, ..Image::default() });
    drive.pod("web", web());
    drive.secs(2);
    drive.clear();
    // A later leader did not know of the binding and bound the pod again.
    drive.edit("web", |pod| {
        pod["spec"]["nodeName"] = json!("n2");
        pod["status"] = json!({"phase": "Pending"});
    });
    drive.secs(5);
    assert_eq!(drive.fake.listed(), []);
    assert_eq!((drive.statuses.len(), drive.finished.len()), (0, 0));
    assert_eq!(drive.status("web"), json!({"phase": "Pending"}));
    drive.restart_agent(Duration::from_secs(1));
    drive.secs(60);
    assert_eq!((drive.steps().len(), drive.statuses.len(), drive.finished.len()), (0, 0, 0));
}

#[test]
fn pod_rebound_while_agent_was_down_is_stopped() {
    let mut drive = Harness::new();
    drive.pod("web", web());
    drive.secs(2);
    drive.kill_agent();
    drive.edit("web", |pod| pod["spec"]["nodeName"] = json!("n2"));
    drive.restart_agent(Duration::from_secs(1));
    drive.secs(5);
    assert_eq!(drive.fake.listed(), []);
    assert_eq!((drive.statuses.len(), drive.finished.len()), (0, 0));
}

#[test]
fn a_pod_that_is_bound_here_again_runs_again() {
    let mut drive = Harness::new();
    drive.pod("web", web());
    drive.secs(2);
    for pause in [0, 5] {
        drive.edit("web", |pod| pod["spec"]["nodeName"] = json!("n2"));
        drive.secs(pause);
        drive.edit("web", |pod| pod["spec"]["nodeName"] = json!("n1"));
        drive.secs(30);
        assert_eq!(drive.condition("web", "Ready")["status"], "True", "after {pause} s");
        assert_eq!(drive.fake.listed().len(), 1);
    }
}

#[test]
fn force_deletion_overrides_graceful_deletion() {
    let mut drive = Harness::new();
    drive.fake.set_image("web:1", Image { life: Life::IgnoreTerm, ..Image::default() });
    drive.pod("web", web());
    drive.secs(2);
    drive.delete("web", 600);
    drive.secs(5);
    drive.force_delete("web");
    drive.secs(2);
    assert_eq!(drive.fake.listed(), []);
}

#[test]
fn shorter_grace_overrides_longer_one() {
    let mut drive = Harness::new();
    drive.fake.set_image("web:1", Image { life: Life::IgnoreTerm, ..Image::default() });
    drive.pod("web", web());
    drive.secs(2);
    drive.delete("web", 600);
    drive.secs(5);
    drive.delete("web", 2);
    drive.secs(3);
    assert_eq!(drive.finished, ["web"]);
}

#[test]
fn a_finalizer_keeps_the_object_but_not_the_containers() {
    let mut drive = Harness::new();
    drive.pod("web", web());
    drive.secs(2);
    drive.edit("web", |pod| pod["metadata"]["finalizers"] = json!(["example.org/hold"]));
    drive.delete("web", 1);
    drive.secs(3);
    assert_eq!((drive.finished.len(), drive.fake.listed().len()), (1, 0));
}

#[test]
fn restarted_agent_resumes_termination() {
    let mut drive = Harness::new();
    drive.fake.set_image("web:1", Image { life: Life::IgnoreTerm, ..Image::default() });
    drive.pod("web", web());
    drive.secs(2);
    drive.delete("web", 20);
    drive.secs(5);
    drive.restart_agent(Duration::from_secs(5));
    drive.secs(8);
    assert_eq!(drive.finished, [""; 0]);
    drive.secs(4);
    assert_eq!(drive.finished, ["web"], "time before the restart counts against the grace period");
}

#[test]
fn a_pod_past_its_deadline_fails() {
    let mut drive = Harness::new();
    let mut spec = web();
    spec["activeDeadlineSeconds"] = json!(10);
    spec["terminationGracePeriodSeconds"] = json!(1);
    drive.pod("web", spec);
    drive.secs(8);
    assert_eq!(drive.status("web")["phase"], "Running");
    drive.secs(5);
    let status = drive.status("web");
    assert_eq!((&status["phase"], &status["reason"]), (&json!("Failed"), &json!("DeadlineExceeded")));
    assert_eq!(status["message"], "Pod was active on the node longer than the specified deadline");
    drive.clear();
    drive.restart_agent(Duration::from_secs(1));
    drive.secs(30);
    assert_eq!((drive.actions.len(), drive.statuses.len()), (0, 0), "a terminal pod stays terminal");
}

#[test]
fn start_in_flight_at_deadline_is_awaited_and_reported() {
    let mut drive = Harness::new();
    let slow = Latency::fixed(Duration::from_secs(3));
    drive.fake.set_knobs(Knobs { start: slow, ..Knobs::default() });
    let mut spec = web();
    spec["activeDeadlineSeconds"] = json!(5);
    spec["terminationGracePeriodSeconds"] = json!(1);
    drive.pod("web", spec);
    drive.run(Duration::from_millis(5_500));
    assert_eq!(drive.status("web")["phase"], "Pending", "its container is being started");
    drive.secs(5);
    assert_eq!(drive.status("web")["phase"], "Failed");
    assert!(drive.container("web")["state"]["terminated"].is_object(), "{}", drive.container("web"));
}

#[test]
fn hooks_run_and_count_against_the_grace() {
    let mut drive = Harness::new();
    drive.pod(
        "web",
        json!({"containers": [{"name": "web", "image": "web:1", "lifecycle": {
        "postStart": {"exec": {"command": ["hello"]}}, "preStop": {"sleep": {"seconds": 5}}}}]}),
    );
    drive.secs(2);
    assert_eq!(drive.container("web")["ready"], true);
    drive.delete("web", 30);
    drive.secs(4);
    assert_eq!(drive.finished, [""; 0]);
    drive.secs(2);
    assert_eq!(drive.finished, ["web"]);

    drive.fake.set_image("sick:1", Image { healthy: false, ..Image::default() });
    drive.pod(
        "sick",
        json!({"containers": [{"name": "web", "image": "sick:1", "lifecycle": {
        "postStart": {"exec": {"command": ["hello"]}}}}]}),
    );
    drive.secs(3);
    assert!(drive.events("sick").contains(&"FailedPostStartHook: PostStartHook failed".to_owned()));
    assert!(drive.fake.starts().iter().filter(|s| s.attempt == 1).count() == 1, "restarted");
}
