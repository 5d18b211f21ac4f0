//! Follows a Gateway API route from its Gateways to its pods.

use serde_json::Value;

use skein_object::{Key, gateway as api, kinds};
use skein_state::store::Entry;

use crate::finding::{Finding, Severity};
use crate::text::{self, items, string};
use crate::why::support;

use super::backend::{self, Backend};
use super::context::Context;
use super::gateway::{self, failure};

/// Explains a route of any kind.
pub fn explain(context: &Context<'_>, route: &Entry) -> Vec<Finding> {
    let (key, object) = (&route.key, route.value());
    let (statuses, mut findings, mut lines) = (items(&context.status(key, &object)["parents"]), Vec::new(), Vec::new());
    let parents = items(&object["spec"]["parentRefs"]);
    if parents.is_empty() {
        let summary = format!("{} gets no requests because it names no Gateway in parentRefs.", text::name(key));
        findings.push(Finding::problem("GatewayMissing", key, summary).command(support::edit(key)).hop(hop(key)));
    }
    for to in parents {
        let parent = parent_key(key, to);
        let is_same = |it: &&Value| {
            parent_key(key, &it["parentRef"]) == parent
                && ["sectionName", "port"].iter().all(|name| it["parentRef"][name] == to[name])
        };
        let Some(parent) = &parent else { continue };
        findings.extend(of_parent(context, key, parent, statuses.iter().find(is_same)));
        lines.push(format!("It is attached to {}.", text::name(parent)));
    }
    let is_denied = findings.iter().any(|finding| finding.cause == "ReferenceNotPermitted");
    let mut backends = backends(key, &object);
    backends.retain(|backend| !is_denied || backend.service.namespace == key.namespace);
    let (behind, paths) = backend::follow(context, key, &backends);
    findings.extend(behind);
    if findings.is_empty() && context.is_full() {
        let summary = format!("{} is served, and nothing that you may read is wrong on its path.", text::name(key));
        findings.push(support::with_evidence(Finding::info("Healthy", key, summary), lines.into_iter().chain(paths)));
    }
    findings
}

fn hop(route: &Key) -> String {
    format!("Gateway -> {}", route.kind.kind)
}

/// Returns the Gateway that a `parentRef` names; `None` if it names something else.
fn parent_key(route: &Key, to: &Value) -> Option<Key> {
    let namespace = to["namespace"].as_str().unwrap_or(&route.namespace);
    to["kind"]
        .as_str()
        .is_none_or(|kind| kind == "Gateway")
        .then(|| Key::new(api::kind("Gateway"), namespace, string(&to["name"])))
}

fn of_parent(context: &Context<'_>, key: &Key, parent: &Key, status: Option<&Value>) -> Vec<Finding> {
    let (name, parent_name, lookup) = (text::name(key), text::name(parent), context.scope.get(parent));
    if lookup.is_absent() {
        let finding = Finding::problem(
            "GatewayMissing",
            key,
            format!("{name} gets no requests because {parent_name} does not exist."),
        );
        return vec![finding.command("kubectl get gateways --all-namespaces").hop(hop(key))];
    }
    let of_gateway = lookup.found().filter(|_| context.is_full()).map(|entry| gateway::explain(context, entry));
    let mut findings: Vec<_> = of_gateway.into_iter().flatten().filter(|it| it.severity != Severity::Info).collect();
    match status {
        Some(status) => findings
            .extend(acceptance(context, key, parent, status).into_iter().chain(references(context, key, status))),
        None if findings.is_empty() && (context.is_full() || lookup.found().is_none()) => {
            let summary = format!("{name} gets no requests because no controller has attached it to {parent_name}.");
            let finding = Finding::problem("RouteNotAccepted", key, summary)
                .evidence("Check the Gateway's name and namespace in parentRefs.");
            findings.push(finding.command(support::edit(key)).hop(hop(key)));
        }
        None => {}
    }
    findings
}

fn acceptance(context: &Context<'_>, key: &Key, parent: &Key, status: &Value) -> Option<Finding> {
    let name = text::name(key);
    let accepted = items(&status["conditions"]).iter().find(|condition| condition["type"] == "Accepted")?;
    let message = string(&accepted["message"]);
    let finding = match failure(status, "Accepted") {
        Some(("UnsupportedValue", _)) => {
            Finding::problem("RuleInvalid", key, format!("{name} is not served because a rule is unsupported."))
                .evidence(message)
                .command(support::edit(key))
        }
        Some((reason, _)) => {
            let summary = format!("{name} gets no requests because {} does not accept it.", text::name(parent));
            let fix_in = if reason == "NotAllowedByListeners" { parent } else { key };
            Finding::problem("RouteNotAccepted", key, summary)
                .evidence(format!("{reason}: {message}"))
                .command(support::edit(fix_in))
        }
        None if message.contains("takes precedence") => Finding::problem(
            "RuleConflict",
            key,
            format!("A rule of {name} gets no requests because an older rule has the same match."),
        )
        .evidence(context.redact(&key.namespace, message))
        .command(support::edit(key)),
        None => return None,
    };
    Some(finding.hop(hop(key)))
}

fn references(context: &Context<'_>, key: &Key, status: &Value) -> Option<Finding> {
    let finding = match failure(status, "ResolvedRefs")? {
        ("BackendNotFound", message) => backend::not_found(context, key, message),
        ("RefNotPermitted", message) => gateway::not_permitted(key, message),
        (_, message) => Finding::problem(
            "BackendRefused",
            key,
            format!("{} answers with errors because the gateway cannot use its backend.", text::name(key)),
        )
        .evidence(context.redact(&key.namespace, message))
        .command(support::edit(key)),
    };
    Some(finding.hop(format!("{} -> Service", key.kind.kind)))
}

fn backends(key: &Key, route: &Value) -> Vec<Backend> {
    let (hosts, mut all) = (items(&route["spec"]["hostnames"]), Vec::new());
    for rule in items(&route["spec"]["rules"]) {
        let requests = format!("{}{}", hosts.first().map_or("*", string), string(&rule["matches"][0]["path"]["value"]));
        let is_used = |to: &&Value| to["kind"].as_str().is_none_or(|kind| kind == "Service") && to["weight"] != 0;
        for to in items(&rule["backendRefs"]).iter().filter(is_used) {
            let service =
                Key::new(&kinds::SERVICE, to["namespace"].as_str().unwrap_or(&key.namespace), string(&to["name"]));
            all.push(Backend { requests: requests.clone(), service, port: to["port"].clone() });
        }
    }
    all
}
