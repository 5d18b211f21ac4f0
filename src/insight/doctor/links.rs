//! Checks of the running agent's mesh links, and of what follows from having several sites.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::check::Check;
use super::check::Status::{Ok, Problem, Warning};
use super::facts::{Agent, Facts, Link, LinkKind};

pub(super) fn judge(facts: &Facts) -> Vec<Check> {
    let mut checks: Vec<_> = facts.links.iter().filter_map(|it| link(facts, it)).collect();
    checks.extend(single_relay(facts));
    checks.extend(exposure(facts));
    checks.extend(open_api(facts));
    checks
}

fn link(facts: &Facts, link: &Link) -> Option<Check> {
    let Link { to, kind, path, round_trip, reason } = link;
    let (from, is_across) = (&facts.node, facts.are_apart(&facts.node, to));
    let round_trip = round_trip.as_ref().map(|time| format!(", {time}")).unwrap_or_default();
    let summary = format!("{from} to {to}: {path}{round_trip}");
    let reason = Some(reason.clone()).filter(|reason| !reason.is_empty());
    Some(match kind {
        // Within a site, the probes name the fault.
        LinkKind::Down if !is_across => return None,
        LinkKind::Down => Problem.of("link", summary).evidence(reason).command(format!("agent doctor    # on {to}")),
        LinkKind::Relayed(_) if is_across => Ok
            .of("link", summary)
            .evidence(reason)
            .evidence([format!(
                "for a direct link, forward the mesh port on the router of {from} or {to} and start that agent with \
             --advertise HOST:PORT, or let it ask the router with --port-mapping auto"
            )])
            .evidence(port_mapping(facts)),
        _ => Ok.of("link", summary).evidence(reason),
    })
}

fn port_mapping(facts: &Facts) -> Option<String> {
    let Agent::Running(overview) = &facts.agent else { return None };
    (!overview.port_mapping.is_empty()).then(|| format!("port mapping here: {}", overview.port_mapping))
}

/// Warns if all indirect links to other sites depend on one member. Hole punching needs a relay too.
fn single_relay(facts: &Facts) -> Option<Check> {
    let Agent::Running(overview) = &facts.agent else { return None };
    let (mut relays, mut dependent) = (BTreeSet::new(), Vec::new());
    for Link { to, kind, .. } in &facts.links {
        let is_across = facts.are_apart(&facts.node, to);
        let is_advertised =
            overview.members.iter().any(|it| it.name == *to && it.advertised.iter().any(|at| !at.starts_with('[')));
        match kind {
            LinkKind::Dialable if is_across || is_advertised => relays.extend([to]),
            LinkKind::Punched if is_across => dependent.push(to.as_str()),
            LinkKind::Relayed(relay) if is_across => {
                relays.insert(relay);
                dependent.push(to);
            }
            _ => {}
        }
    }
    let relay = relays.first().filter(|_| relays.len() == 1 && !dependent.is_empty())?;
    let summary =
        format!("{relay} is the only relay; without it {} cannot connect to {}", facts.node, dependent.join(", "));
    Some(Warning.of("relay", summary).evidence(["add a second member that every site can reach".into()]))
}

/// Warns if a node on the internet serves the apps of other sites, and its owner has not said whether it should.
fn exposure(facts: &Facts) -> Option<Check> {
    let Agent::Running(overview) = &facts.agent else { return None };
    let address = facts.address.filter(|address| !super::facts::is_private((*address).into()))?;
    let node = &facts.node;
    (!overview.has_public_label && overview.members.iter().any(|it| facts.are_apart(node, &it.name))).then(|| {
        Warning
            .of("public", format!("{node} serves every Ingress and NodePort at the public address {address}"))
            .command(format!("kubectl label node {node} skein.dev/public=true    # or =false to keep it so"))
    })
}

/// Warns if the API answers at a public address. It is on IPv6 only while the host has no IPv4 address.
fn open_api(facts: &Facts) -> Option<Check> {
    let address = facts.address.map(IpAddr::from).or(facts.ipv6.map(IpAddr::from))?;
    (facts.has_open_api && matches!(facts.agent, Agent::Running(_)) && !super::facts::is_private(address)).then(|| {
        Warning
            .of("api-clients", format!("the API and the web UI of {} answer anyone who reaches {address}", facts.node))
            .evidence(["they require a login; to close them, start the agent with --api-clients private".into()])
    })
}
