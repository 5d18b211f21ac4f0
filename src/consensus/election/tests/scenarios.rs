//! Election scenarios, each with a single fault or change.

use std::time::Duration;

use skein_base::ids::Term;
use skein_base::time::Mono;

use crate::election::rule::Rule;
use crate::election::{Election, Input, Message, Output, ProposalError, ProposalId, Role, Timing};

use super::world::{Faults, HEALTHY, World, node, nodes};

#[test]
fn a_sole_voter_leads_after_its_own_saves() {
    let mut world = World::new(1, HEALTHY);
    world.start(1);
    world.run(25);
    assert_eq!(world.leading(), [(Term(2), 1)]);
    world.crash(1);
    world.start(1);
    world.run(25);
    assert_eq!(world.leading(), [(Term(3), 1)]);
}

#[test]
fn voter_set_grows_with_the_members() {
    for members in 2..=5 {
        let mut world = World::new(7, HEALTHY);
        world.max_voters = 5;
        world.start(1);
        world.run(50);
        for n in 2..=members {
            assert!(world.join(n));
            world.run(1000);
        }
        let voters = usize::from(if members == 2 { 1 } else { members - (members + 1) % 2 });
        assert_eq!(world.machine(1).ballot().voters.members.len(), voters, "{members} members");
    }
}

#[test]
fn witness_votes_if_that_makes_the_voter_count_odd() {
    for (others, votes) in [(2, true), (3, false), (6, true)] {
        for witness in 2..=others + 1 {
            let mut world = World::new(7, HEALTHY);
            world.max_voters = 5;
            world.witnesses = nodes([witness]);
            world.start(1);
            world.run(50);
            // All members are present before the first is made a voter.
            world.members = nodes(1..=others + 1);
            world.cut_links = (1..=others + 1).flat_map(|n| [(node(1), node(n)), (node(n), node(1))]).collect();
            let registers = world.machine(1).committed().clone();
            for n in 2..=others + 1 {
                world.add(n, crate::election::Ballot::default(), registers.clone());
                world.start(n);
            }
            world.run(500);
            world.cut_links.clear();
            world.run(3000);
            let voters = &world.machine(1).ballot().voters.members;
            assert_eq!(voters.len(), if others == 6 { 5 } else { 3 });
            assert_eq!(voters.contains(&node(witness)), votes, "{others} others, the witness is {witness}");
        }
    }
}

#[test]
fn removed_member_stops_voting() {
    let mut world = World::settled(3, HEALTHY, 3);
    world.run(2000);
    let leader = world.leader().unwrap();
    let gone = (1..=3).find(|n| *n != leader).unwrap();
    world.crash(gone);
    world.members.remove(&node(gone));
    world.run(2000);
    assert_eq!(world.machine(leader).ballot().voters.members, nodes([leader]));
}

#[test]
fn permanently_lost_voter_is_replaced() {
    for voters in [3, 5] {
        let mut world = World::settled(3, HEALTHY, voters);
        world.run(2000);
        for n in voters + 1..=voters + 2 {
            assert!(world.join(n));
        }
        world.run(2000);
        let leader = world.leader().unwrap();
        let gone = (1..=voters).find(|n| *n != leader).unwrap();
        world.crash(gone);
        world.run(100_000);
        assert!(
            world.machine(leader).ballot().voters.members.contains(&node(gone)),
            "the voter is not replaced at once"
        );
        world.run(100_000);
        let now = world.machine(leader).ballot().voters.members.clone();
        assert!(now.len() == usize::from(voters) && !now.contains(&node(gone)), "{now:?}");
        // The cluster now tolerates another failure, and the returning node changes nothing.
        let second = (1..=voters).find(|n| *n != leader && *n != gone).unwrap();
        world.crash(second);
        world.start(gone);
        world.run(5000);
        assert_eq!(world.leader(), Some(leader));
        assert_eq!(world.machine(leader).ballot().voters.members, now);
    }
}

#[test]
fn voter_is_not_removed_without_a_replacement() {
    let mut world = World::settled(3, HEALTHY, 5);
    world.run(2000);
    let leader = world.leader().unwrap();
    let gone = (1..=5).find(|n| *n != leader).unwrap();
    world.crash(gone);
    world.run(300_000);
    assert_eq!(world.machine(leader).ballot().voters.members.len(), 5);
}

#[test]
fn resigning_leader_is_replaced_at_once() {
    let mut times: Vec<u64> = (0..100).map(hand_over).collect();
    times.sort_unstable();
    println!("handed over: median {} ms, worst {} ms", times[50], times[99]);
    assert!(times[99] <= 50, "{times:?}");
}

/// Returns the milliseconds without a leader when the leader resigns.
fn hand_over(seed: u64) -> u64 {
    let mut world = World::settled(seed, HEALTHY, 5);
    world.run(3000 + seed * 7);
    let leader = world.leader().expect("there is a leader");
    world.input(node(leader), Input::Resign);
    assert!(world.run_until(world.now + 1000, |world| world.leader() != Some(leader)), "the leader did not step down");
    let left = world.now;
    assert!(world.run_until(left + 1000, |world| world.leader().is_some()), "seed {seed}");
    world.now - left
}

#[test]
fn leader_resigns_while_a_write_is_in_flight() {
    for seed in 0..20 {
        let mut world = World::settled(seed, HEALTHY, 3);
        world.run(3000);
        let leader = world.leader().expect("there is a leader");
        world.propose(leader, "busy");
        world.input(node(leader), Input::Resign);
        let is_replaced = |world: &World| world.leader().is_some_and(|next| next != leader);
        assert!(world.run_until(world.now + 1000, is_replaced), "seed {seed}");
    }
}

#[test]
fn leader_without_a_successor_stays() {
    let mut world = World::new(1, HEALTHY);
    world.start(1);
    world.run(50);
    let before = world.leading();
    world.input(node(1), Input::Resign);
    world.run(1000);
    assert_eq!((before.len(), world.leading()), (1, before));
}

#[test]
fn a_killed_leader_is_replaced_in_time() {
    for voters in [3, 5] {
        for reset in [false, true] {
            let mut times: Vec<u64> = (0..100).map(|seed| failover_millis(seed, voters, reset)).collect();
            times.sort_unstable();
            println!("{voters} voters, reset {reset}: median {} ms, worst {} ms", times[50], times[99]);
            let (median, worst) = if reset { (60, 100) } else { (420, 900) };
            assert!(times[50] <= median && times[99] <= worst, "median {} worst {}", times[50], times[99]);
        }
    }
}

#[test]
#[ignore = "long: a thousand kills"]
fn long_a_killed_leader_of_five_voters_is_replaced_in_time() {
    for faults in [HEALTHY, Faults { lost: 5, delay: 20, disk: 30, ..HEALTHY }] {
        let mut times: Vec<u64> = (0..1000).map(|seed| failover_millis_with(seed, 5, false, faults)).collect();
        times.sort_unstable();
        let (median, high, worst) = (times[500], times[990], times[999]);
        println!("5 voters, {} % lost: median {median} ms, p99 {high} ms, worst {worst} ms", faults.lost);
        assert!(median <= if faults.lost == 0 { 400 } else { 700 } && high <= 900 && worst <= 2000);
    }
}

/// Runs five voters on a network that loses one message in twenty. Returns the number of leader changes.
fn changes_on_a_bad_network(seconds: u64) -> u64 {
    let mut world = World::settled(7, Faults { lost: 5, delay: 20, disk: 30, ..HEALTHY }, 5);
    world.run(5000);
    let before = world.count["leaders"];
    world.run(seconds * 1000);
    world.count["leaders"] - before
}

#[test]
fn message_loss_causes_no_leader_change() {
    assert_eq!(changes_on_a_bad_network(1200), 0);
}

#[test]
#[ignore = "long: a day"]
fn long_message_loss_rarely_changes_the_leader_in_a_day() {
    let changes = changes_on_a_bad_network(24 * 3600);
    println!("{changes} changes of the leader in a day with 5 % lost");
    assert!(changes <= 5, "{changes}");
}

fn failover_millis(seed: u64, voters: u8, reset: bool) -> u64 {
    failover_millis_with(seed, voters, reset, HEALTHY)
}

fn failover_millis_with(seed: u64, voters: u8, reset: bool, faults: Faults) -> u64 {
    let mut world = World::settled(seed, faults, voters);
    world.run(3000 + seed * 7);
    let leader = world.leader().expect("there is a leader");
    world.crash(leader);
    let killed = world.now;
    if reset {
        // The leader's last messages arrive before the reset, as on a real connection.
        world.run(5);
        for n in (1..=voters).filter(|n| *n != leader) {
            world.input(node(n), Input::Gone(node(leader)));
        }
    }
    assert!(world.run_until(killed + 5000, |world| world.leader().is_some()), "seed {seed}");
    world.now - killed
}

#[test]
fn a_returning_node_raises_no_term() {
    let mut world = World::settled(5, HEALTHY, 3);
    world.run(2000);
    let before = world.leading();
    let away = (1..=3).find(|n| *n != before[0].1).unwrap();
    world.isolate(&nodes([away]));
    world.run(5000);
    world.cut_links.clear();
    world.run(2000);
    assert_eq!(world.leading(), before);
}

#[test]
fn a_leader_without_a_majority_steps_down_and_loses_its_proposals() {
    let mut world = World::settled(5, HEALTHY, 3);
    world.run(2000);
    let leader = world.leader().unwrap();
    world.isolate(&nodes([leader]));
    world.propose(leader, "key");
    world.run(1200);
    assert!(matches!(world.machine(leader).role(), Role::Follower { leader: None, .. }));
    assert_eq!(world.count["undecided"], 1);
}

#[test]
fn follower_rejects_proposals() {
    let mut machine =
        Election::new(node(1), 1, Timing::default(), crate::election::Ballot::default(), Default::default());
    let propose = Input::Propose { id: ProposalId(1), key: "key".into(), value: Vec::new() };
    let outputs = machine.handle(Mono(Duration::from_secs(1)), propose);
    assert_eq!(outputs, [Output::Decided { id: ProposalId(1), result: Err(ProposalError::NotLeader) }]);
}

#[test]
fn a_joiner_without_a_ballot_neither_votes_nor_campaigns() {
    let mut world = World::settled(5, HEALTHY, 3);
    let registers = Default::default();
    world.add(4, crate::election::Ballot::default(), registers);
    world.start(4);
    let voters = world.machine(1).ballot().voters.clone();
    world.input(node(4), Input::Received { from: node(1), message: Message::Vote { term: Term(9), voters } });
    world.run(1000);
    assert_eq!(world.machine(4).ballot().voted_for, None);
}

#[test]
fn a_leader_that_leaves_hands_over() {
    let mut world = World::settled(5, HEALTHY, 3);
    world.run(2000);
    let leader = world.leader().unwrap();
    world.members.remove(&node(leader));
    world.run(600);
    assert!(world.leader().is_some_and(|now| now != leader));
}

/// Rolls back, or with `lose` wipes, the disk of the only follower that has a committed write. Then kills the leader.
fn lose_follower_state(lose: bool, broken: Option<Rule>) -> World {
    let mut world = World::settled(5, HEALTHY, 3);
    world.broken = broken;
    world.run(2000);
    let leader = world.leader().unwrap();
    let mut others = (1..=3).filter(|n| *n != leader);
    let (forgetful, cut_off) = (others.next().unwrap(), others.next().unwrap());
    world.back_up(forgetful);
    world.isolate(&nodes([cut_off]));
    world.propose(leader, "key");
    world.run(500);
    assert_eq!(world.decided.len(), 1);
    if lose {
        world.lose_ballot(forgetful, true);
    } else {
        world.restore(forgetful);
    }
    world.start(forgetful);
    // A disabled rule is disabled on all nodes.
    world.run(100);
    world.crash(leader);
    world.cut_links.clear();
    world.run(3000);
    let meanwhile = world.leader();
    world.start(leader);
    world.run(3000);
    assert!(meanwhile.is_none(), "the remaining voters lack a committed write");
    assert_eq!(world.machine(world.leader().unwrap()).ballot().voters.members, nodes([1, 2, 3]));
    assert!(world.machine(forgetful).ballot().seat != 0, "the voter has a new incarnation");
    world
}

#[test]
fn a_voter_that_has_lost_its_files_becomes_another_voter() {
    lose_follower_state(true, None);
}

#[test]
fn voter_detects_a_disk_rollback_and_becomes_another_voter() {
    let world = lose_follower_state(false, None);
    assert_eq!(world.count["unseated"], 1);
}

#[test]
fn undetected_disk_rollback_loses_a_committed_write() {
    for (lose, broken) in [(true, Rule::OwnSeat), (false, Rule::RecallFirst)] {
        let outcome = std::panic::catch_unwind(|| drop(lose_follower_state(lose, Some(broken))));
        assert!(outcome.is_err(), "{broken:?} is not caught");
    }
}

#[test]
fn sole_voter_with_a_rolled_back_disk_skips_used_terms() {
    let mut world = World::new(7, HEALTHY);
    world.start(1);
    world.run(50);
    assert!(world.join(2));
    world.back_up(1);
    world.run(1000);
    for _ in 0..5 {
        world.crash(1);
        world.start(1);
        world.run(1000);
    }
    let (before, _) = world.leading()[0];
    world.restore(1);
    world.start(1);
    world.run(2000);
    assert!(world.leading()[0].0 > before, "{:?} after {before:?}", world.leading());
}

#[test]
fn former_sole_voter_with_a_rolled_back_disk_does_not_lead() {
    let mut world = World::new(7, HEALTHY);
    world.start(1);
    world.run(50);
    world.join(2);
    world.run(1000);
    world.back_up(1);
    world.join(3);
    world.run(2000);
    assert_eq!(world.machine(1).ballot().voters.members.len(), 3);
    world.restore(1);
    world.start(1);
    world.run(3000);
    assert!(world.leader().is_some_and(|leader| leader != 1));
    assert_eq!(world.count["unseated"], 1);
    assert_eq!(world.machine(2).ballot().voters.members, nodes([1, 2, 3]));
}

#[test]
fn unanswered_rollback_check_does_not_block_elections() {
    // Like a node of the previous release, which does not know the request.
    let mut world = World::settled(5, HEALTHY, 3);
    world.run(2000);
    for n in 1..=3 {
        world.crash(n);
    }
    world.start(1);
    world.start(2);
    assert!(world.run_until(world.now + 2500, |world| world.leader().is_some()));
}
