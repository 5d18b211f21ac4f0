//! The Services through which the gateway reaches containers.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::labels::Section;
use crate::convert::context::{Context, Service};
use crate::convert::names::{MAX_LABEL_BYTES, with_digest};

/// The prefix of Traefik's annotations.
pub const PREFIX: &str = "traefik.ingress.kubernetes.io/";

/// The Services that exist so far, and the ports that they use.
pub struct Backends {
    names: BTreeSet<String>,
    /// The ports of each service, indexed like [`Context::services`].
    pub ports: Vec<Vec<u16>>,
}

impl Backends {
    pub fn new(cx: &Context<'_>) -> Self {
        Self { names: BTreeSet::new(), ports: vec![Vec::new(); cx.services.len()] }
    }

    /// Returns the Ingress backend for the Traefik service `section` of `service`, or for its implied one.
    pub fn of_labels(&mut self, cx: &mut Context<'_>, service: &Service<'_>, section: Option<&Section<'_>>) -> Value {
        let port = port(cx, service, section);
        let annotations = section.map_or_else(|| json!({}), |section| annotations(cx, section));
        json!({"service": {"name": self.add(cx, service, port, annotations), "port": {"number": port}}})
    }

    /// Returns the name of a Service for one port of `service`. It has only the pods that are ready, as in Traefik.
    pub fn add(&mut self, cx: &mut Context<'_>, service: &Service<'_>, port: u16, mut annotations: Value) -> String {
        let scheme = format!("{PREFIX}service.serversscheme");
        if port == 443 && annotations[&scheme].is_null() {
            // The gateway takes port 443 for HTTPS, but Traefik's Docker provider does not.
            annotations[scheme] = "http".into();
        }
        let identity = format!("{} {port} {annotations}", service.name);
        let name = with_digest(&format!("{}-route", service.label), &identity, MAX_LABEL_BYTES);
        if self.names.insert(name.clone()) {
            let mut object = cx.object("v1", "Service", &name, Some(service));
            if annotations.as_object().is_some_and(|all| !all.is_empty()) {
                object["metadata"]["annotations"] = annotations;
            }
            object["spec"] = json!({"selector": cx.selector(service), "ports": [{"port": port}]});
            cx.objects.push(object);
        }
        let index = cx.services.partition_point(|other| other.name < service.name);
        if !self.ports[index].contains(&port) {
            self.ports[index].push(port);
        }
        name
    }
}

fn parse_port(text: &str) -> Option<u16> {
    text.trim_end_matches("/tcp").parse().ok().filter(|port| *port != 0)
}

/// Returns the lowest TCP port in a service's `expose` and `ports`.
pub fn lowest_port(service: &Service<'_>) -> Option<u16> {
    let exposed = service.spec.expose().filter_map(|port| parse_port(port.to_string().trim_matches('"')));
    let published = service.spec.ports().filter(|port| port.protocol() != "udp");
    exposed.chain(published.filter_map(|port| parse_port(&port.target().to_string()))).min()
}

/// Returns the port that the labels name, or else the container's lowest.
fn port(cx: &mut Context<'_>, service: &Service<'_>, section: Option<&Section<'_>>) -> u16 {
    let given = section.and_then(|section| section.get("loadbalancer.server.port"));
    given.map_or_else(|| lowest_port(service), parse_port).unwrap_or_else(|| {
        let message = format!(
            "service {:?}: its route goes to port 80, since it has no valid label \
             traefik.http.services.NAME.loadbalancer.server.port and the image's ports are not known",
            service.name
        );
        cx.warn(&["services", service.name, "labels"], message);
        80
    })
}

fn annotations(cx: &mut Context<'_>, section: &Section<'_>) -> Value {
    let mut annotations = json!({});
    for (option, value) in &section.options {
        let lower = option.to_ascii_lowercase();
        match lower.strip_prefix("loadbalancer.").unwrap_or_default() {
            "server.port" => {}
            "server.scheme" => annotations[format!("{PREFIX}service.serversscheme")] = (*value).into(),
            "passhostheader" => annotations[format!("{PREFIX}service.passhostheader")] = (*value).into(),
            sticky if is_cookie_option(sticky) => {
                annotations[format!("{PREFIX}service.sticky.cookie")] = "true".into();
                annotations[format!("{PREFIX}service.{sticky}")] = (*value).into();
            }
            _ => {
                let path = section.path(option);
                let message = format!("service {:?}: the label {:?} has no effect", section.service, path[3]);
                cx.warn(&path.each_ref().map(String::as_str), message);
            }
        }
    }
    annotations
}

fn is_cookie_option(option: &str) -> bool {
    let fields = ["", ".name", ".path", ".domain", ".maxage", ".secure", ".httponly", ".samesite"];
    option.strip_prefix("sticky.cookie").is_some_and(|field| fields.contains(&field))
}
