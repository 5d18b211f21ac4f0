//! Autoscaling under faults: only a leader scales, and a new leader waits before scaling down.

use serde_json::json;

use skein_object::{Key, kinds};

use crate::quiet::{leader, wait};
use crate::scenarios::{create_object, pass, world};
use crate::world::World;

#[test]
fn autoscaler_follows_metric_across_leader_changes() {
    let (mut world, key) = (world(3), Key::new(&kinds::DEPLOYMENT, "default", "w"));
    let template =
        json!({"metadata": {"labels": {"app": "w"}}, "spec": {"containers": [{"name": "main", "image": "app:1"}]}});
    create_object(
        &mut world,
        0,
        &key,
        json!({"spec": {"selector": {"matchLabels": {"app": "w"}}, "template": template}}),
    );
    let queue = json!({"metric": {"name": "queue"}, "target": {"type": "AverageValue", "averageValue": "10"}});
    let spec = json!({"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "w"},
        "minReplicas": 0, "maxReplicas": 9, "metrics": [{"type": "External", "external": queue}],
        "behavior": {"scaleDown": {"stabilizationWindowSeconds": 60}}});
    create_object(&mut world, 0, &Key::new(&kinds::HORIZONTAL_POD_AUTOSCALER, "default", "w"), json!({"spec": spec}));
    let size = |world: &World, host: usize| world.hosts[host].view.get(&key)?.value()["spec"]["replicas"].as_i64();
    let running = |world: &World| world.hosts.iter().map(|host| host.docker.running().count()).sum::<usize>();
    world.load = 40;
    wait(&mut world, 30_000, |world| running(world) == 4);

    let former = leader(&world).expect("a leader exists");
    let other = (former + 1) % 3;
    world.isolate(former);
    world.load = 0;
    pass(&mut world, 50);
    assert_eq!(size(&world, other), Some(4));
    pass(&mut world, 40);
    assert_eq!((size(&world, other), size(&world, former)), (Some(0), Some(4)));
    world.heal();
    wait(&mut world, 60_000, |world| running(world) == 0);
    world.load = 15;
    wait(&mut world, 30_000, |world| running(world) == 2);
}
