//! Ingresses: all of them on ports 80 and 443 of every node, and of one address of the LAN.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::object::{Kind, kinds};
use crate::routing::certificates::Need;
use crate::routing::reader::{Object, Reader, items, text, texts};
use crate::routing::routes::{Listen, Protocol};
use crate::store::Snapshot;

use super::annotations::{Annotations, Canary};
use super::builder::Builder;
use super::matching::{CHOICE_SIZE, Choice, OBJECT_SIZE, PATTERN_SIZE, Test};
use super::rule::{Filter, Rule, Share};
use super::web::Mode;
use super::{CLASS, CONTROLLER, DEFAULT_CLASS, path};

/// How a class was named before there was a field for it.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

/// Gives a new Ingress that names no class the default one.
pub fn admit(view: &Snapshot, kind: &Kind, object: &mut Value) {
    if *kind == kinds::INGRESS
        && object["spec"].is_object()
        && class_of(object).is_none()
        && let (Some(class), _) = Reader::track(view, default_class)
    {
        object["spec"]["ingressClassName"] = class.into();
    }
}

/// Of several that call themselves the default, the youngest is.
pub(in crate::routing) fn default_class(reader: &Reader) -> Option<String> {
    let all = reader.by_age(&kinds::INGRESS_CLASS);
    all.iter().rfind(|class| class.annotation(DEFAULT_CLASS) == Some("true")).map(|class| class.entry.key.name.clone())
}

fn class_of(ingress: &Value) -> Option<&str> {
    ingress["spec"]["ingressClassName"].as_str().or(ingress["metadata"]["annotations"][CLASS_ANNOTATION].as_str())
}

pub(super) fn add(builder: &mut Builder) {
    let ours = ours(builder);
    let address = ours
        .iter()
        .find_map(|ingress| builder.lan_address(&ingress.value["status"]["loadBalancer"]["ingress"][0]["ip"]));
    let ports = |address| [80, 443].map(|port| (Listen::outside(Protocol::Tcp, address, port), port == 443));
    let places = [None, address].into_iter().flat_map(ports).collect();
    let mut adding = Adding { builder, places, secured: BTreeSet::new(), mains: BTreeMap::new() };
    let mut all: Vec<_> = ours.iter().map(|ingress| (ingress, Annotations::of(ingress))).collect();
    all.retain(|(ingress, annotations)| {
        let fits = size(ingress, annotations) <= OBJECT_SIZE;
        if !fits {
            adding.builder.warn(ingress, "InvalidRule", "it has too many paths and is not served: split it".into());
        }
        fits
    });
    all.iter().for_each(|(ingress, _)| adding.certificates(ingress));
    all.sort_by_key(|(_, annotations)| annotations.canary.is_some());
    for (ingress, annotations) in &all {
        annotations.complaints.iter().for_each(|(reason, why)| adding.builder.warn(ingress, reason, why.clone()));
        for way in ways(ingress) {
            if let Err(why) = adding.way(ingress, annotations, &way) {
                adding.builder.warn(ingress, "InvalidRule", why);
            }
        }
    }
    // A default backend also takes the hosts that no rule names. Those of Ingresses without rules were added above, and go first.
    for (ingress, annotations) in all.iter().filter(|(_, annotations)| annotations.canary.is_none()) {
        if let Some(backend) = ingress.spec().get("defaultBackend").filter(|_| !ingress.spec()["rules"][0].is_null()) {
            // That another has them already is no fault of this one.
            adding.way(ingress, annotations, &Way { host: "", path: None, backend }).ok();
        }
    }
    (builder.report.ingresses, builder.report.ingress_address) = (ours, address);
}

fn ours(builder: &mut Builder) -> Vec<Object> {
    let (classes, default) = (builder.reader.by_age(&kinds::INGRESS_CLASS), default_class(builder.reader));
    let mut all = builder.reader.by_age(&kinds::INGRESS);
    all.retain(|ingress| {
        let Some(name) = class_of(&ingress.value).or(default.as_deref()) else { return false };
        let class = classes.iter().find(|class| class.entry.key.name == name);
        if class.is_none() && name != CLASS {
            let why = format!(
                "there is no IngressClass {name:?}: name {CLASS:?}, or make it with the controller {CONTROLLER}"
            );
            builder.warn(ingress, "UnknownClass", why);
        }
        class.is_some_and(|class| class.spec()["controller"] == CONTROLLER)
    });
    all
}

/// Returns the bytes that an Ingress is reckoned at. An item of `tls` without hosts is for those of all paths.
fn size(ingress: &Object, annotations: &Annotations) -> usize {
    let for_all = items(&ingress.spec()["tls"]).filter(|tls| tls["hosts"][0].is_null()).count();
    let each = CHOICE_SIZE * (1 + for_all) + annotations.size + if annotations.patterns { PATTERN_SIZE } else { 0 };
    ways(ingress).len().saturating_mul(each)
}

/// One path of one host; without a path, what the others leave.
struct Way<'a> {
    host: &'a str,
    path: Option<&'a Value>,
    backend: &'a Value,
}

fn ways(ingress: &Object) -> Vec<Way<'_>> {
    let (rules, mut ways) = (items(&ingress.spec()["rules"]), Vec::new());
    let any = (rules.len() == 0).then_some(&Value::Null);
    for rule in rules.chain(any) {
        let host = text(&rule["host"]);
        ways.extend(items(&rule["http"]["paths"]).map(|path| Way {
            host,
            path: Some(path),
            backend: &path["backend"],
        }));
        ways.extend(ingress.spec().get("defaultBackend").map(|backend| Way { host, path: None, backend }));
    }
    ways
}

struct Adding<'a, 'b> {
    builder: &'a mut Builder<'b>,
    /// And whether with TLS.
    places: BTreeSet<(Listen, bool)>,
    /// The hosts that have a certificate.
    secured: BTreeSet<String>,
    /// What a canary may stand beside, by namespace, host and path.
    mains: BTreeMap<[String; 3], Choice>,
}

impl Adding<'_, '_> {
    fn certificates(&mut self, ingress: &Object) {
        for tls in items(&ingress.spec()["tls"]) {
            let (secret, mut hosts) = (text(&tls["secretName"]), texts(&tls["hosts"]));
            if hosts.is_empty() {
                hosts = ways(ingress).iter().map(|way| way.host.to_owned()).collect();
            }
            self.builder.report.needs.extend(Need::of(ingress, secret, hosts.iter().cloned()));
            // Without one it is a less specific host's that is shown.
            let found = (!secret.is_empty()).then(|| self.builder.certificate(ingress.namespace(), secret)).transpose();
            let name = found.map_err(|why| self.builder.warn(ingress, "InvalidCertificate", why)).unwrap_or_default();
            for (host, (listen, _)) in
                hosts.iter().flat_map(|host| self.places.iter().filter(|(_, tls)| *tls).map(move |at| (host, at)))
            {
                if let Ok(site) = self.builder.site(*listen, true, Mode::Http, host) {
                    site.certificates.extend(name.clone());
                }
            }
            self.secured.extend(hosts);
        }
    }

    fn way(&mut self, ingress: &Object, annotations: &Annotations, way: &Way) -> Result<(), String> {
        let share = self.share(ingress, annotations, &way.backend["service"]);
        let written = way.path.map(|path| path["path"].as_str().filter(|path| !path.is_empty()).unwrap_or("/"));
        let name = [ingress.namespace(), way.host, written.unwrap_or_default()].map(str::to_owned);
        if let Some(canary) = &annotations.canary {
            let main = self.mains.remove(&name);
            let main = main
                .ok_or_else(|| format!("no Ingress of this namespace has {}{} and no canary yet", name[1], name[2]))?;
            return self.canary(way.host, &main, share, canary);
        }
        let exact = way.path.is_some_and(|path| path["pathType"] == "Exact");
        let test = match written {
            None => Test::Rest,
            Some(path) if annotations.patterns && !exact => {
                Test::Pattern(format!("(?i)^(?:{path})").try_into()?, path.len() - 1)
            }
            Some(path) => path::test(path, exact)?,
        };
        let mut rule = Rule { source: ingress.title(), shares: vec![share], ..annotations.rule.clone() };
        let wildcard = way.host.find('.').map(|dot| format!("*{}", &way.host[dot..]));
        let is_secured = self.secured.contains(way.host) || wildcard.is_some_and(|host| self.secured.contains(&host));
        if annotations.secure.unwrap_or(is_secured) {
            rule.filters.insert(0, Filter::Secure);
        }
        let choice = Choice::of(self.builder.rule(rule), test);
        self.mains.entry(name).or_insert_with(|| choice.clone());
        self.everywhere(way.host, &choice)
    }

    fn share(&mut self, ingress: &Object, annotations: &Annotations, service: &Value) -> Share {
        let port = service["port"].get("name").filter(|name| *name != "").unwrap_or(&service["port"]["number"]);
        let found = match service["name"].as_str() {
            Some(name) => self.builder.backends.service(ingress.namespace(), name, port, Protocol::Tcp),
            None => Err("a backend has to be a Service".into()),
        };
        let found = found.map_err(|why| self.builder.warn(ingress, "BackendNotFound", why));
        Share {
            weight: 1,
            to: found.map(|(upstream, _)| annotations.spoken(upstream)).or(Err(503)),
            filters: Vec::new(),
        }
    }

    /// A canary has all guards and rewrites of the Ingress that it stands beside.
    fn canary(&mut self, host: &str, main: &Choice, share: Share, canary: &Canary) -> Result<(), String> {
        let never = self.builder.web.rules[main.rule].clone();
        let always = Rule { shares: vec![share.clone()], ..never.clone() };
        let (never, always) = (self.builder.rule(never), self.builder.rule(always));
        let shares = &mut self.builder.web.rules[main.rule].shares;
        shares[0].weight = canary.total.saturating_sub(canary.weight);
        shares.push(Share { weight: canary.weight, ..share });
        canary.headers.iter().try_for_each(|(header, wanted)| {
            self.everywhere(
                host,
                &Choice { rule: if *wanted { always } else { never }, headers: vec![header.clone()], ..main.clone() },
            )
        })
    }

    fn everywhere(&mut self, host: &str, choice: &Choice) -> Result<(), String> {
        let mut trouble = None;
        for (listen, tls) in &self.places {
            let refused = self.builder.site(*listen, *tls, Mode::Http, host).err().map(|(_, why)| why);
            trouble = refused.or_else(|| self.builder.choice(*listen, host, host, choice.clone())).or(trouble);
        }
        trouble.map_or(Ok(()), Err)
    }
}
