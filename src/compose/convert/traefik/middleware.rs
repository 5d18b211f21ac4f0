//! Creates the Middleware objects that routers refer to.
//!
//! Any middleware may be a guard. One that is not understood gets no object, and the gateway answers 503 on a route
//! whose Middleware is missing.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::backend::Backends;
use super::labels::Section;
use super::options;
use crate::convert::context::Context;
use crate::convert::names::{MAX_LABEL_BYTES, dns_label, with_digest};

/// Maximum nesting of chains.
const MAX_CHAIN_DEPTH: usize = 16;

/// The middlewares of a project. As in Traefik, a router may use those of any service.
#[derive(Default)]
pub struct Middlewares<'a> {
    sections: BTreeMap<&'a str, Result<Section<'a>, String>>,
    /// The outcome for each name that a router has used.
    created: BTreeMap<String, Result<(), String>>,
}

impl<'a> Middlewares<'a> {
    /// Records the definition of a middleware.
    pub fn define(&mut self, name: &'a str, section: Section<'a>) {
        match self.sections.get(name) {
            None => self.sections.insert(name, Ok(section)),
            Some(Ok(first)) if first.options == section.options => None,
            Some(_) => self.sections.insert(name, Err("several services define it differently".into())),
        };
    }

    /// Whether `reference` names a middleware that only redirects to HTTPS on its standard port.
    pub fn is_https_redirect(&self, reference: &str) -> bool {
        let spec = self.sections.get(local_name(reference)).and_then(|it| options::spec(it.as_ref().ok()?).ok());
        spec.is_some_and(|(kind, body)| {
            kind == "redirectScheme" && body["scheme"] == "https" && (body["port"].is_null() || body["port"] == "443")
        })
    }

    /// Creates the objects for `reference`, or returns the reason why its routes stay closed.
    pub fn create(&mut self, cx: &mut Context<'_>, backends: &mut Backends, reference: &str) -> Result<(), String> {
        self.create_nested(cx, backends, reference, 0)
    }

    fn create_nested(
        &mut self,
        cx: &mut Context<'_>,
        backends: &mut Backends,
        reference: &str,
        depth: usize,
    ) -> Result<(), String> {
        let name = local_name(reference);
        if name.ends_with("@kubernetescrd") {
            return Ok(());
        }
        if depth > MAX_CHAIN_DEPTH {
            return Err(format!("its chain contains itself, or is nested more than {MAX_CHAIN_DEPTH} levels deep"));
        }
        if let Some(outcome) = self.created.get(name) {
            return outcome.clone();
        }
        let outcome = match self.sections.get(name).cloned() {
            Some(section) => section
                .and_then(|section| self.build(cx, backends, name, &section, depth))
                .map_err(|why| format!("the middleware {name:?} cannot be applied: {why}")),
            None => Err(format!(
                "the middleware {name:?} is not defined in this project; create the Middleware {} in the namespace {}",
                object_name(name),
                cx.namespace
            )),
        };
        self.created.insert(name.to_owned(), outcome.clone());
        outcome
    }

    fn build(
        &mut self,
        cx: &mut Context<'_>,
        backends: &mut Backends,
        name: &str,
        section: &Section<'_>,
        depth: usize,
    ) -> Result<(), String> {
        let (kind, mut body) = options::spec(section)?;
        let name = object_name(name);
        let mut outcome = Ok(());
        match kind {
            "basicAuth" => move_users_to_secret(cx, &name, &mut body)?,
            "forwardAuth" => resolve_address(cx, backends, &mut body),
            "chain" => {
                for member in body["middlewares"].as_array_mut().into_iter().flatten() {
                    let reference = member.as_str().unwrap_or_default().to_owned();
                    outcome = outcome.and_then(|()| self.create_nested(cx, backends, &reference, depth + 1));
                    *member = json!({"name": annotation(cx.namespace, &reference)});
                }
            }
            _ => {}
        }
        if depth == 0 || outcome.is_ok() {
            let mut object = cx.object("traefik.io/v1alpha1", "Middleware", &name, None);
            object["spec"] = json!({ kind: body });
            cx.objects.push(object);
        }
        outcome
    }
}

/// Returns the form of `reference` that an Ingress's annotation takes.
pub fn annotation(namespace: &str, reference: &str) -> String {
    if reference.ends_with("@kubernetescrd") {
        return reference.to_owned();
    }
    format!("{namespace}-{}@kubernetescrd", object_name(local_name(reference)))
}

/// Removes the suffix of the providers that read labels.
pub fn local_name(reference: &str) -> &str {
    reference.strip_suffix("@docker").or_else(|| reference.strip_suffix("@swarm")).unwrap_or(reference)
}

/// Returns a name that no other middleware has. `auth@file` becomes `auth.file`, since a label's name has no dot.
fn object_name(name: &str) -> String {
    let part = |part: &str| match dns_label(part, MAX_LABEL_BYTES) {
        label if label == part => label,
        label => with_digest(&label, part, MAX_LABEL_BYTES),
    };
    name.split_once('@').map_or_else(|| part(name), |(name, provider)| format!("{}.{}", part(name), part(provider)))
}

fn move_users_to_secret(cx: &mut Context<'_>, name: &str, body: &mut Value) -> Result<(), String> {
    let users = body.as_object_mut().and_then(|body| body.remove("users")).ok_or("it has no users")?;
    let lines: Vec<_> = users.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    // The dot keeps the name apart from those of the project's own secrets.
    let name = format!("{name}.users");
    let mut secret = cx.object("v1", "Secret", &name, None);
    secret["data"] = json!({"users": STANDARD.encode(lines.join("\n") + "\n")});
    cx.objects.push(secret);
    body["secret"] = name.into();
    Ok(())
}

/// Points an address that names a service of the project at a Service, since the gateway is on no Compose network.
fn resolve_address(cx: &mut Context<'_>, backends: &mut Backends, body: &mut Value) {
    let Some((scheme, rest)) = body["address"].as_str().and_then(|address| address.split_once("://")) else { return };
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (host, port) = authority.split_once(':').unwrap_or((authority, if scheme == "https" { "443" } else { "80" }));
    let services = cx.services;
    let service = cx.service(host).or_else(|| services.iter().find(|service| service.spec["container_name"] == host));
    if let (Some(service), Ok(port @ 1..)) = (service, port.parse()) {
        let name = backends.add(cx, service, port, json!({}));
        body["address"] = format!("{scheme}://{name}.{}.svc.cluster.local:{port}{path}", cx.namespace).into();
    }
}
