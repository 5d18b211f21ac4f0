//! Image pulls and pull failures.

use std::time::Duration;

use serde_json::json;

use crate::action::PodStep;
use crate::fake::{Image, Life};

use super::harness::{Harness, web};

fn absent(error: Option<&str>) -> Image {
    Image { local: false, pull_error: error.map(str::to_owned), ..Image::default() }
}

#[test]
fn absent_image_is_pulled_and_pulling_event_comes_first() {
    let mut harness = Harness::new();
    harness.fake.set_image("web:1", absent(None));
    harness.pod("web", web());
    harness.run(Duration::from_millis(700));
    assert_eq!(harness.events("web"), ["Pulling: Pulling image \"web:1\""]);
    harness.secs(3);
    let pulled =
        "Pulled: Successfully pulled image \"web:1\" in 1.2s (1.2s including waiting). Image size: 10600000 bytes.";
    assert_eq!(harness.events("web")[1], pulled);
    assert_eq!(harness.status("web")["phase"], "Running");
}

#[test]
fn failed_pull_is_retried_with_backoff() {
    let mut harness = Harness::new();
    harness.fake.set_image("web:1", absent(Some("manifest unknown")));
    harness.pod("web", web());
    harness.secs(3);
    let waiting = |harness: &Harness| harness.container("web")["state"]["waiting"].clone();
    assert_eq!(waiting(&harness), json!({"reason": "ErrImagePull", "message": "manifest unknown"}));
    harness.secs(4);
    let message = "Back-off pulling image \"web:1\": ErrImagePull: manifest unknown";
    assert_eq!(waiting(&harness), json!({"reason": "ImagePullBackOff", "message": message}));
    assert_eq!(
        harness.events("web"),
        [
            "Pulling: Pulling image \"web:1\"",
            "Failed: Failed to pull image \"web:1\": manifest unknown",
            "Failed: Error: ErrImagePull",
            "BackOff: Back-off pulling image \"web:1\"",
            "Failed: Error: ImagePullBackOff",
        ]
    );
    harness.secs(600);
    let pulls: Vec<u64> = harness
        .actions
        .iter()
        .filter(|(_, a)| matches!(a.step, PodStep::PullImage { never: false, .. }))
        .map(|(at, _)| at.as_secs())
        .collect();
    let gaps: Vec<u64> = pulls.windows(2).map(|w| w[1] - w[0]).collect();
    for (gap, expected) in gaps.iter().zip([11, 21, 41, 81, 161]) {
        assert!((expected..=expected + 1).contains(gap), "{gaps:?}");
    }
    assert!(gaps.len() >= 5);
    harness.fake.set_image("web:1", Image::default());
    harness.secs(310);
    assert_eq!(harness.status("web")["phase"], "Running");
}

#[test]
fn a_foreign_architecture_starts_the_message_in_both_states() {
    let message = "image \"web:1\" has no build for linux/amd64: it is built for linux/arm64";
    let mut harness = Harness::new();
    harness.fake.set_image("web:1", absent(Some(message)));
    harness.pod("web", web());
    for reason in ["ErrImagePull", "ImagePullBackOff"] {
        harness.secs(3);
        assert_eq!(harness.container("web")["state"]["waiting"], json!({"reason": reason, "message": message}));
    }
    assert_eq!(harness.events("web")[1], format!("Failed: {message}"));
}

#[test]
fn changed_image_is_tried_immediately() {
    let mut harness = Harness::new();
    harness.fake.set_image("web:1", absent(Some("manifest unknown")));
    harness.pod("web", web());
    harness.secs(100);
    harness.edit("web", |pod| pod["spec"]["containers"][0]["image"] = json!("web:2"));
    harness.secs(2);
    assert_eq!(harness.status("web")["phase"], "Running");
    assert_eq!(harness.container("web")["restartCount"], 0);
}

#[test]
fn never_policy_and_invalid_name_are_reported() {
    for (image, policy, reason, message) in [
        ("gone:1", "Never", "ErrImageNeverPull", "Container image \"gone:1\" is not present with pull policy of Never"),
        (
            "NO/Image:1:",
            "IfNotPresent",
            "InvalidImageName",
            "Failed to apply default image tag \"NO/Image:1:\": couldn't parse image name \"NO/Image:1:\": invalid reference format",
        ),
    ] {
        let mut harness = Harness::new();
        harness.pod("web", json!({"containers": [{"name": "web", "image": image, "imagePullPolicy": policy}]}));
        harness.secs(5);
        let waiting = harness.container("web")["state"]["waiting"].clone();
        assert_eq!(waiting, json!({"reason": reason, "message": message}));
        assert!(harness.events("web").contains(&format!("Failed: Error: {reason}")), "{:?}", harness.events("web"));
    }
}

#[test]
fn always_policy_pulls_a_local_image() {
    let mut harness = Harness::new();
    harness.pod("web", json!({"containers": [{"name": "web", "image": "web:1", "imagePullPolicy": "Always"}]}));
    harness.secs(3);
    assert!(harness.events("web")[1].starts_with("Pulled: Successfully pulled image"), "{:?}", harness.events("web"));
}

#[test]
fn start_failure_is_reported_as_start_error() {
    let mut harness = Harness::new();
    harness.fake.set_image("web:1", Image { life: Life::Missing, ..Image::default() });
    harness.pod("web", web());
    harness.secs(4);
    let web = harness.container("web");
    assert_eq!(web["state"]["waiting"]["reason"], "CrashLoopBackOff");
    let last = &web["lastState"]["terminated"];
    assert_eq!((&last["exitCode"], &last["reason"]), (&json!(128), &json!("StartError")));
    assert_eq!(last["message"], "exec: no such file or directory");
    assert!(harness.events("web").contains(&"Failed: Error: exec: no such file or directory".to_owned()));
    harness.secs(60);
    assert!(harness.container("web")["restartCount"].as_i64().unwrap() >= 3);
}

#[test]
fn deleted_pod_does_not_wait_for_its_pull() {
    let mut harness = Harness::new();
    harness.fake.set_image("web:1", absent(None));
    harness.pod("web", web());
    harness.run(Duration::from_millis(700));
    harness.delete("web", 30);
    harness.run(Duration::from_millis(200));
    assert_eq!(harness.finished, ["web"]);
}

#[test]
fn run_as_non_root_waits_for_a_non_root_image() {
    let mut harness = Harness::new();
    harness.pod(
        "web",
        json!({"containers": [{"name": "web", "image": "web:1", "securityContext": {"runAsNonRoot": true}}]}),
    );
    harness.secs(3);
    let waiting = harness.container("web")["state"]["waiting"].clone();
    assert_eq!(waiting["reason"], "CreateContainerConfigError");
    let message = waiting["message"].as_str().unwrap();
    assert!(message.starts_with("container has runAsNonRoot and image will run as root (pod: \"web_default("));
    assert!(harness.events("web").contains(&format!("Failed: Error: {message}")), "{:?}", harness.events("web"));
    assert_eq!(harness.fake.starts().len(), 0);
    harness.fake.set_image("web:1", Image { user: Some("1000".into()), ..Image::default() });
    harness.secs(30);
    assert_eq!(harness.status("web")["phase"], "Running");
}
