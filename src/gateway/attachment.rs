//! Attachment of routes to the listeners that they reference and that allow them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use skein_base::order::IntoMap as _;
use skein_object::{Key, gateway};
use skein_state::reader::{Object, Reader, items, text};

use crate::certificates::CertRequest;

use super::builder::Builder;
use super::conditions::{Condition, ParentStatuses, Rejection};
use super::gateways::{Gateway, Listener};
use super::matching::intersection;
use super::route_compiler;

/// Index of each Gateway in the list of Gateways.
type GatewayIndex = BTreeMap<Key, usize>;

pub(super) fn attach(builder: &mut Builder, gateways: &mut [Gateway]) {
    let kinds = ["HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"];
    let names: GatewayIndex =
        gateways.iter().enumerate().map(|(n, gateway)| (gateway.object.entry.key.clone(), n)).into_map();
    for route in kinds.map(|kind| builder.reader.by_age(gateway::kind(kind))).into_iter().flatten() {
        let parents = attach_one(builder, gateways, &names, &route);
        builder.report.routes.push((route, parents));
    }
    for Gateway { object, listeners, .. } in gateways {
        for listener in listeners.iter().filter(|listener| listener.open.is_some()) {
            let secret = &listener.spec["tls"]["certificateRefs"][0];
            // A grant lets a Gateway read another namespace's Secret, not write it.
            if secret["namespace"].as_str().is_none_or(|namespace| namespace == object.namespace()) {
                let hosts = listener.hosts.iter().cloned().chain([listener.host().to_owned()]);
                builder.report.cert_requests.extend(CertRequest::of(object, text(&secret["name"]), hosts));
            }
        }
    }
}

fn attach_one(builder: &mut Builder, gateways: &mut [Gateway], names: &GatewayIndex, route: &Object) -> ParentStatuses {
    let ours = |to| {
        let found = *names.get(&parent(route, to)?)?;
        Some((to, found, listeners(builder.reader, &gateways[found], route, to)))
    };
    let parents: Vec<_> = items(&route.spec()["parentRefs"]).filter_map(ours).collect();
    if parents.is_empty() {
        return Vec::new();
    }
    let parent_gateways: Vec<_> =
        parents.iter().filter(|(.., attached_to)| attached_to.is_ok()).map(|(_, n, _)| &gateways[*n].object).collect();
    let attached_to =
        parents.iter().flat_map(|(_, n, attached_to)| attached_to.iter().flatten().map(move |index| (*n, *index)));
    let copies = attached_to.map(|(n, index)| hosts(&gateways[n].listeners[index], route).len()).sum();
    let (route_matches, resolved) = route_compiler::compile(builder, route, &parent_gateways, copies);
    let closed = match &route_matches {
        Err(why) if copies > 0 => route_compiler::close_guarded(builder, route, copies, why),
        _ => Vec::new(),
    };
    let (mut counted, mut statuses) = (BTreeSet::new(), Vec::new());
    for (to, n, attached_to) in parents {
        let supported = route_matches.as_ref().map(drop).map_err(|why| ("UnsupportedValue", why.as_str().into()));
        let mut accepted = Condition::of("Accepted", attached_to.clone().and(supported));
        for index in attached_to.into_iter().flatten() {
            let listener = &mut gateways[n].listeners[index];
            listener.attached += u32::from(route_matches.is_ok() && counted.insert((n, index)));
            let (hosts, Some(listen)) = (hosts(listener, route), listener.open) else { continue };
            let added = route_matches.as_ref().unwrap_or(&closed);
            for (host, route_match) in
                hosts.iter().flat_map(|host| added.iter().map(move |route_match| (host, route_match)))
            {
                if let Some(rival) = builder.add_match(listen, listener.host(), host, route_match.clone()) {
                    builder.enforce_guards(route, route_match.rule, rival);
                    if accepted.is_true {
                        accepted.message = builder.conflict(rival, host);
                    }
                }
            }
            listener.hosts.extend(hosts.into_iter().filter(|_| route_matches.is_ok()));
        }
        statuses.push((to.clone(), vec![accepted, Condition::of("ResolvedRefs", resolved.clone())]));
    }
    statuses
}

/// Returns the Gateway that a `parentRef` names; `None` if it names something else.
fn parent(route: &Object, to: &Value) -> Option<Key> {
    let is_gateway = to["kind"].as_str().is_none_or(|kind| kind == "Gateway")
        && to["group"].as_str().is_none_or(|group| group == gateway::GROUP);
    let namespace = to["namespace"].as_str().unwrap_or(route.namespace());
    is_gateway.then(|| Key::new(gateway::kind("Gateway"), namespace, text(&to["name"])))
}

/// Lists the listeners that a `parentRef` attaches a route to.
fn listeners(reader: &Reader, gateway: &Gateway, route: &Object, to: &Value) -> Result<Vec<usize>, Rejection> {
    let mut left: Vec<_> = (0..gateway.listeners.len()).collect();
    let mut keep = |reason, lack: &str, test: &dyn Fn(&Listener) -> bool| {
        left.retain(|index| test(&gateway.listeners[*index]));
        if left.is_empty() {
            Err((reason, format!("no listener of {} {lack}", gateway.object.title()).into()))
        } else {
            Ok(())
        }
    };
    let fits = |wanted: &Value, has: &Value| wanted.is_null() || wanted == has;
    keep("NoMatchingParent", "has this name and port", &|l| {
        fits(&to["sectionName"], &l.spec["name"]) && fits(&to["port"], &l.spec["port"])
    })?;
    keep("NotAllowedByListeners", "allows routes of this kind and namespace", &|l| {
        l.allows(reader, gateway.object.namespace(), route)
    })?;
    keep("NoMatchingListenerHostname", "matches these hostnames", &|l| !hosts(l, route).is_empty())?;
    Ok(left)
}

fn hosts(listener: &Listener, route: &Object) -> Vec<String> {
    let named = items(&route.spec()["hostnames"]);
    if named.len() == 0 {
        return vec![listener.host().to_owned()];
    }
    named.filter_map(|host| intersection(listener.host(), text(host))).map(str::to_owned).collect()
}
