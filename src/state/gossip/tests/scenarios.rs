//! Scenario tests of broadcast, pulls and anti-entropy.

use crate::gossip::*;

use super::world::*;

#[test]
fn broadcast_reaches_all_members_in_one_hop() {
    let mut world = World::connected(4, 1);
    world.sent.clear();
    world.publish(2, 3, 100);
    world.run(ms(1));
    assert_eq!(world.counts(), [3; 4]);
    world.run(ms(2_000));
    assert_eq!(world.sent, [("batches", 3)].into(), "one batch to each, and nothing more");
}

#[test]
fn large_publish_is_split_into_bounded_batches() {
    let mut world = World::connected(2, 1);
    world.sent.clear();
    world.publish(0, 64, 10);
    world.publish(0, 65, 10);
    world.publish(0, 10, 10_000);
    world.publish(0, 1, 3 << 20);
    world.run(ms(10));
    assert_eq!(world.count("batches"), 1 + 2 + 4 + 1);
    assert!(world.is_converged());
}

#[test]
fn a_chain_passes_batches_on_within_a_second() {
    for seed in 0..5 {
        let mut world = World::new(3, seed);
        world.connect(0, 1);
        world.connect(1, 2);
        world.run(ms(1_000 + 37 * seed));
        world.sent.clear();
        for _ in 0..5 {
            world.publish(0, 2, 100);
            let took = world.settle(ms(1_000));
            println!("a chain of three: {took:?}");
        }
        assert_eq!(world.count("begin"), 0, "{:?}", world.sent);
    }
}

#[test]
fn a_lost_batch_is_pulled_within_a_second() {
    let mut world = World::connected(3, 1);
    world.sent.clear();
    world.drop_if = |_, to, message| to == 2 && matches!(message, Message::Batches { .. });
    world.publish(0, 1, 100);
    world.publish(1, 1, 100);
    world.drop_if = |_, _, _| false;
    let took = world.settle(ms(1_000));
    println!("a lost batch: {took:?}");
    // Lose a batch that is followed by another one.
    world.drop_if = |_, to, message| to == 2 && matches!(message, Message::Batches { .. });
    world.publish(0, 1, 100);
    world.drop_if = |_, _, _| false;
    world.publish(0, 1, 100);
    world.settle(ms(1_000));
    assert_eq!(world.count("begin"), 0, "{:?}", world.sent);
    assert!(world.count("pull") <= 3, "{:?}", world.sent);
}

#[test]
fn a_batch_that_is_merely_late_is_not_pulled() {
    let mut world = World::connected(3, 1);
    world.sent.clear();
    world.faults = LinkFaults { jitter: ms(150), ..NO_FAULTS };
    for _ in 0..50 {
        world.publish(0, 1, 100);
        world.run(ms(170));
    }
    world.settle(ms(200));
    assert_eq!(world.count("pull"), 0);
}

#[test]
fn long_outage_is_repaired_by_bounded_pulls() {
    let mut world = World::connected(2, 1);
    world.sent.clear();
    world.drop_if = |_, _, message| matches!(message, Message::Batches { .. });
    (0..30).for_each(|_| world.publish(0, 1, 30_000));
    world.drop_if = |_, _, _| false;
    world.settle(ms(2_000));
    assert!(world.count("batches") > 30 + 3 && world.count("begin") == 0, "{:?}", world.sent);
}

#[test]
fn evicted_batches_are_recovered_by_anti_entropy() {
    let mut world = World::connected(2, 1);
    world.drop_if = |_, _, message| matches!(message, Message::Batches { .. });
    (0..300).for_each(|_| world.publish(0, 1, 10));
    world.drop_if = |_, _, _| false;
    world.sent.clear();
    world.settle(ms(3_000));
    assert!(world.count("lacking") >= 1 && world.count("records") >= 1, "{:?}", world.sent);
    world.run(ms(12_000));
    world.sent.clear();
    world.run(ms(2_000));
    assert_eq!(world.count("pull"), 0, "the version vector has caught up");
}

#[test]
fn connecting_nodes_exchange_missing_records() {
    let mut world = World::new(2, 1);
    world.write(0, 40, 100);
    world.write(1, 50, 100);
    let began = world.now;
    world.connect(1, 0);
    world.run(ms(20));
    assert_eq!(world.counts(), [90, 90]);
    assert_eq!(world.nodes[0].exchanged, [(began, 1)]);
    assert_eq!(world.nodes[1].exchanged, [(began + ms(1), 0)]);
    assert_eq!((world.count("begin"), world.count("busy")), (1, 0));
}

#[test]
fn empty_node_gets_everything_in_bounded_frames() {
    let mut world = World::new(2, 1);
    world.write(0, 1_500, 1_000);
    world.write(0, 1, 4_000_000);
    world.connect(0, 1);
    world.settle(ms(100));
    world.run(ms(10));
    assert!(world.count("records") >= 8, "{:?}", world.sent);
    assert_eq!((world.nodes[0].exchanged.len(), world.nodes[1].exchanged.len()), (1, 1));
}

#[test]
fn small_difference_lists_only_its_buckets() {
    let mut world = World::new(2, 1);
    world.write(0, 3_000, 20);
    world.connect(0, 1);
    world.run(ms(100));
    world.write(0, 2, 20);
    world.bytes = 0;
    world.input(0, Input::Exchange(world.nodes[1].id));
    world.run(ms(20));
    assert!(world.is_converged());
    println!("2 differences in 3,000 records: {} bytes", world.bytes);
    assert!(world.bytes < 5_000, "{} bytes", world.bytes);
}

#[test]
fn simultaneous_starts_share_one_session() {
    let mut world = World::connected(2, 1);
    world.write(0, 1, 100);
    world.write(1, 1, 100);
    world.run(ms(200));
    world.sent.clear();
    world.nodes.iter_mut().for_each(|node| node.exchanged.clear());
    world.input(1, Input::Exchange(world.nodes[0].id));
    world.input(0, Input::Exchange(world.nodes[1].id));
    world.run(ms(300));
    assert!(world.is_converged());
    assert_eq!((world.nodes[0].exchanged.len(), world.nodes[1].exchanged.len()), (1, 1));
    assert_eq!(world.count("reply"), 1, "{:?}", world.sent);
}

#[test]
fn simultaneous_starts_do_not_wait_for_abandoned_session() {
    let mut slowest = Duration::ZERO;
    for seed in 0..200 {
        let mut world = World::connected(2, seed);
        world.faults = LinkFaults { jitter: ms(20), ..NO_FAULTS };
        for (at, peer) in [(1, 0), (0, 1)] {
            world.input(at, Input::Exchange(world.nodes[peer].id));
            world.run(ms(seed % 20));
        }
        world.run(ms(30));
        let requested_at = world.now;
        world.input(0, Input::Exchange(world.nodes[1].id));
        while world.nodes[0].exchanged.iter().all(|(began, _)| *began < requested_at) {
            world.run(ms(10));
        }
        slowest = slowest.max(world.now.since(requested_at));
    }
    assert!(slowest < ms(1_000), "{slowest:?}");
}

#[test]
fn session_requested_early_starts_on_connect() {
    let mut world = World::new(2, 1);
    world.write(0, 1, 100);
    // The request is on the larger node, which does not initiate by itself. The smaller node's `Begin` is lost.
    world.input(1, Input::Exchange(world.nodes[0].id));
    world.run(ms(500));
    assert_eq!(world.count("begin"), 0);
    world.drop_if = |from, _, message| from == 0 && kind(message) == "begin";
    world.connect(0, 1);
    world.run(ms(50));
    world.drop_if = |_, _, _| false;
    world.settle(ms(5_000));
}

#[test]
fn begin_that_overtakes_connection_event_is_recovered() {
    let mut world = World::new(2, 1);
    world.write(0, 1, 100);
    let (small, large) = (world.nodes[0].id, world.nodes[1].id);
    let held = TestRecords::default();
    let outputs = world.nodes[0].gossip.handle(world.now, Input::Connected(large), &held);
    let [Output::Send { message, .. }] = &outputs[..] else { panic!("{outputs:?}") };
    let early = Input::Received { from: small, message: message.clone() };
    assert!(world.nodes[1].gossip.handle(world.now, early, &held).is_empty());
    world.connect(0, 1);
    let took = world.settle(ms(200));
    println!("{took:?}");
}

#[test]
fn session_requested_during_another_runs_after_it() {
    let mut world = World::new(2, 1);
    world.connect(0, 1);
    world.run(ms(2));
    let requested_at = world.now;
    world.input(0, Input::Exchange(world.nodes[1].id));
    world.run(ms(300));
    let began: Vec<bool> = world.nodes[0].exchanged.iter().map(|(began, _)| *began >= requested_at).collect();
    assert_eq!(began, [false, true]);
}

#[test]
fn session_restarts_after_lost_message() {
    for lost in ["begin", "reply", "ids", "want", "records", "ack"] {
        let mut world = World::new(2, 1);
        world.write(0, 10, 100);
        world.write(1, 10, 100);
        world.drop_if = match lost {
            "begin" => |_, _, message| kind(message) == "begin",
            "reply" => |_, _, message| kind(message) == "reply",
            "ids" => |_, _, message| kind(message) == "ids",
            "want" => |_, _, message| kind(message) == "want",
            "records" => |_, _, message| kind(message) == "records",
            _ => |_, _, message| kind(message) == "ack",
        };
        world.connect(0, 1);
        world.run(ms(50));
        world.drop_if = |_, _, _| false;
        let took = world.settle(ms(4_500));
        println!("{lost} lost: {took:?}");
        world.run(ms(5_000));
        assert!(world.nodes.iter().all(|node| !node.exchanged.is_empty()), "{lost} lost");
    }
}

#[test]
fn new_node_syncs_with_all_despite_session_limit() {
    let mut world = World::connected(8, 1);
    world.publish(0, 20, 100);
    world.run(ms(100));
    world.restart(7);
    world.nodes[7].held = TestRecords::default();
    world.faults = LinkFaults { delay: ms(20), ..NO_FAULTS };
    (0..7).for_each(|other| world.connect(other, 7));
    world.run(ms(2_500));
    let with: BTreeSet<usize> = world.nodes[7].exchanged.iter().map(|(_, peer)| *peer).collect();
    assert_eq!(with.len(), 7, "exchanged with all: {with:?}");
    assert!(world.is_converged() && world.count("busy") > 0);
}

#[test]
fn restarted_node_renumbers_its_batches() {
    let mut world = World::connected(3, 1);
    (0..20).for_each(|_| world.publish(0, 1, 10));
    world.run(ms(10));
    world.restart(0);
    world.publish(0, 1, 10);
    world.connect(0, 1);
    world.connect(0, 2);
    world.run(ms(300));
    assert!(world.is_converged());
    world.sent.clear();
    world.publish(0, 1, 10);
    world.run(ms(1));
    assert!(world.is_converged());
    world.run(ms(1_000));
    assert_eq!(world.nodes[2].gossip.numbers()[&world.nodes[0].id], (2, 2));
    assert_eq!(world.count("begin"), 0, "{:?}", world.sent);
}

#[test]
fn removed_wanted_record_triggers_another_session() {
    let mut world = World::new(2, 1);
    world.write(0, 3, 100);
    world.connect(0, 1);
    // `Begin`, `Reply` and `Ids` have been sent. Now a register's record is replaced.
    world.run(ms(2));
    let gone = world.nodes[0].held.ids()[0];
    world.nodes[0].held.remove(&gone);
    world.write(0, 1, 100);
    world.run(ms(20));
    assert_eq!(world.nodes[1].exchanged, [], "the session is incomplete");
    world.run(ms(300));
    assert_eq!(world.nodes[1].exchanged.len(), 1);
    assert!(world.is_converged());
}

#[test]
fn idle_cluster_only_compares_fingerprints() {
    let mut world = World::connected(3, 1);
    (0..3).for_each(|at| world.publish(at, 200, 100));
    world.run(ms(20_000));
    (world.sent, world.bytes) = (BTreeMap::new(), 0);
    world.run(ms(600_000));
    let rounds = world.count("begin");
    // Each of the three nodes initiates a session every 15 to 30 s.
    assert!((60..=120).contains(&rounds), "{:?}", world.sent);
    assert_eq!(world.sent, [("begin", rounds), ("reply", rounds), ("ids", rounds)].into());
    println!("idle: {} bytes a second a node, numbers in probes included", world.bytes / 600 / 3);
    println!("idle: {:?} in 600 s", world.sent);
}

#[test]
fn session_vouches_only_for_settled_batches() {
    let mut world = World::new(3, 1);
    world.connect(0, 1);
    world.run(ms(1_000));
    world.publish(0, 1, 100);
    world.run(ms(10));
    // The batch that node 1 received is not durable yet, so it is not in its record set.
    let held = std::mem::take(&mut world.nodes[1].held);
    world.connect(1, 2);
    world.run(ms(100));
    assert_eq!(world.counts()[2], 0);
    world.nodes[1].held = held;
    world.settle(ms(1_000));
}

#[test]
fn badly_signed_record_is_dropped_and_not_forwarded() {
    let mut world = World::connected(2, 1);
    let origin = Origin { node: world.nodes[0].id, incarnation: 1 };
    let good: Vec<Arc<[u8]>> = world.write(0, 2, 10).iter().map(|r| Arc::clone(&r.record().raw)).collect();
    let mut bad = good[1].to_vec();
    *bad.last_mut().unwrap() ^= 1;
    let raws: Arc<[Arc<[u8]>]> = [Arc::clone(&good[0]), bad.into()].into();
    let batches = vec![Batch { number: 1, records: Records::Raw(raws) }];
    let message = Message::of_bytes(&Message::Batches { origin, batches }.to_bytes()).unwrap();
    let input = Input::Received { from: origin.node, message };
    let held = TestRecords::default();
    let node = &mut world.nodes[1];
    let outputs = node.gossip.handle(world.now, input, &held);
    assert!(matches!(&outputs[..], [Output::Deliver { records, .. }] if records.len() == 1));
    assert_eq!(node.gossip.numbers()[&origin.node], (1, 1), "the batch counts as received and is not pulled again");
    let pull = Input::Received { from: origin.node, message: Message::Pull { origin, numbers: vec![1] } };
    let answer = node.gossip.handle(world.now, pull, &held);
    assert!(matches!(&answer[..], [Output::Send { message: Message::Lacking { .. }, .. }]));
}

#[test]
fn frames_from_unknown_peers_and_sessions_are_ignored() {
    let mut world = World::connected(2, 1);
    let peer = world.nodes[0].id;
    let held = TestRecords::default();
    let session = message::SessionId { incarnation: 9, number: 9 };
    let part = message::Part { number: 0, last: true };
    let steps = [
        SessionStep::Busy {},
        SessionStep::Ack { number: 0 },
        SessionStep::Want { part, ids: vec![RecordId([0; 16])] },
        SessionStep::Records { part, gone: false, records: Records::Verified { records: Vec::new(), left_out: 0 } },
    ];
    for step in steps {
        let input = Input::Received { from: peer, message: Message::Exchange { session, step } };
        assert!(world.nodes[1].gossip.handle(world.now, input, &held).is_empty());
    }
    let begin = SessionStep::Begin { fingerprint: Default::default(), numbers: VersionVector::new() };
    let message = Message::Exchange { session, step: begin };
    let unknown_peer = Input::Received { from: NodeId([9; 32]), message: message.clone() };
    assert!(world.nodes[1].gossip.handle(world.now, unknown_peer, &held).is_empty());
    let member = Input::Received { from: peer, message };
    assert_eq!(world.nodes[1].gossip.handle(world.now, member.clone(), &held).len(), 1);
    world.now = world.now + ms(5_000);
    assert!(world.nodes[1].gossip.handle(world.now, Input::Tick, &held).len() <= 1);
    let late = world.nodes[1].gossip.handle(world.now + ms(5_000), member, &held);
    assert!(late.is_empty(), "a replayed session is stale: {late:?}");
}
