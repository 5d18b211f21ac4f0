//! Loading of the password files and CA bundles that guards refer to.

use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};
use serde_json::Value;
use x509_parser::certificate::X509Certificate;
use x509_parser::public_key::PublicKey;

use skein_object::Kind;

use super::passwords::PasswordFile;
use crate::builder::Builder;
use crate::leaf::{is_issuer, parse, tidy_pem};
use crate::pairs::data;

impl Builder<'_> {
    /// Reads the object that an annotation in `namespace` names as `name` or `namespace/name`. Returns its title too.
    pub fn own_object(&self, kind: &'static Kind, namespace: &str, reference: &str) -> Result<(String, Value), String> {
        let (owner, name) = reference.split_once('/').unwrap_or((namespace, reference));
        if owner != namespace {
            return Err(format!("the {} must be in the namespace {namespace}", kind.kind));
        }
        let title = format!("{} {namespace}/{name}", kind.kind);
        let entry = self.reader.get(kind, namespace, name).ok_or_else(|| format!("{title} does not exist"))?;
        Ok((title, entry.value()))
    }

    /// Stores an htpasswd file under `key`, which Events show. Returns a message if some of its lines are unusable.
    pub fn add_password_file(&mut self, key: &str, text: &str) -> Option<String> {
        let file = self.web.password_files.entry(key.to_owned()).or_insert_with(|| PasswordFile::parse(text));
        file.problem.as_ref().map(|problem| format!("{key}: {problem}"))
    }

    /// Stores a Secret's `ca.crt` and `ca.crl` as one bundle, and returns its key.
    pub fn client_authorities(&mut self, secret: &Value) -> Result<String, &'static str> {
        let [roots, lists] = ["ca.crt", "ca.crl"].map(|name| tidy_pem(&data(secret, name)));
        let bundle = format!("{roots}\n{lists}");
        // Many Ingresses may share a long revocation list, which is checked only once.
        let key = format!("clients {} {}", roots.len(), blake3::hash(bundle.as_bytes()));
        if !self.backends.authorities.contains_key(&key) {
            check_authorities(&roots)?;
            check_revocations(&lists)?;
            self.backends.authorities.insert(key.clone(), bundle);
        }
        Ok(key)
    }
}

fn check_authorities(pem: &str) -> Result<(), &'static str> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
    let parsed: Vec<_> = certificates.iter().filter_map(|der| parse(der)).collect();
    let roots = || parsed.iter().filter(|ca| is_issuer(ca, ca));
    let is_supported = |ca: &X509Certificate| match ca.public_key().parsed() {
        Ok(PublicKey::RSA(key)) => key.key_size() > 1_024,
        Ok(PublicKey::EC(point)) => matches!(point.data().len(), 65 | 97),
        _ => true,
    };
    if parsed.is_empty() {
        Err("has no PEM certificate in ca.crt")
    } else if roots().next().is_none() {
        Err("has no root CA in ca.crt, which must hold the whole chain")
    } else if !roots().any(is_supported) {
        Err("has a root CA with an unsupported key; use RSA of 2048 bits or more, ECDSA P-256 or P-384, or Ed25519")
    } else {
        Ok(())
    }
}

fn check_revocations(pem: &str) -> Result<(), &'static str> {
    let mut lists = CertificateRevocationListDer::pem_slice_iter(pem.as_bytes()).peekable();
    let has_lists = lists.peek().is_some();
    let are_valid = lists.all(|der| der.is_ok_and(|der| x509_parser::parse_x509_crl(&der).is_ok()));
    if pem.trim().is_empty() || has_lists && are_valid {
        Ok(())
    } else {
        Err("has no valid PEM revocation list in ca.crl")
    }
}
