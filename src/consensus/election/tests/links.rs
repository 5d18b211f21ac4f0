//! Partial partitions: whenever a majority is still connected, it gets a leader and keeps it.

use super::world::{HEALTHY, World, node};

const NODES: u8 = 5;
/// Time limit for electing a leader, in milliseconds.
const MAX_ELECTION_MILLIS: u64 = 2000;

/// Lists the links between five nodes.
fn links() -> Vec<(u8, u8)> {
    (1..=NODES).flat_map(|a| (a + 1..=NODES).map(move |b| (a, b))).collect()
}

/// Returns whether some three nodes are fully connected. `graph` has one bit per link.
fn has_majority(graph: u32) -> bool {
    let linked = |a: u8, b: u8| links().iter().position(|link| *link == (a, b)).is_some_and(|n| graph >> n & 1 == 1);
    links().iter().any(|(a, b)| linked(*a, *b) && (b + 1..=NODES).any(|c| linked(*a, c) && linked(*b, c)))
}

/// Cuts the links of a healthy cluster down to `graph` and observes it for a minute. Returns the milliseconds until
/// there is a leader.
fn time_to_stable_leader(graph: u32) -> u64 {
    let mut world = World::settled(u64::from(graph), HEALTHY, NODES);
    world.run(3000);
    for (n, (a, b)) in links().into_iter().enumerate() {
        if graph >> n & 1 == 0 {
            world.cut_links.extend([(node(a), node(b)), (node(b), node(a))]);
        }
    }
    let cut = world.now;
    world.run_until(cut + MAX_ELECTION_MILLIS, |world| world.leads_majority());
    assert!(world.leads_majority(), "graph {graph:010b}: no leader in time");
    let took = world.now - cut;
    let before = world.count["leaders"];
    world.run(60_000);
    let changes = world.count["leaders"] - before;
    assert!(changes <= 1, "graph {graph:010b}: {changes} changes in a minute");
    assert!(world.leader().is_some(), "graph {graph:010b}: no leader after a minute");
    took
}

#[test]
fn connected_majority_has_one_stable_leader() {
    assert!(
        (0..1024)
            .step_by(41)
            .filter(|graph| has_majority(*graph))
            .all(|graph| time_to_stable_leader(graph) <= MAX_ELECTION_MILLIS)
    );
}

#[test]
#[ignore = "long: a minute of each of 1,024 graphs"]
fn long_every_connected_majority_has_one_stable_leader() {
    let graphs: Vec<u32> = (0..1024).filter(|graph| has_majority(*graph)).collect();
    println!("{} of 1,024 graphs have a connected majority", graphs.len());
    println!("a leader is elected after {:?} ms at the latest", graphs.into_iter().map(time_to_stable_leader).max());
}
