//! Certificate signing requests (PKCS #10), as clients put them into CertificateSigningRequests.

use std::time::Duration;

use rcgen::SubjectPublicKeyInfo;
use rustls_pki_types::CertificateSigningRequestDer;
use rustls_pki_types::pem::PemObject as _;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer as _;

use skein_base::time::Wall;

use super::authority::LEAF_LIFETIME;
use super::{ADMINS, Authority, TrustError, User};

/// The shortest life that may be asked for, as upstream's.
pub const LEAST: Duration = Duration::from_secs(600);

/// Who asks for a certificate, and the key that it is to be for.
pub struct SigningRequest {
    /// Who it would name.
    pub user: User,
    key: SubjectPublicKeyInfo,
}

impl SigningRequest {
    /// Reads a request in PEM, whose signature proves that the key is the asker's.
    ///
    /// # Errors
    /// [`TrustError`] if it is none, is not signed by its key, or names nobody.
    pub fn of_pem(text: &[u8]) -> Result<Self, TrustError> {
        let unreadable = |e: &dyn std::fmt::Display| TrustError::Unreadable(format!("the signing request: {e}"));
        let der = CertificateSigningRequestDer::from_pem_slice(text).map_err(|e| unreadable(&e))?;
        // Not by rcgen, which refuses two groups as Go writes them, and takes the kind of key from the kind of signature.
        let (_, parsed) = X509CertificationRequest::from_der(&der).map_err(|e| unreadable(&e))?;
        parsed.verify_signature().map_err(|e| unreadable(&e))?;
        let key = SubjectPublicKeyInfo::from_der(parsed.certification_request_info.subject_pki.raw);
        let subject = &parsed.certification_request_info.subject;
        let name = subject.iter_common_name().find_map(|a| a.as_str().ok()).filter(|n| !n.is_empty());
        let groups = subject.iter_organization().filter_map(|a| a.as_str().ok()).map(str::to_owned).collect();
        let user = User { name: name.ok_or(TrustError::Nameless)?.to_owned(), groups, ..User::default() };
        Ok(Self { user, key: key.map_err(|e| unreadable(&e))? })
    }

    /// Issues the client's certificate that is asked for, for at most as long as others live. Returns PEM.
    ///
    /// # Errors
    /// [`TrustError::Administrators`] for a certificate that would give every right; [`TrustError::TooManyGroups`].
    pub fn sign(&self, authority: &Authority, lifetime: Option<Duration>, now: Wall) -> Result<String, TrustError> {
        let User { name, groups, .. } = &self.user;
        if groups.iter().any(|group| group == ADMINS) {
            return Err(TrustError::Administrators);
        }
        let lifetime = lifetime.unwrap_or(LEAF_LIFETIME).clamp(LEAST, LEAF_LIFETIME);
        authority.client_for(&self.key, name, groups, lifetime, now)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    fn authority() -> Authority {
        Authority::new(KeyPair::generate().unwrap(), "test", Wall::from_secs(1_763_882_730)).unwrap()
    }

    fn request(name: &str, group: &str) -> String {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        if !name.is_empty() {
            params.distinguished_name.push(DnType::CommonName, name);
        }
        params.distinguished_name.push(DnType::OrganizationName, group);
        params.serialize_request(&key).unwrap().pem().unwrap()
    }

    #[test]
    fn a_certificate_names_who_asked() {
        let read = SigningRequest::of_pem(request("jane", "cooks").as_bytes()).unwrap();
        let pem = read.sign(&authority(), Some(Duration::from_secs(3600)), Wall::from_secs(1_763_882_730)).unwrap();
        let der = rustls_pki_types::CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let user = User::of_der(&der).unwrap();
        assert_eq!((&*user.name, user.groups), ("jane", vec!["cooks".to_owned()]));
    }

    /// By `openssl req`: both groups in one part of the name, as Go has them; P-256 with SHA-384; an extension that nobody knows.
    const UNUSUAL: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIIBBjCBrQIBADAvMR4wDAYDVQQKDAVjb29rczAOBgNVBAoMB3dhaXRlcnMxDTAL
BgNVBAMMBGphbmUwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAAQLvn/uRz4aOdX6
XJCHPY5UjLEaAtndyBDos4VX419Zdld/AipeCwIqCs/5KlB/2VMJ7dLqeINADN6G
GJmZ6MEeoBwwGgYJKoZIhvcNAQkOMQ0wCzAJBgMqAwQEAgUAMAoGCCqGSM49BAMD
A0gAMEUCIDfE7H0LCyLTRpB09oxOijFmjuPmqqCCsGNcmgftJvXgAiEAuR80k1UZ
X2HruLYO5Irv/JVGvl/HMRp3gNz+ULsyvXg=
-----END CERTIFICATE REQUEST-----
";

    #[test]
    fn a_request_as_other_programs_make_it_is_signed_for_its_key() {
        let read = SigningRequest::of_pem(UNUSUAL.as_bytes()).unwrap();
        let pem = read.sign(&authority(), None, Wall::from_secs(1_763_882_730)).unwrap();
        let der = rustls_pki_types::CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        assert_eq!(User::of_der(&der).unwrap().groups, ["cooks", "waiters"]);
        let asked = CertificateSigningRequestDer::from_pem_slice(UNUSUAL.as_bytes()).unwrap();
        let asked = X509CertificationRequest::from_der(&asked).unwrap().1.certification_request_info;
        assert_eq!(x509_parser::parse_x509_certificate(&der).unwrap().1.public_key().raw, asked.subject_pki.raw);
    }

    #[test]
    fn a_request_that_its_key_has_not_signed_is_refused() {
        let mut der = CertificateSigningRequestDer::from_pem_slice(UNUSUAL.as_bytes()).unwrap().to_vec();
        let name = der.windows(4).position(|four| four == b"jane").unwrap();
        der[name] = b'k';
        let text = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, der);
        let pem = format!("-----BEGIN CERTIFICATE REQUEST-----\n{text}\n-----END CERTIFICATE REQUEST-----\n");
        let refused = SigningRequest::of_pem(pem.as_bytes()).err().unwrap().to_string();
        assert!(refused.contains("signature"), "{refused}");
    }

    #[test]
    fn nobody_becomes_an_administrator_by_asking() {
        let read = SigningRequest::of_pem(request("jane", ADMINS).as_bytes()).unwrap();
        let refused = read.sign(&authority(), None, Wall::from_secs(1_763_882_730));
        assert!(matches!(refused, Err(TrustError::Administrators)), "{refused:?}");
    }

    #[test]
    fn what_is_no_request_is_refused() {
        let broken = request("jane", "cooks").replacen('M', "N", 3);
        for text in ["", "potato", &*broken] {
            assert!(SigningRequest::of_pem(text.as_bytes()).is_err(), "{text}");
        }
        let nameless = SigningRequest::of_pem(request("", "cooks").as_bytes());
        assert!(matches!(nameless.err(), Some(TrustError::Nameless)));
    }
}
