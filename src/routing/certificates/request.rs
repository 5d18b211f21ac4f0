//! References to TLS Secrets, from which certificates are planned.

use std::collections::BTreeMap;
use std::sync::Arc;

use skein_object::{Key, kinds};
use skein_state::store::Entry;

use crate::reader::Object;

use super::names::ISSUER_ANNOTATION;

/// A reference to a TLS Secret, with the hosts that it must cover.
pub(crate) struct CertRequest {
    pub(super) by: Arc<Entry>,
    pub(super) secret: Key,
    /// Each host, with the oldest object that asks for it.
    pub(super) hosts: BTreeMap<String, Arc<Entry>>,
    pub(super) issuer: Option<String>,
    /// Whether only Ingresses refer to the Secret. They can do without it, whereas a listener cannot.
    pub(super) is_optional: bool,
}

impl CertRequest {
    /// Creates a request. Returns `None` if `secret` is empty or cert-manager is asked to fill it.
    pub fn of(object: &Object, secret: &str, hosts: impl Iterator<Item = String>) -> Option<Self> {
        let theirs = ["cert-manager.io/issuer", "cert-manager.io/cluster-issuer", "kubernetes.io/tls-acme"];
        let issuer = object.annotation(ISSUER_ANNOTATION).map(str::to_owned);
        let is_ours = issuer.is_some() || theirs.iter().all(|name| object.annotation(name).is_none());
        (is_ours && !secret.is_empty()).then(|| Self {
            by: Arc::clone(&object.entry),
            secret: Key::new(&kinds::SECRET, object.namespace(), secret),
            hosts: hosts.filter(|host| !host.is_empty()).map(|host| (host, Arc::clone(&object.entry))).collect(),
            issuer,
            is_optional: *object.entry.key.kind == kinds::INGRESS,
        })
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
            older.issuer = older.issuer.take().or(request.issuer);
            older.is_optional &= request.is_optional;
        }
        merged
    }
}
