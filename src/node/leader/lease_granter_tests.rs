use super::*;

fn slot() -> Slot {
    Slot("d/0".into())
}

fn node(n: u8) -> NodeId {
    NodeId([n; 32])
}

fn report(number: u64, complete: bool, pods: &[u8]) -> SlotReport {
    SlotReport { number, complete, slots: pods.iter().map(|pod| (slot(), Uid([*pod; 16]))).collect() }
}

fn at(millis: u64) -> Mono {
    Mono(Duration::from_millis(1_000_000 + millis))
}

#[test]
fn holder_round_trips() {
    let written = minicbor::to_vec(Holder::new(Uid([4; 16]), node(7))).unwrap();
    let read = holder("slot/d/0", &written).unwrap();
    assert_eq!((read.pod(), read.node()), (Uid([4; 16]), node(7)));
    assert_eq!(holder("member/d/0", &written), None);
    assert_eq!(holder("slot/d/0", b""), None, "a slot that was freed");
}

#[test]
fn pod_has_ended_when_a_complete_report_omits_it() {
    let mut granter = LeaseGranter::default();
    let holder = Holder::new(Uid([1; 16]), node(7));
    assert!(!granter.has_ended(&slot(), holder), "no report has arrived");
    for (report, ended) in
        [(report(1, true, &[1]), false), (report(2, false, &[]), false), (report(3, true, &[2]), true)]
    {
        assert!(granter.record_report(node(7), 1, report));
        assert_eq!(granter.has_ended(&slot(), holder), ended);
    }
}

#[test]
fn outdated_reports_are_ignored() {
    let mut granter = LeaseGranter::default();
    assert!(granter.record_report(node(7), 2, report(5, true, &[1])));
    assert!(!granter.record_report(node(7), 2, report(4, true, &[])));
    assert!(!granter.record_report(node(7), 1, report(9, true, &[])), "the report is from an earlier run");
    assert!(granter.record_report(node(7), 3, report(1, true, &[])));
}

#[test]
fn slot_expires_one_lease_after_the_last_grant_and_the_election() {
    let mut granter = LeaseGranter::default();
    let leader_since = at(0);
    assert!(!granter.has_expired(&slot(), leader_since, at(15_749)));
    assert!(granter.has_expired(&slot(), leader_since, at(15_750)), "leases of earlier leaders have ended");
    granter.granted.insert(slot(), at(30_000));
    assert!(!granter.has_expired(&slot(), leader_since, at(30_749)));
    assert!(granter.has_expired(&slot(), leader_since, at(30_750)));
}
