//! The certificates of Ingress hosts.

use skein_object::kinds;
use skein_state::reader::{Object, items, text, texts};

use crate::certificates::CertRequest;
use crate::leaf::Leaf;
use crate::web::Mode;

use super::compiler::IngressCompiler;
use super::paths::{ALIAS_FIELD, own_hosts, wildcard};

/// Returns the hosts of an entry of `spec.tls`.
fn tls_hosts(ingress: &Object, tls: &serde_json::Value) -> Vec<String> {
    let hosts = texts(&tls["hosts"]);
    if hosts.is_empty() { own_hosts(ingress).into_iter().map(str::to_owned).collect() } else { hosts }
}

impl IngressCompiler<'_, '_> {
    /// Loads an object's certificates, and asks for them to be issued if it names an issuer or `may_use_default_issuer`.
    pub(super) fn certificates(&mut self, ingress: &Object, may_use_default_issuer: bool) {
        for tls in items(&ingress.spec()["tls"]) {
            let (secret, hosts) = (text(&tls["secretName"]), tls_hosts(ingress, tls));
            let request = CertRequest::of(ingress, secret, hosts.iter().cloned());
            self.builder.report.cert_requests.extend(request.filter(|it| may_use_default_issuer || it.names_issuer()));
            let is_default = hosts.iter().all(|host| self.builder.has_default_for(host))
                && self.builder.reader.get(&kinds::SECRET, ingress.namespace(), secret).is_none();
            // Without a certificate, that of a less specific host is presented.
            let found =
                (!secret.is_empty() && !is_default).then(|| self.builder.certificate(ingress.namespace(), secret));
            let name = found
                .transpose()
                .map_err(|why| self.builder.warn(ingress, "InvalidCertificate", why))
                .unwrap_or_default();
            for host in hosts {
                self.offer_tls(&host, name.as_ref());
                self.secured.entry(host).or_default().extend(name.clone());
            }
        }
    }

    /// Accepts TLS for `host`, with the named certificate if there is one.
    fn offer_tls(&mut self, host: &str, certificate: Option<&String>) {
        for (listen, _) in self.listeners.iter().filter(|(_, tls)| *tls) {
            if let Ok(site) = self.builder.site(*listen, true, Mode::Http, host) {
                site.certificates.extend(certificate.cloned());
                site.default_certificate = true;
            }
        }
    }

    pub(super) fn alias_certificates(&mut self, ingress: &Object) {
        for rule in items(&ingress.spec()["rules"]).filter(|rule| rule[ALIAS_FIELD].is_string()) {
            self.share_certificate(text(&rule[ALIAS_FIELD]), text(&rule["host"]));
        }
    }

    /// Accepts TLS for another name of a host that has TLS. It counts as secured if a certificate of the host covers it.
    pub(super) fn share_certificate(&mut self, host: &str, other: &str) {
        let names = self.secured.get(host).or(self.secured.get(&wildcard(host)));
        let Some(names) = names.filter(|_| !self.secured.contains_key(other)) else { return };
        let covers = |name: &&String| {
            let pair = self.builder.web.certificates.get(*name);
            pair.and_then(|pair| Leaf::of(&pair.chain)).is_some_and(|leaf| leaf.covers(other))
        };
        let name = names.iter().find(covers).cloned();
        self.offer_tls(other, name.as_ref());
        if name.is_some() || self.builder.has_default_for(other) {
            self.secured.insert(other.to_owned(), name.into_iter().collect());
        }
    }

    /// Returns whether any Ingress lists the host under `tls`.
    pub(super) fn is_secured(&self, host: &str) -> bool {
        self.secured.contains_key(host) || host.contains('.') && self.secured.contains_key(&wildcard(host))
    }

    /// Warns about TLS hosts without a Secret. A Secret that is named but unusable gets a separate Event.
    pub(super) fn report_default_certificates(&mut self, ingress: &Object) {
        for tls in items(&ingress.spec()["tls"]).filter(|tls| text(&tls["secretName"]).is_empty()) {
            let has_secret = |host: &str| self.secured.get(host).is_some_and(|names| !names.is_empty());
            let is_covered = |host: &str| {
                self.builder.has_default_for(host) || [host, &wildcard(host), ""].into_iter().any(has_secret)
            };
            if let Some(host) = tls_hosts(ingress, tls).into_iter().find(|host| !is_covered(host)) {
                let stand_in = match self.builder.web.default_certificate {
                    Some(_) => "and the default certificate does not cover it",
                    None => "so it has a self-signed certificate",
                };
                let why = format!(
                    "spec.tls names no Secret for {host:?}, {stand_in}; set secretName, or run \
                     `agent settings set default-certificate NAMESPACE/NAME`"
                );
                self.builder.warn(ingress, "DefaultCertificate", why);
            }
        }
    }
}
