//! The default certificate, which serves every Ingress host that has no certificate of its own.

use std::sync::Arc;

use skein_base::order::IntoMap as _;
use skein_object::{Key, kinds};
use skein_state::reader::Reader;
use skein_topology::settings::Setting;

use crate::{Leaf, TlsPair};

use super::names::{SYSTEM, covers};
use super::providers::DnsProvider;
use super::request::CertRequest;

/// Returns the Secret that the setting `default-certificate` names.
pub fn default_secret(reader: &Reader) -> Option<Key> {
    let value = Setting::DefaultCertificate.value(reader)?;
    value.split_once('/').map(|(namespace, name)| Key::new(&kinds::SECRET, namespace, name))
}

/// Returns whether there is a default certificate that is valid for all of `hosts`.
pub fn default_covers(reader: &Reader, hosts: &[String]) -> bool {
    let found = default_secret(reader).and_then(|secret| names(reader, &secret)?.ok());
    found.is_some_and(|names| hosts.iter().all(|host| covers(&names, host)))
}

/// Requests the default certificate for every zone of the providers, and for the wildcard below each.
pub(super) fn request(reader: &Reader, secret: &Key, providers: &[Arc<DnsProvider>]) -> Option<CertRequest> {
    // A certificate that cannot be stored would still count against the server's rate limits.
    reader.get(&kinds::NAMESPACE, "", &secret.namespace)?;
    let by = reader.get(&kinds::NAMESPACE, "", SYSTEM)?;
    let zones = providers.iter().flat_map(|provider| &provider.zones);
    let hosts =
        zones.flat_map(|zone| [zone.clone(), format!("*.{zone}")]).map(|host| (host, Arc::clone(by))).into_map();
    let request = CertRequest {
        by: Arc::clone(by),
        secret: secret.clone(),
        hosts,
        issuer: None,
        cert_manager: None,
        is_optional: false,
    };
    (!request.hosts.is_empty()).then_some(request)
}

/// Returns the sorted names of the certificate in `secret`; `None` if the Secret does not exist.
pub(super) fn names(reader: &Reader, secret: &Key) -> Option<Result<Vec<String>, String>> {
    let pair = TlsPair::of(&reader.get(&kinds::SECRET, &secret.namespace, &secret.name)?.value());
    let mut names = Leaf::of(&pair.chain).map(|leaf| leaf.names).unwrap_or_default();
    names.sort();
    Some(pair.load().map(|_| names))
}
