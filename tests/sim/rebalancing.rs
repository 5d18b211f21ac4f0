//! Rebalancing: a returning node gets its share of the pods that were scheduled without it.

use serde_json::json;

use skein_object::{Key, kinds};

use crate::quiet::leader;
use crate::scenarios::{create_object, pass, world};
use crate::world::World;

/// Returns the number of running pods of an app on each host, as the first host sees them.
fn shares(world: &World, app: &str) -> [usize; 3] {
    ["n1", "n2", "n3"].map(|node| {
        let pods = world.hosts[0].view.on_node(node).filter(|pod| pod.labels["app"] == app && !pod.terminating);
        pods.filter(|pod| pod.phase.as_deref() == Some("Running")).count()
    })
}

#[test]
fn pods_move_one_by_one_after_delay_unless_pinned() {
    let mut world = world(3);
    let away = if leader(&world) == Some(2) { 1 } else { 2 };
    world.isolate(away);
    pass(&mut world, 20);
    for (app, replicas, moves, volumes) in [
        ("web", 6, "true", json!([])),
        ("stays", 3, "false", json!([])),
        ("data", 3, "true", json!([{"name": "v", "emptyDir": {}}])),
    ] {
        let template = json!({"metadata": {"labels": {"app": app}, "annotations": {"skein.dev/rebalance": moves}},
            "spec": {"volumes": volumes, "containers": [{"name": "main", "image": "app:1"}]}});
        let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": app}}, "template": template});
        create_object(&mut world, 0, &Key::new(&kinds::DEPLOYMENT, "default", app), json!({"spec": spec}));
    }
    pass(&mut world, 20);
    world.heal();
    pass(&mut world, 50);
    assert_eq!(shares(&world, "web")[away], 0);
    for _ in 0..120 {
        pass(&mut world, 1);
        assert!(shares(&world, "web").iter().sum::<usize>() >= 5);
    }
    assert_eq!(shares(&world, "web"), [2, 2, 2]);
    assert_eq!(["stays", "data"].map(|app| shares(&world, app)[away]), [0, 0]);
}
