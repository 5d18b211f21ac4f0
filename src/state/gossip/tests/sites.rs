//! Gossip between sites: forwarders, and anti-entropy over uplinks.

use super::world::{World, ms};
use crate::gossip::*;

/// Creates nodes at the sites named by the letters of `layout`. An upper-case letter is a worker.
fn world(layout: &str) -> World {
    let mut world = World::connected(layout.len() as u8, 1);
    world.run(ms(3_000));
    let letters: BTreeMap<NodeId, char> = world.nodes.iter().map(|node| node.id).zip(layout.chars()).collect();
    let labels = letters.iter().map(|(id, letter)| (*id, letter.to_lowercase().to_string())).collect();
    for node in &mut world.nodes {
        node.gossip.set_sites(Sites::new(node.id, &labels, &|id| letters[id].is_lowercase()));
    }
    world.sent.clear();
    world
}

#[test]
fn every_member_gets_one_copy_and_every_site_one_from_the_origin() {
    let mut world = world("aaabbbcccdddeeefffggg");
    world.publish(0, 1, 100);
    world.settle(ms(20));
    world.run(ms(3_000));
    assert_eq!(["forward", "batches", "pull"].map(|kind| world.count(kind)), [6, 14, 0]);
}

#[test]
fn trusted_member_does_not_depend_on_a_worker() {
    let mut world = world("aBb");
    world.drop_if = |from, _, _| from == 1;
    world.publish(0, 1, 100);
    world.settle(ms(20));
}

#[test]
fn origin_serves_a_member_that_the_forwarder_does_not_reach() {
    let mut world = world("abbb");
    world.disconnect(1, 3);
    world.publish(0, 1, 100);
    world.settle(ms(20));
}

#[test]
fn silent_forwarder_delays_only_the_first_batch() {
    for layout in ["abbb", "abBB"] {
        let mut world = world(layout);
        world.drop_if = |from, _, message| from == 1 || matches!(message, Message::Pull { .. });
        for timeout in [1_200, 20] {
            world.publish(0, 1, 100);
            world.settle(ms(timeout));
        }
    }
}

#[test]
fn falsified_number_does_not_hide_a_forwarded_batch() {
    for victim in [1, 2] {
        let mut world = world("abbC");
        let origin = Origin { node: world.nodes[0].id, incarnation: 1 };
        let batches = vec![Batch { number: 1, records: Records::Raw([].into()) }];
        world.input(victim, Input::Received { from: world.nodes[3].id, message: Message::Batches { origin, batches } });
        world.publish(0, 1, 100);
        world.settle(ms(1_200));
    }
}

#[test]
fn anti_entropy_crosses_sites_rarely_but_does() {
    let mut world = world("aabb");
    world.write(0, 1, 100);
    world.run(ms(60_000));
    assert_eq!(world.counts(), [1, 1, 0, 0]);
    world.settle(ms(240_000));
}

#[test]
fn session_completes_on_a_line_that_needs_seconds_for_one_part() {
    let mut world = World::new(2, 1);
    world.time_per_byte = Duration::from_micros(32);
    world.write(0, 20, 50_000);
    world.connect(0, 1);
    world.settle(ms(180_000));
}
