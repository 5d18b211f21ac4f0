//! A typed view of an IngressRoute. Reading never fails, since a faulty route still has to close its hosts.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use skein_base::order::Order as _;
use skein_state::reader::{items, text};

use crate::traefik::classes::resolver_secret;
use crate::traefik::fields::{check_value, printable};
use crate::traefik::router::Router;
use crate::traefik::rule::{self, Alternative, PathKind};

/// Maximum number of alternatives in all rules of an IngressRoute.
const MAX_ALTERNATIVES: usize = 512;
/// Maximum length of a rule. Each of its alternatives may get a copy of a path.
const MAX_RULE_BYTES: usize = 16 << 10;

/// The spec of an IngressRoute.
pub struct IngressRoute {
    /// The entries of `spec.routes`.
    pub routes: Vec<Route>,
    /// Whether `routes` lacks some, because there are too many.
    pub is_truncated: bool,
    pub(crate) router: Router,
    pub(crate) has_tls_options: bool,
    /// Whether it names a `certResolver`, without which Traefik orders no certificate.
    pub(crate) has_resolver: bool,
    /// The TLS Secret. Empty for the default certificate, and `None` without `spec.tls`.
    secret: Option<String>,
}

/// An entry of `spec.routes`.
pub struct Route {
    /// The rule as it is written.
    pub rule: String,
    /// The backends.
    pub services: Vec<ServiceRef>,
    /// The supported alternatives come first. A rule that cannot be parsed has one, without a host.
    pub(crate) alternatives: Vec<Alternative>,
    pub(crate) priority: i64,
    /// The namespace and name of each Middleware.
    pub(crate) middlewares: Vec<(String, String)>,
    /// The reason why the whole route answers 503.
    pub(crate) fault: Option<String>,
    /// Whether it or the spec has a field that is not understood, and so may be a guard.
    has_unknown_field: bool,
}

/// A backend of a route.
pub struct ServiceRef {
    /// The Service's namespace.
    pub namespace: String,
    /// The Service's name.
    pub name: String,
    /// The port's number or name.
    pub port: Value,
    /// Whether it is a Kubernetes Service, rather than a TraefikService.
    pub is_service: bool,
    pub(crate) weight: u32,
    pub(crate) scheme: Option<String>,
    pub(crate) passes_host: bool,
    /// The options of the affinity cookie, by their names in lower case.
    pub(crate) cookie: Option<BTreeMap<String, String>>,
}

impl IngressRoute {
    /// Reads an object.
    pub fn of(object: &Value) -> Self {
        let (metadata, spec, tls) = (&object["metadata"], &object["spec"], &object["spec"]["tls"]);
        let entry_points: Vec<_> = items(&spec["entryPoints"]).map(text).collect();
        let router = Router::on_entry_points(Some(&entry_points[..]).filter(|all| !all.is_empty()), !tls.is_null());
        let has_tls_options = given(&tls["options"]["name"]).is_some();
        let checked = check_value("spec", spec, "ingressRoute");
        let has_unknown_field = checked.is_err();
        let fault = match checked {
            Err(why) => Some(why),
            Ok(()) if has_tls_options => Some("spec.tls.options is not supported".to_owned()),
            Ok(()) => router.is_none().then(|| {
                format!("spec.entryPoints has neither web nor websecure: {}", printable(&entry_points.join(", ")))
            }),
        };
        let (mut routes, mut count) = (Vec::new(), 0);
        for (index, route) in items(&spec["routes"]).enumerate() {
            let own = check_value(&format!("spec.routes[{index}]"), route, "route").err();
            let has_unknown_field = has_unknown_field || own.is_some();
            let route = Route::of(route, text(&metadata["namespace"]), fault.clone().or(own), has_unknown_field);
            count += route.alternatives.len().max(1);
            routes.push(route);
            if count > MAX_ALTERNATIVES {
                break;
            }
        }
        let issued = given(&tls["certResolver"]).map(|_| resolver_secret(text(&metadata["name"])));
        let has_resolver = issued.is_some();
        let secret = given(&tls["secretName"]).map(str::to_owned).or(issued).unwrap_or_default();
        Self {
            routes,
            is_truncated: count > MAX_ALTERNATIVES,
            router: router.unwrap_or_else(Router::native),
            has_tls_options,
            has_resolver,
            secret: tls.is_object().then_some(secret),
        }
    }

    /// Returns whether it is served on the port with or without TLS.
    pub fn serves(&self, tls: bool) -> bool {
        self.router.serves(tls)
    }

    /// Returns the name of the TLS Secret, unless it uses the default certificate or none.
    pub fn secret(&self) -> Option<&str> {
        self.secret.as_deref().filter(|name| !name.is_empty())
    }

    /// Returns the hosts that its rules name. The empty one stands for a supported rule without a host.
    pub(crate) fn hosts(&self) -> BTreeSet<&str> {
        self.routes.iter().flat_map(|route| &route.alternatives).filter_map(Alternative::known_host).collect()
    }

    /// Returns an Ingress with the same hosts and TLS Secret, so that grants and certificates treat both alike.
    pub fn outline(&self) -> Value {
        let hosts = self.hosts();
        let rules: Value = hosts.iter().map(|host| json!({"host": host, "http": {"paths": [{}]}})).collect();
        let secret = self.secret.iter().filter(|_| !hosts.is_empty());
        let tls: Value = secret.map(|name| json!({"hosts": hosts, "secretName": name})).collect();
        json!({"spec": {"rules": rules, "tls": tls}})
    }
}

impl Route {
    fn of(route: &Value, namespace: &str, fault: Option<String>, has_unknown_field: bool) -> Self {
        let rule = text(&route["match"]).to_owned();
        let parsed = match given(&route["kind"]) {
            Some(kind) if kind != "Rule" => Err(format!("its kind is {}, not Rule", printable(kind))),
            _ if rule.len() > MAX_RULE_BYTES => Err(format!("it is longer than {MAX_RULE_BYTES} bytes")),
            _ => rule::parse(&rule),
        };
        let mut alternatives = parsed.unwrap_or_else(|why| vec![rule::unsupported(&format!("its rule: {why}"))]);
        alternatives.order_by_key(|it| it.unsupported.is_some());
        Self {
            priority: route["priority"].as_i64().filter(|priority| *priority != 0).unwrap_or(rule.len() as i64),
            services: items(&route["services"]).map(|service| ServiceRef::of(service, namespace)).collect(),
            middlewares: items(&route["middlewares"]).map(|it| reference(it, namespace)).collect(),
            rule,
            alternatives,
            fault,
            has_unknown_field,
        }
    }

    /// Lists the host and the path of each supported alternative. Each is empty if it is missing, or an expression.
    pub fn addresses(&self) -> impl Iterator<Item = (&str, &str)> {
        self.alternatives.iter().filter(|it| it.unsupported.is_none()).map(|it| {
            let path = it.path.as_ref().filter(|(kind, _)| *kind != PathKind::Expression);
            (it.host.as_deref().unwrap_or_default(), path.map_or("", |(_, path)| path.as_str()))
        })
    }

    /// Returns whether it may have a guard, as far as the object itself shows.
    pub(crate) fn may_be_guarded(&self) -> bool {
        self.has_unknown_field || !self.middlewares.is_empty()
    }

    /// Returns why some or all of its requests are not served, as far as the object itself shows.
    pub fn problem(&self) -> Option<String> {
        let unsupported = self.alternatives.iter().find_map(|it| it.unsupported.as_ref());
        self.fault.clone().or(unsupported.map(|what| format!("the gateway cannot match {what}")))
    }
}

impl ServiceRef {
    fn of(service: &Value, namespace: &str) -> Self {
        let (namespace, name) = reference(service, namespace);
        let option = |(name, value): (&String, &Value)| {
            let value = if value.is_boolean() || value.is_number() { value.to_string() } else { given(value)?.into() };
            Some((name.to_ascii_lowercase(), value))
        };
        Self {
            namespace,
            name,
            port: service["port"].clone(),
            is_service: given(&service["kind"]).is_none_or(|kind| kind == "Service"),
            weight: service["weight"].as_u64().map_or(1, |weight| weight.try_into().unwrap_or(u32::MAX)),
            scheme: given(&service["scheme"]).map(str::to_owned),
            passes_host: service["passHostHeader"].as_bool().unwrap_or(true),
            cookie: service["sticky"]["cookie"].as_object().map(|all| all.iter().filter_map(option).collect()),
        }
    }
}

/// Returns the class that an IngressRoute names.
pub fn class(object: &Value) -> Option<&str> {
    given(&object["spec"]["ingressClassName"])
        .or(given(&object["metadata"]["annotations"]["kubernetes.io/ingress.class"]))
}

fn reference(to: &Value, namespace: &str) -> (String, String) {
    (given(&to["namespace"]).unwrap_or(namespace).to_owned(), text(&to["name"]).to_owned())
}

fn given(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}
