//! Keeps a guard in front of the routers that it outranks.
//!
//! Traefik orders all routers by priority, which is by default the length of the rule. The gateway chooses a host first,
//! and then its longest path.

use std::collections::BTreeMap;

use skein_gateway::traefik::rule::Alternative;

use super::router::Router;

/// Maximum number of a project's guarded paths without a host. Each is repeated for every host.
const MAX_HOSTLESS_GUARDS: usize = 32;

/// Adjusts the routers of a project, which are grouped by service.
pub fn resolve(services: &mut [Vec<Router<'_>>], is_guard: &dyn Fn(&Router<'_>) -> bool) {
    let guards = services.iter().flatten().filter(|it| it.lacks_host() && is_guard(it));
    if guards.map(|it| it.alternatives.len().max(1)).sum::<usize>() > MAX_HOSTLESS_GUARDS {
        let why = format!("the project has more than {MAX_HOSTLESS_GUARDS} guarded paths without a host");
        services.iter_mut().flatten().for_each(|router| router.fault = Some(("rule", why.clone())));
        return;
    }
    pin_priorities(services, is_guard);
    let mut lowest = BTreeMap::<String, i64>::new();
    for router in services.iter().flatten() {
        for host in router.hosts() {
            lowest.entry(host.clone()).and_modify(|it| *it = router.rank().min(*it)).or_insert(router.rank());
        }
    }
    let is_catch_all = |it: &Alternative| it.host.is_none() && it.unsupported.is_none();
    let has_catch_all =
        services.iter().flatten().any(|it| it.fault.is_none() && it.alternatives.iter().any(is_catch_all));
    for routers in services {
        let own: Vec<_> = routers.iter().flat_map(Router::hosts).cloned().collect();
        for guard in routers.iter_mut().filter(|it| it.lacks_host() && is_guard(it)) {
            let outranked = lowest.iter().filter(|(host, rank)| **rank < guard.rank() || own.contains(host));
            let hosts: Vec<_> = outranked.map(|(host, _)| host).collect();
            extend(guard, &hosts);
            guard.guards_any_host = has_catch_all;
        }
    }
}

/// Spells out the default priorities on each host where a guard's rule is long because it has several alternatives.
fn pin_priorities(services: &mut [Vec<Router<'_>>], is_guard: &dyn Fn(&Router<'_>) -> bool) {
    // For each host: whether it has such a guard, and whether it has a path.
    let mut hosts = BTreeMap::<String, (bool, bool)>::new();
    for router in services.iter().flatten() {
        let is_long_guard = router.alternatives.len() > 1 && is_guard(router);
        for Alternative { host, path, .. } in &router.alternatives {
            let entry = hosts.entry(host.clone().unwrap_or_default()).or_default();
            *entry = (entry.0 || is_long_guard, entry.1 || path.is_some());
        }
    }
    for router in services.iter_mut().flatten().filter(|it| !it.takes_redirect) {
        if router.hosts().any(|host| hosts[host] == (true, true)) {
            router.priority = Some(router.rank());
        }
    }
}

/// Repeats the alternatives of `guard` that have no host for each of `hosts`.
fn extend(guard: &mut Router<'_>, hosts: &[&String]) {
    if guard.alternatives.is_empty() {
        guard.alternatives.push(Alternative::default());
        guard.fault.get_or_insert(("rule", "its rule matches no request".to_owned()));
    }
    for alternative in guard.alternatives.clone().iter().filter(|it| it.host.is_none()) {
        guard
            .alternatives
            .extend(hosts.iter().map(|&host| Alternative { host: Some(host.clone()), ..alternative.clone() }));
    }
}
