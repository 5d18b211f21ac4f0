//! The bytes that writes and idle clusters put on uplinks and LANs.

use std::time::Duration;

use rand::RngExt;
use serde_json::json;

use skein_object::{Key, kinds};

use crate::quiet::{self, cut_power, wait};
use crate::scenarios::{create_object, pass};
use crate::wire::{Meter, Uplink};
use crate::world::World;

use super::{measure, slow_down, world};

const WRITE_BYTES: usize = 30_000;

/// Writes [`WRITE_BYTES`] on `host`, and returns the time until every running agent serves them.
fn write(world: &mut World, host: usize, name: &str) -> Duration {
    let key = Key::new(&kinds::CONFIG_MAP, "default", name);
    let text: String = (0..WRITE_BYTES).map(|_| world.random.random_range('a'..='z')).collect();
    create_object(world, host, &key, json!({"data": {"text": text}}));
    wait(world, 30_000, |world| world.hosts.iter().all(|host| host.node.is_none() || host.view.get(&key).is_some()))
}

#[test]
fn write_crosses_an_uplink_once_for_each_other_site() {
    let mut world = world(1, &[1, 3, 3, 3], Uplink::HOME, 3);
    world.network.wire.meter = Some(Meter::default());
    assert!(write(&mut world, 2, "large") < Duration::from_millis(500));
    pass(&mut world, 3);
    let meter = world.network.wire.meter.take().expect("it was set above");
    let copies: Vec<usize> = meter.uplinks.values().map(|bytes| bytes / WRITE_BYTES).collect();
    assert_eq!(copies, [1, 3, 1, 1], "{meter:?}");
}

#[test]
fn dead_forwarder_delays_a_write_by_two_seconds_at_most() {
    for dead in 1..4 {
        let mut world = world(2, &[1, 3], Uplink::HOME, 0);
        // At this pace neither the mesh nor a probe notices in time.
        slow_down(&mut world);
        cut_power(&mut world, dead);
        assert!(write(&mut world, 0, "first") < Duration::from_secs(2));
        assert!(write(&mut world, 0, "second") < Duration::from_millis(500));
    }
}

/// Returns the idle bytes per second in both directions together on the busiest uplink behind NAT.
fn idle_uplink(sizes: &[usize], is_slow: bool) -> usize {
    let mut world = world(3, sizes, Uplink::HOME, 0);
    quiet::deploy(&mut world);
    if is_slow {
        slow_down(&mut world);
    }
    let seconds = if is_slow { 7_200 } else { 180 };
    pass(&mut world, if is_slow { 300 } else { 30 });
    measure(&mut world, seconds).uplinks.values().skip(1).max().expect("there are homes") / seconds
}

#[test]
fn idle_site_of_three_uses_two_kilobytes_a_second() {
    assert!(idle_uplink(&[1, 3, 3], false) <= 2_000);
}

#[test]
fn idle_site_of_three_with_the_leader_uses_two_kilobytes_a_second() {
    let mut world = world(3, &[3, 3, 1], Uplink::HOME, 0);
    world.network.wire.uplinks.reverse();
    assert_eq!(quiet::leader(&world), Some(0));
    assert!(measure(&mut world, 90).uplinks[&0] / 90 <= 2_000);
}

#[test]
#[ignore = "long: two hours, so that anti-entropy between sites counts"]
fn long_idle_site_of_three_uses_200_megabytes_a_month_at_the_slow_pace() {
    assert!(idle_uplink(&[1, 3, 3], true) <= 77);
}

/// The leader's site is not among those checked: its heartbeats to every member take it above the bound.
#[test]
#[ignore = "long: thirty nodes"]
fn long_idle_site_among_ten_uses_two_kilobytes_a_second() {
    assert!(idle_uplink(&[3; 10], false) <= 2_000);
}

#[test]
fn idle_follower_on_a_lan_of_ten_sends_four_kilobytes_a_second() {
    let mut world = world(4, &[10], Uplink::HOME, 0);
    let mut rates: Vec<usize> = measure(&mut world, 60).hosts.values().map(|bytes| bytes / 60).collect();
    rates.sort_unstable();
    // The leader's heartbeats to four voters alone are 40 frames a second.
    assert!(rates[8] <= 4_000 && rates[9] <= 11_000, "{rates:?}");
}
