//! ResourceQuota usage on both sides of a partition, and after it heals.

use serde_json::{Value, json};

use skein_object::{Key, Kind, kinds, write};
use skein_state::store::Change;

use crate::scenarios::{pass, submit_change, world};
use crate::world::World;

fn create(world: &mut World, host: usize, kind: &'static Kind, name: &str, mut object: Value) {
    object["apiVersion"] = kind.api_version().into();
    object["kind"] = kind.kind.into();
    object["metadata"]["name"] = name.into();
    let object = write::create_value(kind, "default", object).expect("valid object").object;
    submit_change(world, host, Change::Create { key: Key::new(kind, "default", name), object });
}

/// Returns the number of ConfigMaps in a host's quota status, excluding the one that every namespace has.
fn used_config_maps(world: &World, host: usize) -> i64 {
    let quota = world.hosts[host].view.get(&Key::new(&kinds::RESOURCE_QUOTA, "default", "few")).expect("object exists");
    let used = quota.value()["status"]["used"]["configmaps"].as_str().and_then(|used| used.parse::<i64>().ok());
    used.expect("it is counted") - 1
}

#[test]
fn each_side_counts_what_it_sees_and_the_sum_is_right_after_the_heal() {
    let mut world = world(3);
    create(&mut world, 0, &kinds::RESOURCE_QUOTA, "few", json!({"spec": {"hard": {"configmaps": "9"}}}));
    create(&mut world, 1, &kinds::CONFIG_MAP, "before", json!({}));
    pass(&mut world, 5);
    assert_eq!([0, 1, 2].map(|host| used_config_maps(&world, host)), [1, 1, 1]);
    let partition = world.network.partition([(0, 2), (2, 0), (1, 2), (2, 1)].into_iter().collect());
    pass(&mut world, 20);
    for (host, name) in [(0, "a"), (1, "b"), (2, "c"), (2, "d"), (2, "e")] {
        create(&mut world, host, &kinds::CONFIG_MAP, name, json!({}));
    }
    pass(&mut world, 10);
    assert_eq!([0, 1, 2].map(|host| used_config_maps(&world, host)), [3, 3, 4], "a caretaker counts too");
    assert!(world.network.heal(partition));
    pass(&mut world, 10);
    assert_eq!([0, 1, 2].map(|host| used_config_maps(&world, host)), [6, 6, 6]);
}
