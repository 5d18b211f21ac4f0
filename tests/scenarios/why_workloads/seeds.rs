//! Volumes that Podman has not filled with the image's files.

use serde_json::json;

use super::support::{fails, says, web};
use crate::why::World;

#[test]
fn an_unseeded_volume_is_reported_once_for_its_workload() {
    let mut world = World::new();
    world.create(&web(2));
    world.wait(10);
    let pods = world.pods("web");
    for pod in &pods {
        let metadata = world.get(pod)["metadata"].clone();
        world.create_value(json!({
            "apiVersion": "v1", "kind": "Event", "metadata": {"name": metadata["name"]},
            "involvedObject": {"kind": "Pod", "namespace": "default", "name": metadata["name"], "uid": metadata["uid"]},
            "type": "Warning", "reason": "VolumeNotSeeded", "message": "the empty volumes at /data",
        }));
    }
    world.wait(10);
    fails(&world, "deploy/web", "VolumeNotSeeded", &["empty volume", "/data"]);
    says(&world, &pods[0], "VolumeNotSeeded", &["/data"]);
}
