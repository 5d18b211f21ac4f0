//! The images of a version that a rollback has returned to.

use std::time::Duration;

use serde_json::{Value, json};

use skein_updates::rollback::images::RAN;

use crate::Input;
use crate::action::{Observation, PodStep};
use crate::fake::{Image, Life};
use crate::gauges::{self, FsStats, Gauges, HostAction};

use super::harness::{Harness, web};
use super::world;

const GOOD: &str = "sha256:good";
const BAD: &str = "sha256:bad";

/// Moves the name `web:1` to the image `id`. The containers of [`BAD`] crash.
fn build(harness: &mut Harness, id: &str) {
    let crash = Life::Exit { after: Duration::from_millis(10), code: 1, message: String::new() };
    let life = if id == BAD { crash } else { Life::Run };
    harness.fake.set_image("web:1", Image { id: Some(id.into()), life, ..Image::default() });
}

fn annotations(good: &[&str], failed: &[&str]) -> Value {
    json!({RAN: json!({"web": {"good": good, "failed": failed}}).to_string()})
}

fn add_pod(harness: &mut Harness, policy: &str, good: &[&str], failed: &[&str]) {
    let metadata = json!({"namespace": "default", "name": "web", "annotations": annotations(good, failed)});
    let spec = json!({"nodeName": "n1", "containers": [{"name": "web", "image": "web:1", "imagePullPolicy": policy}]});
    harness.apply(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
}

fn started(harness: &Harness) -> Vec<&str> {
    harness.fake.starts().iter().map(|start| start.image_id.as_str()).collect()
}

fn crash(harness: &mut Harness) {
    let (now, id) = (harness.now(), harness.id("web"));
    harness.fake.kill(now, &id);
    harness.secs(30);
}

#[test]
fn the_good_image_runs_at_every_start_without_a_pull() {
    for policy in ["Always", "IfNotPresent", "Never"] {
        let mut harness = Harness::new();
        build(&mut harness, GOOD);
        build(&mut harness, BAD);
        add_pod(&mut harness, policy, &["sha256:arm", GOOD], &[BAD]);
        harness.secs(3);
        crash(&mut harness);
        assert_eq!(started(&harness), [GOOD, GOOD], "{policy}");
        let status = harness.container("web");
        assert_eq!(json!([status["image"], status["imageID"], status["ready"]]), json!(["web:1", GOOD, true]));
        assert!(!harness.steps().iter().any(|step| matches!(step, PodStep::PullImage { never: false, .. })));
    }
}

#[test]
fn the_failed_image_never_starts_and_the_good_one_ends_the_wait() {
    // A name is no ID, although the runtime finds an image for it.
    for (policy, good) in [("Always", GOOD), ("IfNotPresent", "web:1")] {
        let mut harness = Harness::new();
        build(&mut harness, BAD);
        add_pod(&mut harness, policy, &[good, GOOD], &[BAD]);
        harness.secs(60);
        assert!(started(&harness).is_empty());
        let waiting = harness.container("web")["state"]["waiting"].clone();
        assert_eq!(waiting["reason"], "CreateContainerConfigError");
        let message = waiting["message"].as_str().unwrap();
        assert!(message.starts_with("image \"web:1\" is now sha256:bad, which was rolled back"), "{message}");
        harness.fake.set_image("loaded:1", Image { id: Some(GOOD.into()), ..Image::default() });
        harness.secs(100);
        assert_eq!(started(&harness), [GOOD]);
    }
}

#[test]
fn without_a_good_image_the_name_is_pulled() {
    for (id, failed) in [("sha256:fixed", BAD), (GOOD, GOOD)] {
        let mut harness = Harness::new();
        harness.fake.set_image("web:1", Image { id: Some(id.into()), local: false, ..Image::default() });
        add_pod(&mut harness, "IfNotPresent", &[GOOD], &[failed]);
        harness.secs(5);
        assert_eq!(started(&harness), [id]);
        assert_eq!(harness.count("web", "Pulling"), 1);
    }
}

#[test]
fn a_name_that_moves_after_the_check_does_not_reach_the_container() {
    let mut harness = Harness::new();
    build(&mut harness, "sha256:fixed");
    add_pod(&mut harness, "IfNotPresent", &[GOOD], &[BAD]);
    for _ in 0..200 {
        harness.run(Duration::from_millis(10));
        if harness.count("web", "Pulled") > 0 {
            build(&mut harness, BAD);
        }
    }
    assert_eq!(started(&harness), ["sha256:fixed"]);
}

#[test]
fn the_annotation_restarts_nothing_and_applies_from_the_next_start() {
    let mut harness = Harness::new();
    build(&mut harness, GOOD);
    harness.pod("web", web());
    harness.secs(3);
    build(&mut harness, BAD);
    harness.edit("web", |pod| pod["metadata"]["annotations"] = annotations(&[GOOD], &[BAD]));
    harness.restart_agent(Duration::from_secs(1));
    harness.secs(10);
    assert_eq!(started(&harness), [GOOD]);
    crash(&mut harness);
    assert_eq!(started(&harness), [GOOD, GOOD]);
}

#[test]
fn a_kept_image_is_collected_only_after_its_release() {
    let mut harness = Harness::new();
    harness.secs(200);
    harness.kubelet.kept_images.insert(GOOD.into());
    let image = gauges::Image { id: GOOD.into(), names: vec![], size: 1, unused_since: Some(world::at(10).wall) };
    let containers = Some(FsStats { capacity: 10_000, available: 1_000 });
    let low_disk = Observation::Gauged(Gauges { containers, images: vec![image], ..Gauges::default() });
    harness.inject(low_disk.clone());
    assert!(harness.host_actions.is_empty());
    (0..2).for_each(|_| harness.handle(Input::RollbacksChanged));
    harness.inject(low_disk);
    let expected = [HostAction::KeepImages([].into()), HostAction::RemoveImages(vec![GOOD.into()])];
    assert_eq!(harness.host_actions, expected);
}
