//! Validation of pod status updates.

use std::collections::{BTreeMap, BTreeSet};

use skein_base::order::IntoMap as _;

use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::pod::{all_containers, user_id};
use crate::validation::names;

use super::{annotations, claims, restart};

/// Checks a Pod status update.
pub(in crate::validation) fn on_status(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    annotations::immutable(new, old, causes);
    let (status, before) = (new.child("status"), old.child("status"));
    for condition in status.child("conditions").items() {
        observed_generation(&condition, causes);
        causes.each(&condition.child("type").named(condition.child("Type").path), names::qualified_name);
    }
    nominated_node(new, old, causes);
    observed_generation(&status, causes);
    if before.has("qosClass") {
        causes.immutable(&status.child("qosClass"), &before.child("qosClass"));
    }
    for list in ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"] {
        stays_terminated(&status.child(list), &before.child(list), &old.child("spec"), causes);
        for user in status.child(list).items().map(|container| container.child("user").child("linux")) {
            user_id(&user.child("uid"), causes);
            user_id(&user.child("gid"), causes);
            user.child("supplementalGroups").items().for_each(|group| user_id(&group, causes));
        }
    }
    claims::statuses(new, causes);
    addresses(&status, "podIP", causes);
    addresses(&status, "hostIP", causes);
}

fn observed_generation(owner: &Field<'_>, causes: &mut Causes) {
    let generation = owner.child("observedGeneration");
    if generation.number().is_some_and(|number| number < 0) {
        causes.invalid(&generation, "must be a non-negative integer");
    }
}

fn nominated_node(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let node = new.child("status").child("nominatedNodeName");
    if node.text().is_empty() || *node.value == old.value["status"]["nominatedNodeName"] {
        return;
    }
    causes.each(&node, names::dns_subdomain);
    if !old.child("spec").child("nodeName").text().is_empty() {
        causes.forbidden(&node, "may not be set on pods that are already bound to a node");
    }
}

/// Checks `podIPs` or `hostIPs`, given the name of the field that repeats the first address.
fn addresses(status: &Field<'_>, primary: &str, causes: &mut Causes) {
    let list = status.child(&format!("{primary}s"));
    if let Some(first) = list.items().next().map(|item| item.child("ip"))
        && first.text() != status.child(primary).text()
    {
        causes.invalid_as(&first, &quoted(first.text()), &format!("must be equal to `{primary}`"));
    }
    let mut families = BTreeSet::new();
    for ip in list.items().map(|item| item.child("ip").named(&item.path)) {
        causes.each(&ip, names::ip_address);
        families.insert(ip.text().contains(':'));
    }
    if families.len() < list.len() {
        causes.invalid(&list, "may specify no more than one IP for each IP family");
    }
}

/// Checks that a terminated container that must not restart stays terminated.
fn stays_terminated(now: &Field<'_>, was: &Field<'_>, spec: &Field<'_>, causes: &mut Causes) {
    let containers: BTreeMap<_, _> = all_containers(spec).into_iter().map(|c| (c.child("name").text(), c)).into_map();
    let is_ephemeral = now.path.ends_with("ephemeralContainerStatuses");
    if !is_ephemeral && containers.values().any(restart::restarts_all) {
        return;
    }
    let policy = if is_ephemeral { "Never" } else { spec.child("restartPolicy").text() };
    let alive = now.items().filter(|status| !status.child("state").has("terminated"));
    let alive: BTreeSet<_> = alive.map(|status| status.child("name").text()).collect();
    for (i, old) in was.items().enumerate() {
        let (name, terminated) = (old.child("name").text(), old.child("state").child("terminated"));
        let code = terminated.child("exitCode").number().unwrap_or_default();
        let restarts = containers.get(name).is_some_and(|container| restart::restarts(container, policy, code));
        if terminated.is_set() && alive.contains(name) && !restarts {
            let state = now.named(format!("{}[{i}].state", now.path));
            causes.forbidden(&state, "may not be transitioned to non-terminated state");
        }
    }
}
