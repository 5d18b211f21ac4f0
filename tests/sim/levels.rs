//! Agents with different feature levels in one cluster.

use skein_base::features::{FIRST_LEVEL, LEVEL};
use skein_object::{Key, kinds};

use crate::scenarios::pass;
use crate::world::{SimConfig, World};

/// Creates a cluster of three hosts with these levels, without faults or users.
fn world(levels: [u32; 3]) -> World {
    let mut world = World::new(0, SimConfig::default());
    world.faults_enabled = false;
    for (host, level) in world.hosts.iter_mut().zip(levels) {
        host.level = level;
    }
    world
}

fn levels(world: &World) -> Vec<Option<u32>> {
    world.hosts.iter().map(|host| host.node.as_ref().map(skein_node::Node::level)).collect()
}

/// Restarts a host's agent as a build of another level.
fn replace(world: &mut World, host: usize, level: u32) {
    world.crash(host).expect("invariants hold");
    world.hosts[host].level = level;
    pass(world, 30);
}

/// Returns whether `seen_from` considers the node `name` unreachable.
fn is_lost(world: &World, seen_from: usize, name: &str) -> bool {
    let node = world.hosts[seen_from].view.get(&Key::cluster(&kinds::NODE, name)).expect("a Node");
    node.value()["spec"]["taints"].to_string().contains("node.kubernetes.io/unreachable")
}

#[test]
fn the_level_rises_when_the_last_member_has_it_and_never_falls() {
    let mut world = world([FIRST_LEVEL; 3]);
    pass(&mut world, 20);
    assert_eq!(levels(&world), [Some(FIRST_LEVEL); 3]);
    replace(&mut world, 1, LEVEL);
    replace(&mut world, 2, LEVEL);
    assert_eq!(levels(&world), [Some(FIRST_LEVEL); 3], "one member is old");
    replace(&mut world, 0, LEVEL);
    assert_eq!(levels(&world), [Some(LEVEL); 3]);
    assert!((0..3).all(|host| !is_lost(&world, 0, &format!("n{}", host + 1))));
    replace(&mut world, 1, FIRST_LEVEL);
    assert!(is_lost(&world, 0, "n2") && is_lost(&world, 2, "n2"), "a node below the cluster's level is ignored");
    assert_eq!(world.hosts[0].node.as_ref().map(skein_node::Node::level), Some(LEVEL));
    replace(&mut world, 1, LEVEL);
    assert!(!is_lost(&world, 0, "n2") && !is_lost(&world, 2, "n2"));
}

#[test]
fn too_old_node_is_refused_with_explanation() {
    let mut world = world([LEVEL, FIRST_LEVEL, LEVEL]);
    pass(&mut world, 20);
    assert_eq!(levels(&world), [Some(LEVEL), None, Some(LEVEL)]);
    let message = format!("its feature level is {FIRST_LEVEL}, below the cluster's {LEVEL}");
    assert!(world.trace().contains(&message), "{}", world.trace());
}

#[test]
fn a_raised_level_is_on_every_disk_at_once() {
    let mut world = world([FIRST_LEVEL + 1; 3]);
    pass(&mut world, 20);
    // Nothing else is written at this level.
    (0..3).for_each(|host| replace(&mut world, host, FIRST_LEVEL + 2));
    for host in &world.hosts {
        assert_eq!(
            host.disk.registers[skein_base::features::REGISTER].value,
            skein_base::features::encode_level(FIRST_LEVEL + 2)
        );
    }
}
