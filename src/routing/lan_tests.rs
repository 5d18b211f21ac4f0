use super::*;

/// Simulated nodes on one LAN, and a client that can reach them all.
struct Segment {
    now: Mono,
    elections: Vec<AddressElection>,
    /// Visible nodes and missing Services of each node.
    fitness: Vec<(usize, usize)>,
    freshness: Vec<Freshness>,
    wireless: Option<usize>,
    insisting: Vec<usize>,
    broken: Vec<[usize; 2]>,
    /// The node that announced last, to which the client sends.
    target: Option<usize>,
    moves: usize,
}

impl Segment {
    /// Creates a segment in which node 0 holds the address.
    fn new(nodes: usize) -> Self {
        let now = Mono::default();
        let elections =
            [10, 130, 255].into_iter().take(nodes).map(|priority| AddressElection::new(now, priority)).collect();
        let (fitness, freshness) = (vec![(nodes, 0); nodes], vec![Freshness::Current; nodes]);
        let mut segment = Self {
            now,
            elections,
            fitness,
            freshness,
            wireless: None,
            insisting: Vec::new(),
            broken: Vec::new(),
            target: None,
            moves: 0,
        };
        segment.run(2_000);
        assert_eq!((segment.holders(), segment.target), (vec![0], Some(0)));
        segment.moves = 0;
        segment
    }

    fn run(&mut self, millis: u32) {
        for _ in 0..millis {
            self.now = self.now + Duration::from_millis(1);
            for from in 0..self.elections.len() {
                let (visible_nodes, missing) = self.fitness[from];
                let fitness = Fitness::new(visible_nodes, missing, self.freshness[from]);
                let fitness = if self.wireless == Some(from) { fitness.wireless() } else { fitness };
                let fitness = if self.insisting.contains(&from) { fitness.insisting() } else { fitness };
                let action = self.elections[from].tick(self.now, fitness);
                if matches!(action, Some(LanAction::Announce(_))) && self.target.replace(from) != Some(from) {
                    self.moves += 1;
                }
                let event = action.map(|action| match action {
                    LanAction::Probe => LanEvent::Probe,
                    LanAction::Heartbeat(claim) | LanAction::Announce(claim) => LanEvent::Holder(claim),
                });
                event.into_iter().for_each(|event| (0..self.elections.len()).for_each(|to| self.send(from, to, event)));
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, event: LanEvent) {
        if from == to || self.broken.iter().any(|link| link.contains(&from) && link.contains(&to)) {
            return;
        }
        if let (LanEvent::Probe, Some(claim)) = (event, self.elections[to].holds()) {
            return self.send(to, from, LanEvent::Holder(claim));
        }
        for (mac, claim) in self.elections[to].receive(self.now, [from as u8; 6], event) {
            self.send(to, mac[0].into(), LanEvent::Relayed(claim));
        }
    }

    fn isolate(&mut self, node: usize) {
        self.broken = (0..3).filter(|other| *other != node).map(|other| [node, other]).collect();
        self.fitness = (0..3).map(|other| (if other == node { 1 } else { 2 }, 1)).collect();
    }

    fn holders(&self) -> Vec<usize> {
        (0..self.elections.len()).filter(|node| self.elections[*node].holds().is_some()).collect()
    }
}

#[test]
fn address_fails_over_within_two_seconds_and_does_not_fail_back() {
    for phase in (0..300).step_by(20) {
        for (isolated, next) in [(0, 1), (2, 0)] {
            let mut segment = Segment::new(3);
            segment.isolate(isolated);
            segment.run(1_500);
            assert!(segment.holders().contains(&next));
            segment.run(3_000 + phase);
            (segment.broken, segment.fitness, segment.target) = (Vec::new(), vec![(3, 0); 3], Some(next));
            segment.moves = 0;
            segment.run(5_000);
            assert_eq!((segment.holders(), segment.moves), (vec![next], 0), "{phase} {isolated}");
        }
    }
}

#[test]
fn a_device_that_has_the_address_keeps_it() {
    let mut election = AddressElection::new(Mono::default(), 0);
    for _ in 0..5 {
        let now = election.due();
        assert_eq!(election.tick(now, Fitness::new(1, 0, Freshness::Current)), Some(LanAction::Probe));
        election.receive(now, [9; 6], LanEvent::Device);
    }
}

#[test]
fn one_broken_link_does_not_take_the_address_from_the_node_with_the_pod() {
    let mut segment = Segment::new(3);
    segment.broken = vec![[0, 1]];
    segment.run(2_000);
    segment.fitness = vec![(2, 0), (2, 2), (3, 0)];
    segment.run(20_000);
    assert_eq!((segment.holders(), segment.moves), (vec![0], 0));
}

#[test]
fn holder_that_loses_link_to_pod_is_preempted() {
    let mut segment = Segment::new(3);
    (segment.broken, segment.fitness) = (vec![[0, 1]], vec![(2, 2), (2, 0), (3, 0)]);
    segment.run(3_000);
    assert_eq!((segment.holders(), segment.target), (vec![2], Some(2)));
    segment.run(20_000);
    assert_eq!(segment.moves, 1);
}

#[test]
fn two_nodes_reannounce_from_node_with_pod() {
    let mut segment = Segment::new(2);
    segment.broken = vec![[0, 1]];
    segment.run(2_000);
    assert_eq!(segment.target, Some(1));
    segment.fitness = vec![(1, 0), (1, 1)];
    segment.run(1_000);
    assert_eq!(segment.target, Some(0));
}

#[test]
fn third_node_relay_resolves_two_holders() {
    let mut segment = Segment::new(3);
    segment.isolate(0);
    segment.run(3_000);
    (segment.broken, segment.fitness) = (vec![[0, 1]], vec![(2, 0), (2, 0), (3, 0)]);
    segment.run(2_000);
    assert_eq!(segment.holders(), Vec::from_iter(segment.target));
}

#[test]
fn clients_leave_a_cut_off_holder_once_its_pod_has_failed_over() {
    let mut segment = Segment::new(3);
    segment.broken = vec![[0, 1], [0, 2]];
    segment.run(2_000);
    segment.fitness = vec![(1, 0), (2, 2), (2, 2)];
    segment.run(10_000);
    assert_eq!(segment.target, Some(0), "the only pod is there");

    (segment.fitness, segment.insisting) = (vec![(1, 0), (2, 0), (2, 0)], vec![1, 2]);
    segment.run(300);
    assert_eq!((segment.holders(), segment.target), (vec![0, 1], Some(1)));

    // A client asks again, and believes the reply of the node that is cut off.
    segment.run(60_000);
    segment.target = Some(0);
    segment.run(300);
    assert_eq!(segment.target, Some(1));
}

#[test]
fn unreachable_pod_causes_no_failover() {
    let mut segment = Segment::new(3);
    // The holder notices first.
    segment.fitness[0] = (2, 2);
    segment.run(1_000);
    segment.fitness = vec![(2, 2); 3];
    segment.run(10_000);
    assert_eq!(segment.moves, 0);
}

#[test]
fn outdated_holder_yields_at_next_heartbeat_but_not_to_frozen_node() {
    let mut segment = Segment::new(3);
    segment.freshness = vec![Freshness::Outdated, Freshness::Frozen, Freshness::Current];
    segment.fitness[2] = (2, 2);
    segment.run(400);
    assert_eq!((segment.holders(), segment.target), (vec![2], Some(2)));
}

#[test]
fn state_of_older_build_is_parsed() {
    let old = r#"{"claim": {"company": 3, "term": 4, "lot": 9}, "company": 3,
        "stage": {"Holding": {"announcements": 0}}, "due": {"secs": 1, "nanos": 0}}"#;
    let election: AddressElection = serde_json::from_str(old).unwrap();
    assert_eq!(election.holds(), Some(Claim { visible_nodes: 3, term: 4, priority: 9, missing: 0 }));
}

#[test]
fn a_wired_node_takes_over_from_a_wireless_one() {
    let mut segment = Segment::new(2);
    segment.wireless = Some(0);
    segment.run(10_000);
    assert_eq!((segment.holders(), segment.target, segment.moves), (vec![1], Some(1), 1));
}

#[test]
fn a_wireless_node_holds_an_address_only_if_no_wired_one_can() {
    let mut segment = Segment::new(3);
    segment.wireless = Some(1);
    segment.broken = vec![[0, 1], [0, 2]];
    segment.run(3_000);
    assert_eq!((segment.holders(), segment.moves), (vec![0, 2], 1));
    segment.broken.push([1, 2]);
    segment.run(3_000);
    assert_eq!(segment.target, Some(1));
}
