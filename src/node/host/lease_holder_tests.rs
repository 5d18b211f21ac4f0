use super::*;

fn claim(slot: &str, pod: u8, active: bool) -> SlotClaim {
    SlotClaim { slot: Slot(slot.into()), pod: Uid([pod; 16]), active }
}

fn at(secs: u64) -> Mono {
    Mono(Duration::from_secs(1_000 + secs))
}

fn leased(slot: &str, pod: u8, millis: u64) -> RunLease {
    RunLease { slot: Slot(slot.into()), pod: Uid([pod; 16]), millis }
}

fn all(claims: &[SlotClaim]) -> SlotClaims {
    SlotClaims { claims: claims.to_vec(), complete: true }
}

#[test]
fn lease_starts_at_the_request_and_two_thirds_are_used() {
    let mut holder = LeaseHolder::default();
    let report = holder.request(at(0), &all(&[claim("d/0", 1, true)]));
    assert!(report.complete && report.contains(&Slot("d/0".into()), Uid([1; 16])));
    assert!(holder.is_missing_lease(at(0)));
    assert!(holder.accept(report.number, &[leased("d/0", 1, 15_000)]));
    assert_eq!(holder.leases[&Uid([1; 16])], at(10));
    assert!(!holder.is_missing_lease(at(9)) && holder.is_missing_lease(at(10)));
    assert!(!holder.accept(report.number, &[leased("d/0", 1, 9_000)]), "a shorter lease does not move the deadline");
    holder.accept(report.number, &[leased("d/0", 1, u64::MAX)]);
    assert_eq!(holder.leases[&Uid([1; 16])], at(10), "a grant is capped at the lease duration");
}

#[test]
fn unrequested_or_released_leases_are_ignored() {
    let mut holder = LeaseHolder::default();
    let early = holder.request(at(0), &all(&[claim("d/0", 1, true)]));
    holder.accept(99, &[leased("d/0", 1, 15_000)]);
    holder.accept(early.number, &[leased("d/0", 2, 15_000), leased("d/1", 1, 15_000)]);
    assert!(holder.leases.is_empty());
    // Released and requested again: the leader may have taken the release as the end of the first lease.
    holder.request(at(1), &all(&[]));
    let late = holder.request(at(2), &all(&[claim("d/0", 1, false)]));
    holder.accept(early.number, &[leased("d/0", 1, 15_000)]);
    assert!(holder.leases.is_empty());
    holder.accept(late.number, &[leased("d/0", 1, 15_000)]);
    assert_eq!(holder.leases.len(), 1);
}

#[test]
fn request_prefers_the_pod_that_may_be_running() {
    let mut holder = LeaseHolder::default();
    let slot = Slot("d/0".into());
    for claims in [[claim("d/0", 1, false), claim("d/0", 2, true)], [claim("d/0", 2, true), claim("d/0", 1, false)]] {
        let report = holder.request(at(0), &all(&claims));
        assert_eq!(report.slots, [(slot.clone(), Uid([2; 16]))]);
        assert!(report.complete, "the other pod has not started");
    }
    let report = holder.request(at(1), &all(&[claim("d/0", 1, true), claim("d/0", 2, true)]));
    assert!(!report.complete, "an unreported pod may be running");
}

#[test]
fn leases_from_an_earlier_run_are_kept_for_existing_pods() {
    let (one, other) = (Uid([1; 16]), Uid([2; 16]));
    let mut holder = LeaseHolder::new(1, BTreeMap::from([(one, at(9)), (other, at(9))]));
    holder.request(at(0), &all(&[claim("d/0", 1, true)]));
    assert_eq!(holder.leases, BTreeMap::from([(one, at(9))]));
}
