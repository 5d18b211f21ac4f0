//! Certificate planning: decides which certificates to issue, from which issuer, and when.
//!
//! A TLS Secret referenced by an Ingress or Gateway is created if it is missing, and renewed if Skein issued it.
//! Pending challenges and failed orders are stored in the [`OrderState`], so that every node can answer challenges and
//! rate limits survive a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_base::time::Wall;
use skein_object::{Key, Note, kinds};
use skein_state::store::{Entry, Snapshot};

use super::events::warning;
use super::http::{self, TlsPair};
use super::members::{self, ACME, Member};
use super::reader::{Object, Reader, text};

/// Directory URL of Let's Encrypt.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Name of the ConfigMap, Lease and Secret in `kube-system` that certificate issuance uses.
pub const NAME: &str = "skein-certificates";
/// Name of the Secret in `kube-system` holding the CA that signs for Ingresses and Gateways.
pub const GATEWAY_CA: &str = "skein-gateway-ca";
/// Node annotation: comma-separated host names in its API certificate, besides the built-in ones.
pub const SERVED_API_NAMES: &str = "skein.dev/served-api-names";

/// Ingress or Gateway annotation that selects the issuer: `acme`, `cluster` or `none`.
pub const ISSUER_ANNOTATION: &str = "skein.dev/certificate";
/// Node annotation: additional API host names set by an administrator.
const API_NAMES: &str = "skein.dev/api-names";
/// Annotation on Secrets issued by Skein, recording the issuer and hosts.
pub const ISSUED_ANNOTATION: &str = "skein.dev/issued";
/// Top-level domains for which no public CA issues certificates.
const PRIVATE_TLDS: [&str; 10] =
    ["corp", "example", "home", "arpa", "internal", "invalid", "lan", "local", "localhost", "test"];
/// Initial retry delay, tripled after each failure. With two challenge types per attempt, this stays below Let's
/// Encrypt's limit of five failures per hour.
const INITIAL_BACKOFF: Duration = Duration::from_secs(15 * 60);
const MAX_BACKOFF: Duration = Duration::from_secs(86_400);
/// Retry delay when the ACME server was unreachable.
const UNREACHABLE_RETRY_DELAY: Duration = Duration::from_secs(60);

/// An object's reference to a TLS Secret in its namespace, with the hosts that it must cover.
pub(super) struct CertRequest {
    by: Arc<Entry>,
    secret: Key,
    hosts: BTreeSet<String>,
    issuer: Option<String>,
}

impl CertRequest {
    /// Creates a request. Returns `None` if `secret` is empty or cert-manager is asked to fill it.
    pub fn of(object: &Object, secret: &str, hosts: impl Iterator<Item = String>) -> Option<Self> {
        let theirs = ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer", "kubernetes.io/tls-acme"];
        let issuer = object.annotation(ISSUER_ANNOTATION).map(str::to_owned);
        let is_ours = issuer.is_some() || theirs.iter().all(|name| object.annotation(name).is_none());
        let (by, hosts) = (Arc::clone(&object.entry), hosts.filter(|host| !host.is_empty()).collect());
        (is_ours && !secret.is_empty()).then(|| Self {
            by,
            secret: Key::new(&kinds::SECRET, object.namespace(), secret),
            hosts,
            issuer,
        })
    }
}

/// A managed certificate.
#[derive(Clone, Debug)]
pub struct Order {
    /// The Ingress or Gateway that requests it.
    pub by: Arc<Entry>,
    /// The Secret that stores it.
    pub secret: Key,
    /// The host names that it covers.
    pub hosts: Vec<String>,
    /// Directory URL of the ACME server, or `None` for a cluster-internal CA.
    pub acme: Option<String>,
    /// Time at which to issue or renew it.
    pub due: Wall,
    /// The Secret's current chain, if the cluster CA may renew it. The caller must still verify that this CA signed it.
    pub renews: Option<String>,
    /// An API host name covered by the Secret's current certificate, if that is not from the gateway CA.
    pub exposes: Option<String>,
}

impl Order {
    /// Returns the Secret's `namespace/name`.
    pub fn name(&self) -> String {
        format!("{}/{}", self.secret.namespace, self.secret.name)
    }

    fn terms(&self) -> String {
        format!("by {} for {}", self.acme.as_deref().unwrap_or("the cluster"), self.hosts.join(" "))
    }

    /// Returns whether the Secret may be written. A user may have supplied their own in the meantime.
    pub fn is_free(&self, view: &Snapshot) -> bool {
        view.get(&self.secret).is_none_or(|secret| is_ours(&secret.value()))
    }

    /// Stores `pair` in `secret`. If the gateway CA signed it, pass that CA's certificate to store as `ca.crt`.
    pub fn fill(&self, secret: &mut Value, pair: &TlsPair, gateway_ca: Option<&str>) {
        secret["type"] = "kubernetes.io/tls".into();
        secret["metadata"]["annotations"][ISSUED_ANNOTATION] = self.terms().into();
        secret["data"] = json!({"tls.crt": STANDARD.encode(&pair.chain), "tls.key": STANDARD.encode(&pair.key)});
        if let Some(ca) = gateway_ca {
            secret["data"]["ca.crt"] = STANDARD.encode(ca).into();
        }
    }
}

/// Replicated state of certificate orders, stored in a ConfigMap.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OrderState {
    /// Key authorizations of the pending order, by host.
    pub challenges: BTreeMap<String, String>,
    /// Failed orders, by [`Order::name`].
    pub refusals: BTreeMap<String, Refusal>,
}

/// A failed order and its backoff state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Refusal {
    terms: String,
    why: String,
    times: u32,
    /// Earliest time of the next attempt, in microseconds since the Unix epoch.
    until: i64,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no certificate was issued {}: {}; next try at {}", self.terms, self.why, Wall(self.until))
    }
}

/// The cause of a failed order.
#[derive(Debug)]
pub struct Failure {
    /// A one-sentence error message.
    pub why: String,
    /// Whether the server responded at all.
    pub reached: bool,
    /// The server's `Retry-After` time.
    pub not_before: Option<Wall>,
}

impl OrderState {
    /// Parses the state from its ConfigMap.
    pub fn of(map: &Value) -> Self {
        serde_json::from_str(text(&map["data"]["orders"])).unwrap_or_default()
    }

    /// Writes the state to its ConfigMap.
    pub fn write(&self, map: &mut Value) {
        map["data"] = json!({"orders": format!("{:#}", json!(self))});
    }

    pub(super) fn read(reader: &Reader) -> Self {
        reader.get(&kinds::CONFIG_MAP, "kube-system", NAME).map(|map| Self::of(&map.value())).unwrap_or_default()
    }

    /// Records the result of an order and, on failure, schedules the next attempt.
    pub fn close(&mut self, order: &Order, failure: Option<&Failure>, now: Wall) {
        self.challenges.clear();
        self.refusals.retain(|_, refusal| now < Wall(refusal.until) + MAX_BACKOFF);
        let before = self.refusals.remove(&order.name()).map_or(0, |refusal| refusal.times);
        if let Some(Failure { why, reached, not_before }) = failure {
            let wait = if *reached {
                INITIAL_BACKOFF.saturating_mul(3_u32.saturating_pow(before)).min(MAX_BACKOFF)
            } else {
                UNREACHABLE_RETRY_DELAY
            };
            let (until, why) = ((now + wait).max(not_before.unwrap_or(now)).0, why.chars().take(512).collect());
            self.refusals.insert(
                order.name(),
                Refusal { terms: order.terms(), why, times: before + u32::from(*reached), until },
            );
        }
    }
}

/// Returns all managed certificates.
pub fn orders(reader: &Reader) -> Vec<Order> {
    plan(reader, http::compile(reader).1.cert_requests).0
}

/// Returns all managed certificates, and warnings for those that cannot be issued.
pub(super) fn plan(reader: &Reader, requests: Vec<CertRequest>) -> (Vec<Order>, Vec<Note>) {
    let mut merged: BTreeMap<Key, CertRequest> = BTreeMap::new();
    for mut request in requests {
        if let Some(older) = merged.remove(&request.secret) {
            request =
                CertRequest { hosts: &older.hosts | &request.hosts, issuer: older.issuer.or(request.issuer), ..older };
        }
        merged.insert(request.secret.clone(), request);
    }
    let members = if merged.is_empty() { Vec::new() } else { members::all(reader) };
    let (state, mut orders, mut notes) = (OrderState::read(reader), Vec::new(), Vec::new());
    for request in merged.into_values() {
        let secret =
            reader.get(&kinds::SECRET, &request.secret.namespace, &request.secret.name).map(|secret| secret.value());
        if secret.as_ref().is_some_and(|secret| !is_ours(secret)) {
            continue;
        }
        let order = order(&request, &members).map_err(|why| notes.push(warning(&request.by, "CertificateFailed", why)));
        let Ok(Some(mut order)) = order else { continue };
        let current = secret.filter(|secret| secret["metadata"]["annotations"][ISSUED_ANNOTATION] == order.terms());
        if let Some(secret) =
            current.filter(|secret| order.acme.is_some() || has_current_ca(reader, &mut order, secret, &members))
        {
            order.due = renewal(&TlsPair::of(&secret)).unwrap_or(order.due);
        }
        if let Some(refusal) = state.refusals.get(&order.name()).filter(|refusal| refusal.terms == order.terms()) {
            order.due = order.due.max(Wall(refusal.until));
            notes.push(warning(&request.by, "CertificateFailed", refusal.to_string()));
        }
        orders.push(order);
    }
    (orders, notes)
}

/// Returns whether the Secret's certificate is still from the right CA, and sets `order.exposes` and `order.renews`
/// accordingly.
fn has_current_ca(reader: &Reader, order: &mut Order, secret: &Value, members: &[Member]) -> bool {
    let signer = http::data(secret, "ca.crt");
    if !signer.is_empty() {
        let ca = reader.get(&kinds::SECRET, "kube-system", GATEWAY_CA);
        return ca.is_some_and(|ca| http::data(&ca.value(), "tls.crt") == signer);
    }
    let mut api_names = members.iter().flat_map(|member| {
        let listed = [SERVED_API_NAMES, API_NAMES].into_iter().filter_map(|annotation| member.annotation(annotation));
        // Older builds publish no names. Most nodes are named after their host.
        let local = format!("{}.local", member.name.split('.').next().unwrap_or_default());
        listed.flat_map(|list| list.split(',')).map(|name| name.trim().to_ascii_lowercase()).chain([local])
    });
    let overlap = |host: &String, name: &str| {
        let both = host.split_once('.').zip(name.trim_end_matches('.').split_once('.'));
        both.is_some_and(|((a, rest), (b, other))| rest == other && (a == b || a == "*" || b == "*"))
    };
    order.exposes = api_names.find(|name| order.hosts.iter().any(|host| overlap(host, name)));
    order.renews = order.exposes.is_none().then(|| TlsPair::of(secret).chain);
    order.exposes.is_none()
}

/// Returns whether Skein issued a Secret and cert-manager has not taken it over. cert-manager keeps existing
/// annotations.
fn is_ours(secret: &Value) -> bool {
    let annotations = &secret["metadata"]["annotations"];
    annotations[ISSUED_ANNOTATION].is_string() && annotations["cert-manager.io/certificate-name"].is_null()
}

fn order(request: &CertRequest, members: &[Member]) -> Result<Option<Order>, String> {
    let server = members.iter().find_map(|member| member.annotation(ACME));
    let is_public = |host: &String| host.rsplit_once('.').is_some_and(|(_, last)| !PRIVATE_TLDS.contains(&last));
    let acme = match (request.issuer.as_deref(), server) {
        (Some("none"), _) | (None, None) => return Ok(None),
        (Some("cluster"), _) => None,
        (Some("acme"), _) => server.or(Some(LETS_ENCRYPT)),
        (None, Some(_)) => server.filter(|_| request.hosts.iter().all(is_public)),
        (Some(other), _) => return Err(format!("{ISSUER_ANNOTATION} is {other:?}; expected acme, cluster or none")),
    };
    // Wildcards would require a DNS-01 challenge.
    let hosts: Vec<_> = request.hosts.iter().filter(|host| acme.is_none() || !host.starts_with('*')).cloned().collect();
    if hosts.is_empty() {
        return Err(format!("Secret {} has no host for which a certificate can be issued", request.secret.name));
    }
    if let Some(host) = hosts.iter().find(|host| acme.is_none() && is_reserved(host, members)) {
        return Err(format!(
            "the cluster CA does not sign for {host:?}: clients would mistake it for the cluster itself"
        ));
    }
    Ok(Some(Order {
        by: Arc::clone(&request.by),
        secret: request.secret.clone(),
        hosts,
        acme: acme.map(str::to_owned),
        due: Wall(0),
        renews: None,
        exposes: None,
    }))
}

/// Returns whether `host` could be a name of the API server or of a Service.
fn is_reserved(host: &str, members: &[Member]) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let Some((first, rest)) = host.split_once('.') else { return true };
    let is_node = |member: &Member| {
        member.name.split_once('.').is_some_and(|(f, r)| r == rest && (f == first || first.contains('*')))
    };
    let is_address = host.parse::<std::net::IpAddr>().is_ok();
    rest == "default"
        || host.ends_with(".svc")
        || host.ends_with(".cluster.local")
        || is_address
        || members.iter().any(is_node)
}

/// Returns the renewal time of a certificate: two thirds into its validity period.
pub fn renewal(pair: &TlsPair) -> Option<Wall> {
    let loaded = pair.load().ok()?;
    let (_, leaf) = x509_parser::parse_x509_certificate(loaded.cert.first()?).ok()?;
    let (from, to) = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
    Some(Wall::from_secs(from + (to - from) * 2 / 3))
}
