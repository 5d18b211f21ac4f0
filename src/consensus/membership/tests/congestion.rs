//! A node of a large cluster whose members answer late.

use super::super::congestion::Congestion;
use super::*;

/// Runs a node for 100 s, in which `round_trip` gives the delay of each ack from its member and the time of its
/// probe. Returns the number of probes and of other messages in the last twenty seconds.
fn traffic(workers: BTreeSet<NodeId>, round_trip: impl Fn(NodeId, u64) -> u64) -> (usize, usize) {
    let mut node = Membership::new(id(0), Config::default(), 1);
    node.set_workers(workers);
    node.handle(Mono::default(), Input::Members((1..50).map(id).collect()));
    let (mut acks, mut probes, mut others) = (BTreeMap::<u64, Vec<Input>>::new(), 0, 0);
    for now in (0..100_000).step_by(100) {
        for input in acks.remove(&now).unwrap_or_default().into_iter().chain([Input::Tick]) {
            for output in node.handle(Mono(ms(now)), input) {
                if let Output::Send { to, message: Message::Probe(number) } = output {
                    let ack = Input::Received { from: to, message: Message::Ack(number) };
                    acks.entry(now + round_trip(to, now)).or_default().push(ack);
                    probes += usize::from(now >= 80_000);
                } else {
                    others += usize::from(now >= 80_000);
                }
            }
        }
    }
    (probes, others)
}

#[test]
fn late_acks_lower_the_traffic_until_they_are_on_time_again() {
    assert_eq!(traffic(BTreeSet::new(), |_, _| 2_000), (40, 0));
    assert_eq!(traffic(BTreeSet::new(), |_, now| if now < 75_000 { 2_000 } else { 100 }), (200, 0));
}

/// Returns the slack after each round of acks from seven members, in milliseconds like the round trips.
fn slack_after<const N: usize>(round_trips: [u64; N]) -> [u128; N] {
    let (mut congestion, now) = (Congestion::default(), Mono::default());
    round_trips.map(|round_trip| {
        (1..8).for_each(|from| congestion.record(now, id(from), ms(round_trip)));
        congestion.slack(now).as_millis()
    })
}

#[test]
fn steady_wan_round_trips_add_no_slack() {
    assert_eq!(slack_after([250, 180, 270, 290]), [1_200, 0, 0, 0], "a first ack is not known to be steady");
    assert_eq!(slack_after([10, 250, 250]), [0, 1_200, 0], "a change to a slower uplink counts once");
    assert_eq!(traffic(BTreeSet::new(), |_, _| 200), (200, 0));
    assert_eq!(traffic(BTreeSet::new(), |from, _| if from <= id(3) { 600 } else { 200 }).0, 200);
}

#[test]
fn overload_adds_slack_from_the_first_ack_and_on_a_wan() {
    assert_eq!(slack_after([2_000, 2_000]), [5_000; 2]);
    assert_eq!(slack_after([250, 400, 400, 2_000, 250, 120]), [1_200, 2_400, 2_400, 5_000, 1_200, 160]);
}

#[test]
fn neither_a_few_members_nor_workers_can_slow_a_node_down() {
    assert_eq!(traffic(BTreeSet::new(), |from, _| if from <= id(3) { 2_000 } else { 100 }).0, 200);
    // Suspected workers get further probes out of turn.
    assert!(traffic((1..50).map(id).collect(), |_, _| 2_000).0 >= 200);
}
