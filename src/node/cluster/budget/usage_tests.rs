use super::*;

const POOLS: [Pool; 4] = [Pool::Leases, Pool::Bindings, Pool::Slots, Pool::Certificates];

fn demand(pool: Pool, owner: &str, n: usize, value_bytes: usize) -> Demand {
    Demand { pool, owner: owner.to_owned(), register: format!("{pool:?}/{owner}/{n}"), value_bytes }
}

fn bytes(usage: &Usage) -> usize {
    usage.tallies.values().flat_map(BTreeMap::values).map(|tally| tally.all).sum()
}

fn write(usage: &mut Usage, demand: Demand, is_large: bool) -> Result<(), String> {
    let charge = usage.check(&demand, StateSize { bytes: bytes(usage), is_large })?;
    usage.record(demand.register, charge);
    Ok(())
}

/// Creates registers until one is rejected. Returns their number and the error message.
fn fill(usage: &mut Usage, pool: Pool, owner: &str, value_bytes: usize, is_large: bool) -> (usize, String) {
    let refused = |n| Some((n, write(usage, demand(pool, owner, n, value_bytes), is_large).err()?));
    (0..).find_map(refused).unwrap()
}

#[test]
fn thirty_greedy_owners_leave_capacity_for_another_in_every_pool() {
    let mut usage = Usage::default();
    for pool in POOLS {
        for n in 0..30 {
            let (_, refusal) = fill(&mut usage, pool, &format!("greedy-{n}"), 400, true);
            assert!(refusal.contains(&format!("\"greedy-{n}\"")) && refusal.contains("the limit is"), "{refusal}");
        }
        assert!(fill(&mut usage, pool, "fresh", 400, true).0 >= 2, "{pool:?}");
    }
    assert!(!usage.needs_compaction);
}

#[test]
fn tenants_cannot_exhaust_the_reserves() {
    for is_large in [false, true] {
        let mut usage = Usage::default();
        for (pool, n) in POOLS.into_iter().flat_map(|pool| (0..150).map(move |n| (pool, n))) {
            fill(&mut usage, pool, &format!("greedy-{n}"), 400, is_large);
        }
        let (capacity, reserve) = capacity_and_reserve(is_large);
        assert!(bytes(&usage) <= capacity - reserve);
        if is_large {
            for pool in [Pool::Leases, Pool::Bindings, Pool::Slots] {
                assert_eq!(fill(&mut usage, pool, "late", 400, true).0, 0, "{pool:?} is full");
                assert!(fill(&mut usage, pool, SYSTEM_NAMESPACE, 400, true).0 >= 60, "{pool:?}");
            }
            assert!(bytes(&usage) <= capacity - reserve);
        }
    }
}

#[test]
fn budgets_fit_into_tenant_capacity() {
    let (capacity, reserve) = capacity_and_reserve(true);
    assert!(POOLS.iter().map(|pool| pool.limits(true).total()).sum::<usize>() <= capacity - reserve);
}

#[test]
fn below_level_8_leases_and_bindings_stay_within_what_an_old_leader_renews() {
    let mut usage = Usage::default();
    for (pool, n) in [Pool::Bindings, Pool::Leases].into_iter().flat_map(|pool| (0..9).map(move |n| (pool, n))) {
        fill(&mut usage, pool, &format!("tenant-{n}"), 400, false);
    }
    assert!((MAX_TOTAL_LEASE_BYTES - 600..=MAX_TOTAL_LEASE_BYTES).contains(&bytes(&usage)));
}

#[test]
fn namespace_over_its_share_can_renew_and_starves_no_other() {
    let mut usage = Usage::default();
    (0..33).for_each(|n| usage.adopt(demand(Pool::Leases, "old", n, 15_500)));
    assert!(write(&mut usage, demand(Pool::Leases, "old", 99, 400), true).is_err());
    for value_bytes in [15_500, 15_600, 15_500 + REGISTER_GROWTH_BYTES, 15_400] {
        write(&mut usage, demand(Pool::Leases, "old", 0, value_bytes), true).unwrap();
    }
    write(&mut usage, demand(Pool::Leases, "old", 1, 15_500 + REGISTER_GROWTH_BYTES), true).unwrap();
    assert!(write(&mut usage, demand(Pool::Leases, "old", 1, 15_501 + REGISTER_GROWTH_BYTES), true).is_err());
    assert!(fill(&mut usage, Pool::Leases, "fresh", 400, true).0 > 250);
}

#[test]
fn tombstones_are_charged_to_their_owner_and_call_for_compaction() {
    let mut usage = Usage::default();
    let churn = |n| {
        let demand = demand(Pool::Slots, "churn", n, 54);
        let refusal = write(&mut usage, demand.clone(), true).err();
        usage.release(&demand.register);
        refusal
    };
    let refusal = (0..5_000).find_map(churn).unwrap();
    assert!(refusal.contains("deleted ones") && usage.needs_compaction, "{refusal}");
    assert!(fill(&mut usage, Pool::Slots, "other", 54, true).0 > 300);
}
