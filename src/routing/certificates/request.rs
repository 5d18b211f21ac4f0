//! References to TLS Secrets, from which certificates are planned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skein_object::{Key, Note, kinds};
use skein_state::store::Entry;

use crate::events::warning;
use crate::reader::Object;

use super::cert_manager::CertManagerAnnotations;
use super::names::{INCOMPLETE, ISSUER_ANNOTATION, covers};

/// A reference to a TLS Secret, with the hosts that it must cover.
pub(crate) struct CertRequest {
    pub(super) by: Arc<Entry>,
    pub(super) secret: Key,
    /// Each host, with the oldest object that asks for it.
    pub(super) hosts: BTreeMap<String, Arc<Entry>>,
    pub(super) issuer: Option<String>,
    /// The issuer of cert-manager that the object names instead.
    pub(super) cert_manager: Option<String>,
    /// Whether only Ingresses refer to the Secret. They can do without it, whereas a listener cannot.
    pub(super) is_optional: bool,
}

impl CertRequest {
    /// Creates a request. Returns `None` if `secret` is empty or only cert-manager can fill it.
    pub fn of(object: &Object, secret: &str, hosts: impl Iterator<Item = String>) -> Option<Self> {
        let issuer = object.annotation(ISSUER_ANNOTATION).map(str::to_owned);
        let cert_manager = match CertManagerAnnotations::of(&object.value).filter(|_| issuer.is_none()) {
            Some(theirs) => Some(theirs.issuer(object.namespace())?),
            None => None,
        };
        (!secret.is_empty()).then(|| Self {
            by: Arc::clone(&object.entry),
            secret: Key::new(&kinds::SECRET, object.namespace(), secret),
            hosts: hosts.filter(|host| !host.is_empty()).map(|host| (host, Arc::clone(&object.entry))).collect(),
            issuer,
            cert_manager,
            is_optional: *object.entry.key.kind == kinds::INGRESS,
        })
    }

    /// Replaces cert-manager's issuer by a built-in one. Returns `None` if it is not among those `mapped`.
    pub(super) fn resolve(mut self, mapped: &BTreeMap<String, String>) -> Option<Self> {
        if let Some(name) = &self.cert_manager {
            self.issuer = Some(mapped.get(name)?.clone());
        }
        Some(self)
    }

    /// Removes the requests that do not ask for ACME, but would reach it through a Secret that a mapped issuer shares.
    /// Their names may be meant for a private CA. Returns a warning for each that loses a host.
    pub(super) fn keep_private(requests: &mut Vec<Self>) -> Vec<Note> {
        let is_public = |request: &Self| request.issuer.as_deref() == Some("acme");
        let mapped: BTreeSet<_> = requests.iter().filter(|it| it.cert_manager.is_some()).map(|it| &it.secret).collect();
        let mut public = BTreeMap::<Key, BTreeSet<String>>::new();
        for request in requests.iter().filter(|it| is_public(it) && mapped.contains(&it.secret)) {
            public.entry(request.secret.clone()).or_default().extend(request.hosts.keys().cloned());
        }
        let public: BTreeMap<_, _> =
            public.into_iter().map(|(secret, hosts)| (secret, Vec::from_iter(hosts))).collect();
        let left_out = |request: Self| {
            let host = request.hosts.keys().find(|host| !covers(&public[&request.secret], host))?;
            let why = "a public CA issues it for another object; name the same issuer, or another Secret";
            Some(warning(
                &request.by,
                INCOMPLETE,
                format!("{host} is left out of Secret {}, since {why}", request.secret.name),
            ))
        };
        requests.extract_if(.., |it| !is_public(it) && public.contains_key(&it.secret)).filter_map(left_out).collect()
    }

    /// Combines the requests for each Secret. Earlier ones take precedence.
    pub(super) fn merge(requests: impl Iterator<Item = Self>) -> BTreeMap<Key, Self> {
        let mut merged = BTreeMap::<Key, Self>::new();
        for request in requests {
            let Some(older) = merged.get_mut(&request.secret) else {
                merged.insert(request.secret.clone(), request);
                continue;
            };
            for (host, by) in request.hosts {
                older.hosts.entry(host).or_insert(by);
            }
            if older.issuer.is_none() {
                (older.issuer, older.cert_manager) = (request.issuer, request.cert_manager);
            }
            older.is_optional &= request.is_optional;
        }
        merged
    }
}
