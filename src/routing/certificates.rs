//! Which certificates are to be made, by whom, and when.
//!
//! A Secret that an Ingress or Gateway names is filled if it is missing, and renewed if it was made here. What is under way and
//! what was refused is on the [`Desk`], so that every node answers challenges and a restart forgets no rate limit.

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

use super::duties::warning;
use super::http::{self, Pair};
use super::members::{self, ACME, Member};
use super::reader::{Object, Reader, text};

/// Let's Encrypt's directory.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// The name of the ConfigMap, the Lease and the Secret of `kube-system` that making certificates takes.
pub const NAME: &str = "skein-certificates";
/// The Secret of `kube-system` with the CA that signs for Ingresses and Gateways.
pub const GATEWAY_CA: &str = "skein-gateway-ca";
/// On a Node: the host names in its API's certificate beside the built-in ones, separated by commas.
pub const SERVED_API_NAMES: &str = "skein.dev/served-api-names";

/// On an Ingress or Gateway: `acme`, `cluster` or `none`.
const WISH: &str = "skein.dev/certificate";
/// On a Node: names that an administrator gives its API.
const API_NAMES: &str = "skein.dev/api-names";
/// On a Secret that was made here: by whom and for what.
const MADE: &str = "skein.dev/issued";
/// No public authority signs for these.
const PRIVATE: [&str; 10] =
    ["corp", "example", "home", "arpa", "internal", "invalid", "lan", "local", "localhost", "test"];
/// Tripled each time, this stays below Let's Encrypt's five failures an hour, with two kinds of challenge a try.
const FIRST_WAIT: Duration = Duration::from_secs(15 * 60);
const LONGEST_WAIT: Duration = Duration::from_secs(86_400);
/// For a server that was not even reached.
const SOON: Duration = Duration::from_secs(60);

/// An object names a Secret of its namespace for some hosts.
pub(super) struct Need {
    by: Arc<Entry>,
    secret: Key,
    hosts: BTreeSet<String>,
    wish: Option<String>,
}

impl Need {
    /// `None` if cert-manager is asked to fill it.
    pub fn of(object: &Object, secret: &str, hosts: impl Iterator<Item = String>) -> Option<Self> {
        let theirs = ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer", "kubernetes.io/tls-acme"];
        let wish = object.annotation(WISH).map(str::to_owned);
        let is_ours = wish.is_some() || theirs.iter().all(|name| object.annotation(name).is_none());
        let (by, hosts) = (Arc::clone(&object.entry), hosts.filter(|host| !host.is_empty()).collect());
        (is_ours && !secret.is_empty()).then(|| Self {
            by,
            secret: Key::new(&kinds::SECRET, object.namespace(), secret),
            hosts,
            wish,
        })
    }
}

/// A certificate that is looked after.
#[derive(Clone, Debug)]
pub struct Order {
    /// Who wants it.
    pub by: Arc<Entry>,
    /// Where it goes.
    pub secret: Key,
    /// What it is for.
    pub hosts: Vec<String>,
    /// The directory of the ACME server; `None` for a CA of the cluster.
    pub acme: Option<String>,
    /// When it is to be made.
    pub due: Wall,
    /// The chain in the Secret, if the cluster's CA may renew it. Whether that CA signed it is still to be verified.
    pub renews: Option<String>,
    /// A name of the API that the certificate in the Secret covers, although it is not of the gateway CA.
    pub exposes: Option<String>,
}

impl Order {
    /// Returns `namespace/name` of its Secret.
    pub fn name(&self) -> String {
        format!("{}/{}", self.secret.namespace, self.secret.name)
    }

    fn terms(&self) -> String {
        format!("by {} for {}", self.acme.as_deref().unwrap_or("the cluster"), self.hosts.join(" "))
    }

    /// Tells whether its Secret may be written: somebody may have brought their own meanwhile.
    pub fn is_free(&self, view: &Snapshot) -> bool {
        view.get(&self.secret).is_none_or(|secret| is_ours(&secret.value()))
    }

    /// Puts a certificate into its Secret, and as `ca.crt` that of the gateway CA if it has signed.
    pub fn fill(&self, secret: &mut Value, pair: &Pair, gateway_ca: Option<&str>) {
        secret["type"] = "kubernetes.io/tls".into();
        secret["metadata"]["annotations"][MADE] = self.terms().into();
        secret["data"] = json!({"tls.crt": STANDARD.encode(&pair.chain), "tls.key": STANDARD.encode(&pair.key)});
        if let Some(ca) = gateway_ca {
            secret["data"]["ca.crt"] = STANDARD.encode(ca).into();
        }
    }
}

/// What all nodes know of orders.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Desk {
    /// The key authorizations of the order under way, by host.
    pub challenges: BTreeMap<String, String>,
    /// By [`Order::name`].
    pub refusals: BTreeMap<String, Refusal>,
}

/// An order has failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Refusal {
    terms: String,
    why: String,
    times: u32,
    /// Microseconds since 1970.
    until: i64,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "no certificate was issued {}: {}; next try at {}", self.terms, self.why, Wall(self.until))
    }
}

/// Why an order has failed.
#[derive(Debug)]
pub struct Failure {
    /// One sentence.
    pub why: String,
    /// Whether the server has answered at all.
    pub reached: bool,
    /// Its `Retry-After`.
    pub not_before: Option<Wall>,
}

impl Desk {
    /// Reads it from its ConfigMap.
    pub fn of(map: &Value) -> Self {
        serde_json::from_str(text(&map["data"]["orders"])).unwrap_or_default()
    }

    /// Writes it there.
    pub fn write(&self, map: &mut Value) {
        map["data"] = json!({"orders": format!("{:#}", json!(self))});
    }

    pub(super) fn read(reader: &Reader) -> Self {
        reader.get(&kinds::CONFIG_MAP, "kube-system", NAME).map(|map| Self::of(&map.value())).unwrap_or_default()
    }

    /// Notes how an order has ended.
    pub fn close(&mut self, order: &Order, failure: Option<&Failure>, now: Wall) {
        self.challenges.clear();
        self.refusals.retain(|_, refusal| now < Wall(refusal.until) + LONGEST_WAIT);
        let before = self.refusals.remove(&order.name()).map_or(0, |refusal| refusal.times);
        if let Some(Failure { why, reached, not_before }) = failure {
            let wait =
                if *reached { FIRST_WAIT.saturating_mul(3_u32.saturating_pow(before)).min(LONGEST_WAIT) } else { SOON };
            let (until, why) = ((now + wait).max(not_before.unwrap_or(now)).0, why.chars().take(512).collect());
            self.refusals.insert(
                order.name(),
                Refusal { terms: order.terms(), why, times: before + u32::from(*reached), until },
            );
        }
    }
}

/// Lists the certificates that are looked after.
pub fn orders(reader: &Reader) -> Vec<Order> {
    plan(reader, http::compile(reader).1.needs).0
}

/// Says too why others cannot be.
pub(super) fn plan(reader: &Reader, needs: Vec<Need>) -> (Vec<Order>, Vec<Note>) {
    let mut merged: BTreeMap<Key, Need> = BTreeMap::new();
    for mut need in needs {
        if let Some(older) = merged.remove(&need.secret) {
            need = Need { hosts: &older.hosts | &need.hosts, wish: older.wish.or(need.wish), ..older };
        }
        merged.insert(need.secret.clone(), need);
    }
    let members = if merged.is_empty() { Vec::new() } else { members::all(reader) };
    let (desk, mut orders, mut notes) = (Desk::read(reader), Vec::new(), Vec::new());
    for need in merged.into_values() {
        let secret = reader.get(&kinds::SECRET, &need.secret.namespace, &need.secret.name).map(|secret| secret.value());
        if secret.as_ref().is_some_and(|secret| !is_ours(secret)) {
            continue;
        }
        let order = order(&need, &members).map_err(|why| notes.push(warning(&need.by, "CertificateFailed", why)));
        let Ok(Some(mut order)) = order else { continue };
        let current = secret.filter(|secret| secret["metadata"]["annotations"][MADE] == order.terms());
        if let Some(secret) =
            current.filter(|secret| order.acme.is_some() || keeps_ca(reader, &mut order, secret, &members))
        {
            order.due = renewal(&Pair::of(&secret)).unwrap_or(order.due);
        }
        if let Some(refusal) = desk.refusals.get(&order.name()).filter(|refusal| refusal.terms == order.terms()) {
            order.due = order.due.max(Wall(refusal.until));
            notes.push(warning(&need.by, "CertificateFailed", refusal.to_string()));
        }
        orders.push(order);
    }
    (orders, notes)
}

/// Tells whether the CA of a Secret's certificate is still the right one, and notes in `order` what follows.
fn keeps_ca(reader: &Reader, order: &mut Order, secret: &Value, members: &[Member]) -> bool {
    let signer = http::data(secret, "ca.crt");
    if !signer.is_empty() {
        let ca = reader.get(&kinds::SECRET, "kube-system", GATEWAY_CA);
        return ca.is_some_and(|ca| http::data(&ca.value(), "tls.crt") == signer);
    }
    let mut api_names = members.iter().flat_map(|member| {
        let listed = [SERVED_API_NAMES, API_NAMES].into_iter().filter_map(|annotation| member.says(annotation));
        // Nodes of earlier builds publish no names; most have the name of their host.
        let local = format!("{}.local", member.name.split('.').next().unwrap_or_default());
        listed.flat_map(|list| list.split(',')).map(|name| name.trim().to_ascii_lowercase()).chain([local])
    });
    let overlap = |host: &String, name: &str| {
        let both = host.split_once('.').zip(name.trim_end_matches('.').split_once('.'));
        both.is_some_and(|((a, rest), (b, other))| rest == other && (a == b || a == "*" || b == "*"))
    };
    order.exposes = api_names.find(|name| order.hosts.iter().any(|host| overlap(host, name)));
    order.renews = order.exposes.is_none().then(|| Pair::of(secret).chain);
    order.exposes.is_none()
}

/// Tells whether a Secret was made here and has not been taken over. cert-manager leaves the annotations that it finds.
fn is_ours(secret: &Value) -> bool {
    let annotations = &secret["metadata"]["annotations"];
    annotations[MADE].is_string() && annotations["cert-manager.io/certificate-name"].is_null()
}

fn order(need: &Need, members: &[Member]) -> Result<Option<Order>, String> {
    let server = members.iter().find_map(|member| member.says(ACME));
    let is_public = |host: &String| host.rsplit_once('.').is_some_and(|(_, last)| !PRIVATE.contains(&last));
    let acme = match (need.wish.as_deref(), server) {
        (Some("none"), _) | (None, None) => return Ok(None),
        (Some("cluster"), _) => None,
        (Some("acme"), _) => server.or(Some(LETS_ENCRYPT)),
        (None, Some(_)) => server.filter(|_| need.hosts.iter().all(is_public)),
        (Some(other), _) => return Err(format!("{WISH} is {other:?}, which is none of acme, cluster and none")),
    };
    // A wildcard would take a challenge by DNS.
    let hosts: Vec<_> = need.hosts.iter().filter(|host| acme.is_none() || !host.starts_with('*')).cloned().collect();
    if hosts.is_empty() {
        return Err(format!("Secret {} is named for no host that a certificate can be had for", need.secret.name));
    }
    if let Some(host) = hosts.iter().find(|host| acme.is_none() && is_reserved(host, members)) {
        return Err(format!(
            "the cluster's authority does not sign for {host:?}: clients would take that for the cluster itself"
        ));
    }
    Ok(Some(Order {
        by: Arc::clone(&need.by),
        secret: need.secret.clone(),
        hosts,
        acme: acme.map(str::to_owned),
        due: Wall(0),
        renews: None,
        exposes: None,
    }))
}

/// Tells whether a name may be that of the API or of a Service.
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

/// Returns when a certificate is to be renewed: after two thirds of its life.
pub fn renewal(pair: &Pair) -> Option<Wall> {
    let loaded = pair.load().ok()?;
    let (_, leaf) = x509_parser::parse_x509_certificate(loaded.cert.first()?).ok()?;
    let (from, to) = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
    Some(Wall::from_secs(from + (to - from) * 2 / 3))
}
