//! Loading of the password files and CA bundles that guards refer to.

use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};
use serde_json::Value;

use skein_object::Kind;

use super::access_passwords::PasswordFile;
use super::builder::Builder;
use super::pairs::data;

impl Builder<'_> {
    /// Reads the object that an annotation in `namespace` names as `name` or `namespace/name`. Returns its title too.
    pub(super) fn own_object(
        &self,
        kind: &'static Kind,
        namespace: &str,
        reference: &str,
    ) -> Result<(String, Value), String> {
        let (owner, name) = reference.split_once('/').unwrap_or((namespace, reference));
        if owner != namespace {
            return Err(format!("the {} must be in the namespace {namespace}", kind.kind));
        }
        let title = format!("{} {namespace}/{name}", kind.kind);
        let entry = self.reader.get(kind, namespace, name).ok_or_else(|| format!("{title} does not exist"))?;
        Ok((title, entry.value()))
    }

    /// Stores an htpasswd file under `key`, which Events show. Returns a message if some of its lines are unusable.
    pub(super) fn add_password_file(&mut self, key: &str, text: &str) -> Option<String> {
        let file = self.web.password_files.entry(key.to_owned()).or_insert_with(|| PasswordFile::parse(text));
        file.problem.as_ref().map(|problem| format!("{key}: {problem}"))
    }

    /// Stores a Secret's `ca.crt` and `ca.crl` as one bundle, and returns its key.
    pub(super) fn client_authorities(&mut self, secret: &Value) -> Result<String, &'static str> {
        let (roots, lists) = (data(secret, "ca.crt"), data(secret, "ca.crl"));
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(roots.as_bytes()).flatten().collect();
        let parsed: Vec<_> = certificates.iter().flat_map(|der| x509_parser::parse_x509_certificate(der)).collect();
        if parsed.is_empty() {
            return Err("has no PEM certificate in ca.crt");
        }
        if !parsed.iter().any(|(_, ca)| ca.subject().as_raw() == ca.issuer().as_raw()) {
            return Err("has no root CA in ca.crt, which must hold the whole chain");
        }
        let mut revocations = CertificateRevocationListDer::pem_slice_iter(lists.as_bytes()).peekable();
        let has_lists = revocations.peek().is_some();
        let are_valid = revocations.all(|der| der.is_ok_and(|der| x509_parser::parse_x509_crl(&der).is_ok()));
        if !(lists.trim().is_empty() || has_lists && are_valid) {
            return Err("has no valid PEM revocation list in ca.crl");
        }
        let bundle = format!("{roots}\n{lists}");
        let key = blake3::hash(bundle.as_bytes()).to_string();
        self.backends.authorities.insert(key.clone(), bundle);
        Ok(key)
    }
}
