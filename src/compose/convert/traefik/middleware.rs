//! Creates the Middleware objects that routers refer to.
//!
//! Any middleware may be a guard. One that is not understood gets no object, and the gateway answers 503 on a route
//! whose Middleware is missing.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::backend::Backends;
use super::labels::{self, Labels, Section};
use super::neighbours::Neighbours;
use super::options;
use super::proxy::Proxy;
use crate::convert::context::Context;
use crate::convert::names::{MAX_LABEL_BYTES, dns_label, with_digest};
use crate::model::Service;

/// The middleware that stands for the redirection of an entry point.
pub const HTTPS_REDIRECT: &str = "https@internal";
/// Maximum nesting of chains.
const MAX_CHAIN_DEPTH: usize = 16;

skein_object::views! {
    /// The options of a middleware that the conversion itself reads.
    struct Options {
        "scheme" => scheme: &'a str,
        "port" => port: Option<&'a str>,
        "address" => address: &'a str,
    }
}

/// The middlewares of a project. As in Traefik, a router may use those of any service.
pub struct Middlewares<'a> {
    proxies: &'a [Proxy<'a>],
    neighbours: &'a Neighbours<'a>,
    sections: BTreeMap<&'a str, Result<Section<'a>, String>>,
    /// The outcome for each name that a router has used.
    created: BTreeMap<String, Result<(), String>>,
}

impl<'a> Middlewares<'a> {
    /// Collects the definitions in the labels of the `exposed` services, and in the labels and files of `proxies`.
    pub fn new<'b>(
        proxies: &'a [Proxy<'a>],
        neighbours: &'a Neighbours<'a>,
        exposed: impl Iterator<Item = &'b Labels<'a>>,
    ) -> Self
    where
        'a: 'b,
    {
        let mut all = Self { proxies, neighbours, sections: BTreeMap::new(), created: BTreeMap::new() };
        let options = vec![("redirectScheme.scheme", "https"), ("redirectScheme.permanent", "true")];
        all.define(HTTPS_REDIRECT, Section { options, ..Section::default() });
        exposed.flat_map(|labels| labels.middlewares.clone()).for_each(|(name, section)| all.define(name, section));
        for proxy in proxies {
            for spec in proxy.files.iter().map(|file| Service::of(&file.as_service)).chain([proxy.spec]) {
                labels::read(proxy.name, spec).middlewares.into_iter().for_each(|(name, it)| all.define(name, it));
            }
        }
        all
    }

    fn define(&mut self, name: &'a str, section: Section<'a>) {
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
            let options = Options::of(&body);
            kind == "redirectScheme" && options.scheme() == "https" && matches!(options.port(), None | Some("443"))
        })
    }

    /// Creates the objects for `reference`, or returns the reason why its routes stay closed.
    pub fn create(&mut self, cx: &mut Context<'_>, backends: &mut Backends, reference: &str) -> Result<(), String> {
        self.create_nested(cx, backends, reference, 0)
    }

    /// Creates the middlewares that none of this project's routers uses, since those of other projects may.
    pub fn create_unused(&mut self, cx: &mut Context<'_>, backends: &mut Backends) {
        for (name, section) in self.sections.clone() {
            let is_unused = name != HTTPS_REDIRECT && !self.created.contains_key(name);
            if is_unused && let (Err(why), Ok(section)) = (self.create(cx, backends, name), section) {
                cx.warn(&section.path("").each_ref().map(String::as_str), format!("{why}; its routes are closed"));
            }
        }
    }

    /// Returns `NAMESPACE-NAME@kubernetescrd` for a middleware of the project in `namespace`, or of a neighbour.
    pub fn reference(&self, namespace: &str, name: &str) -> String {
        let name = local_name(name);
        match self.neighbours.definers(name)[..] {
            [other] if !self.sections.contains_key(name) => annotation(other, name),
            _ => annotation(namespace, name),
        }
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
            None => match self.neighbours.definers(name)[..] {
                [_] => Ok(()),
                [one, other, ..] => Err(format!("the projects {one} and {other} both define the middleware {name:?}")),
                [] => Err(format!(
                    "the middleware {name:?} is not defined; run `up` in the project that defines it and then here \
                     again, or create the Middleware {} in the namespace {}",
                    object_name(name),
                    cx.namespace
                )),
            },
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
        let (is_from_file, name) = (name.ends_with("@file"), object_name(name));
        let mut outcome = Ok(());
        match kind {
            "basicAuth" => move_users_to_secret(cx, self.proxies, &name, &mut body)?,
            "forwardAuth" => resolve_address(cx, backends, self.neighbours, section, &mut body),
            "chain" => {
                for member in body["middlewares"].as_array_mut().into_iter().flatten() {
                    let mut reference = member.as_str().unwrap_or_default().to_owned();
                    if is_from_file && !reference.contains('@') {
                        reference.push_str("@file");
                    }
                    outcome = outcome.and_then(|()| self.create_nested(cx, backends, &reference, depth + 1));
                    *member = json!({"name": self.reference(cx.namespace, &reference)});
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
pub fn object_name(name: &str) -> String {
    let part = |part: &str| match dns_label(part, MAX_LABEL_BYTES) {
        label if label == part => label,
        label => with_digest(&label, part, MAX_LABEL_BYTES),
    };
    name.split_once('@').map_or_else(|| part(name), |(name, provider)| format!("{}.{}", part(name), part(provider)))
}

fn move_users_to_secret(
    cx: &mut Context<'_>,
    proxies: &[Proxy<'_>],
    name: &str,
    body: &mut Value,
) -> Result<(), String> {
    let [path, users] = ["usersFile", "users"].map(|key| body.as_object_mut()?.remove(key));
    let mut file = String::new();
    if let Some(path) = path.as_ref().and_then(Value::as_str) {
        let proxy = proxies.first().ok_or("its usersFile is in another project's Traefik; define it there")?;
        file = proxy.mounts.require(Path::new(path))?.1;
    }
    let listed = users.iter().filter_map(Value::as_array).flatten().filter_map(Value::as_str);
    let lines: Vec<_> =
        file.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#')).chain(listed).collect();
    if lines.is_empty() {
        return Err("it has no users".into());
    }
    // The dot keeps the name apart from those of the project's own secrets.
    let name = format!("{name}.users");
    let mut secret = cx.object("v1", "Secret", &name, None);
    secret["data"] = json!({"users": STANDARD.encode(lines.join("\n") + "\n")});
    cx.objects.push(secret);
    body["secret"] = name.into();
    Ok(())
}

/// Points an address that names a Compose service at a Service, since the gateway is on no Compose network.
fn resolve_address(
    cx: &mut Context<'_>,
    backends: &mut Backends,
    neighbours: &Neighbours<'_>,
    section: &Section<'_>,
    body: &mut Value,
) {
    let Some((scheme, rest)) = Options::of(body).address().split_once("://") else { return };
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (host, port) = authority.split_once(':').unwrap_or((authority, if scheme == "https" { "443" } else { "80" }));
    let Ok(port @ 1..) = port.parse() else { return };
    let has_name = |spec: Service<'_>| {
        let hostname = Some(spec.hostname()).filter(|name| !name.is_empty());
        spec.aliases().chain(spec.container_name()).chain(hostname).any(|name| name == host)
    };
    let service = cx.service(host).or_else(|| cx.services.iter().find(|service| has_name(service.spec)));
    let own = service.map(|service| format!("{}.{}", backends.add(cx, service, port, json!({})), cx.namespace));
    if let Some(name) = own.or_else(|| neighbours.routed_service(host, port)) {
        body["address"] = format!("{scheme}://{name}.svc.cluster.local:{port}{path}").into();
    } else if !host.contains('.') {
        let message = format!(
            "service {:?}: forwardAuth looks up {host:?} outside the cluster, since no single project has such a \
             service with a router to port {port}; run `up` in that project and then here again",
            section.service
        );
        cx.warn(&section.path("forwardauth.address").each_ref().map(String::as_str), message);
    }
}
