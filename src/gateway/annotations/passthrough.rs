//! `ssl-passthrough`: TLS connections for a host go to the backend of its path `/` as they are. Port 80 is not affected.
//!
//! This runs on the compiled sites, so that it sees every guard that the namespace has on the host. Source ranges apply
//! to the whole stream. No other guard can act on it, and the stream is refused.

use serde_json::Value;

use skein_base::transport::Protocol;
use skein_state::reader::{Object, items, text};
use skein_topology::listen::Listen;

use crate::builder::Builder;
use crate::matching::{Hosts, Matcher, Paths, RouteMatch};
use crate::rule::{BackendAddress, Filter, Rule, WeightedBackend, namespace_of};
use crate::web::Mode;

use super::parser::Parser;

/// Takes the annotation.
pub(super) fn read(parser: &mut Parser) -> bool {
    parser.is_on("ssl-passthrough")
}

/// Turns the TLS sites of passthrough hosts into streams, once all Ingresses are compiled.
pub(crate) fn apply(builder: &mut Builder) {
    let ingresses = std::mem::take(&mut builder.report.ingresses);
    for (age, ingress) in ingresses.iter().enumerate() {
        let mut parser = Parser::new(ingress);
        if !read(&mut parser) || parser.is_on("canary") {
            continue;
        }
        for rule in items(&ingress.spec()["rules"]) {
            let host = text(&rule["host"]);
            if let Err(why) = pass(builder, ingress, rule, &ingresses[..age]) {
                builder.warn(ingress, "InvalidRule", format!("ssl-passthrough is not applied to host {host:?}: {why}"));
            }
        }
    }
    builder.report.ingresses = ingresses;
}

fn pass(builder: &mut Builder, ingress: &Object, rule: &Value, older: &[Object]) -> Result<(), String> {
    let host = rule["host"].as_str().filter(|host| !host.is_empty()).ok_or("the rule needs a host")?;
    let has_host = |other: &&Object| items(&other.spec()["rules"]).any(|rule| rule["host"] == host);
    if let Some(owner) = older.iter().filter(has_host).find(|other| other.namespace() != ingress.namespace()) {
        return Err(format!("{} serves it and is older", owner.title()));
    }
    let root = items(&rule["http"]["paths"]).find(|path| matches!(text(&path["path"]), "" | "/"));
    let backend = root.map(|path| &path["backend"]).or(ingress.spec().get("defaultBackend"));
    let backend = stream_backend(builder, ingress, &backend.ok_or("it needs the path /")?["service"])?;
    let mut addresses = vec![None];
    addresses.extend(builder.report.ingress_address.map(Some));
    for listen in addresses.into_iter().map(|address| Listen::outside(Protocol::Tcp, address, 443)) {
        convert(builder, ingress, listen, host, backend.clone())?;
    }
    Ok(())
}

fn stream_backend(builder: &mut Builder, ingress: &Object, service: &Value) -> Result<WeightedBackend, String> {
    let port = service["port"].get("name").filter(|name| *name != "").unwrap_or(&service["port"]["number"]);
    // A missing Service is reported for port 80.
    let found = builder.backends.service(ingress.namespace(), text(&service["name"]), port, Protocol::Tcp);
    let to = found.map(|(upstream, _)| upstream).or(Err(503));
    if to.as_ref().is_ok_and(|to| !matches!(to.destination, BackendAddress::Service(_))) {
        return Err("its Service must not be of type ExternalName".into());
    }
    Ok(WeightedBackend { weight: 1, to, filters: Vec::new() })
}

/// Replaces the HTTP routes of a site with one stream route.
fn convert(
    builder: &mut Builder,
    ingress: &Object,
    listen: Listen,
    host: &str,
    backend: WeightedBackend,
) -> Result<(), String> {
    let index = builder.web.rules.len();
    let site = builder.site(listen, true, Mode::Http, host).ok().filter(|site| !site.isolated);
    let site = site.ok_or("a Gateway or an older passthrough serves it")?;
    let replaced = std::mem::take(&mut site.hosts);
    site.mode = Mode::Pass;
    site.hosts.entry(host).add(RouteMatch::of(index, Matcher::Rest));
    let filters = inherited_guards(builder, ingress, host, &replaced);
    builder.rule(Rule { source: ingress.title(), filters, backends: vec![backend], ..Rule::default() });
    Ok(())
}

/// Returns the guards for a stream that replaces these routes, and reports those that it cannot serve.
fn inherited_guards(builder: &mut Builder, ingress: &Object, host: &str, replaced: &Hosts<Paths>) -> Vec<Filter> {
    let rules = replaced.0.values().flat_map(Paths::all_matches).map(|found| &builder.web.rules[found.rule]);
    let (mut guards, mut obstacle, mut foreign) = (Vec::new(), None, None);
    for rule in rules {
        if namespace_of(&rule.source) != ingress.namespace() {
            foreign = Some(rule.source.clone());
            continue;
        }
        for guard in rule.filters.iter().filter(|filter| filter.is_guard()) {
            match guard {
                _ if guards.last() == Some(guard) => {}
                Filter::Allow(_) | Filter::Deny(_) => guards.push(guard.clone()),
                _ => obstacle = Some(rule.source.clone()),
            }
        }
    }
    if let Some(source) = foreign {
        builder.warn(
            ingress,
            "InvalidRule",
            format!("ssl-passthrough for {host:?} hides the paths of {source} on 443"),
        );
    }
    let Some(source) = obstacle else { return guards };
    let why =
        format!("TLS connections for {host:?} are refused, since a guard of {source} cannot act on ssl-passthrough");
    builder.warn(ingress, "Unguarded", why);
    vec![Filter::Fail(503)]
}
