//! Randomized faults: loss, delay, duplication, reordering, partitions and restarts. After healing, all nodes must
//! converge.

use rand::RngExt;

use crate::gossip::VersionVector;

use super::world::*;

#[derive(Debug, Default)]
struct Faults {
    partitions: usize,
    restarts: usize,
    writes: usize,
}

fn run_with_faults(seed: u64) -> (World, Faults) {
    let mut world = World::connected(3 + u8::try_from(seed % 3).unwrap(), seed);
    let mut faults = Faults::default();
    world.faults = LinkFaults { lost: 100, duplicated: 50, delay: ms(1), jitter: ms(60) };
    for _ in 0..60 {
        let at = world.random.random_range(0..world.nodes.len());
        let other = world.random.random_range(0..world.nodes.len());
        match world.random.random_range(0..10) {
            0 if at != other => {
                world.disconnect(at, other);
                faults.partitions += 1;
            }
            1 | 2 if at != other => world.connect(at, other),
            3 if world.random.random_ratio(1, 4) => {
                world.restart(at);
                faults.restarts += 1;
            }
            _ => {
                let count = world.random.random_range(1..4);
                world.publish(at, count, 50);
                faults.writes += count;
            }
        }
        let pause = world.random.random_range(0..400);
        world.run(ms(pause));
    }
    (world, faults)
}

/// Returns a node's version vector, without the origins that have sent nothing in their current run.
fn numbers(world: &World, at: usize) -> VersionVector {
    let numbers = world.nodes[at].gossip.numbers().iter();
    numbers.filter(|(_, (_, number))| *number > 0).map(|(node, number)| (*node, *number)).collect()
}

#[test]
fn nodes_converge_after_random_faults() {
    let (mut worst, mut sum, mut pulls, mut exchanges) = (ms(0), Faults::default(), 0, 0);
    for seed in 0..25 {
        let (mut world, faults) = run_with_faults(seed);
        for (a, b) in world.pairs() {
            world.connect(a, b);
        }
        // The links are still lossy.
        let took = world.settle(ms(40_000));
        worst = worst.max(took);
        world.faults = NO_FAULTS;
        world.run(ms(20_000));
        let numbers: Vec<_> = (0..world.nodes.len()).map(|at| numbers(&world, at)).collect();
        assert!(numbers.iter().all(|of| *of == numbers[0]), "seed {seed}: {numbers:?}");
        pulls += world.count("pull");
        world.sent.clear();
        world.run(ms(5_000));
        assert_eq!(world.count("pull"), 0, "seed {seed}: quiet again");
        sum.partitions += faults.partitions;
        sum.restarts += faults.restarts;
        sum.writes += faults.writes;
        exchanges += world.nodes.iter().map(|node| node.exchanged.len()).sum::<usize>();
    }
    println!("{sum:?}, {exchanges} exchanges, {pulls} pulls; worst heal {worst:?}");
    assert!(sum.partitions > 0 && sum.restarts > 0 && exchanges > 0 && pulls > 0);
}

#[test]
fn same_seed_gives_same_run() {
    let run = |seed| {
        let (world, _) = run_with_faults(seed);
        (world.sent.clone(), world.bytes, world.counts())
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7), run(8));
}
