//! The cluster's certificate authority (CA) and the certificates it issues.

mod front_proxy;

use std::net::IpAddr;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;
use x509_parser::prelude::parse_x509_certificate;

use skein_base::ids::NodeId;
use skein_base::time::Wall;

use super::{ADMINS, TrustError, user};

pub use front_proxy::FRONT_PROXY_CLIENT;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Lifetime of a CA certificate.
pub const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * DAY.as_secs());

/// Lifetime of a server or client certificate.
pub const LEAF_LIFETIME: Duration = Duration::from_secs(365 * DAY.as_secs());

/// Lifetime of an admin certificate, counted from its issue or last use.
pub const ADMIN_LIFETIME: Duration = Duration::from_secs(30 * DAY.as_secs());
/// The user name in admin certificates.
pub const ADMIN: &str = "skein-admin";
/// Maximum number of former CAs and cross-signed certificates kept. Clients limit the length of a chain.
const MAX_FORMER_CAS: usize = 4;
/// Amount by which validity is backdated, so that a machine with a slow clock accepts a new certificate.
pub const VALIDITY_BACKDATE: Duration = Duration::from_secs(60 * 60);

/// The public certificates of the current CA and its predecessors, in PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaBundle {
    /// The CA that signs now.
    pub current: String,
    /// Former CAs, each with the time until which its client certificates are trusted.
    pub former: Vec<(String, Wall)>,
    /// Each CA cross-signed by its predecessor, newest first, so that a client that knows only a former CA still trusts
    /// the servers.
    #[serde(rename = "bridges")]
    pub cross_signed: Vec<String>,
}

impl CaBundle {
    /// Creates the bundle of a cluster that has never rotated its CA.
    pub fn first(current: String) -> Self {
        Self { current, ..Self::default() }
    }

    /// Returns the concatenated certificates of all CAs trusted at `now`, the current one first.
    pub fn trusted_pem(&self, now: Wall) -> String {
        let former = self.former.iter().filter(|(_, until)| now < *until).map(|(pem, _)| pem.as_str());
        [self.current.as_str()].into_iter().chain(former).collect()
    }

    /// Returns the bundle after a rotation to `successor`. No former CA is trusted beyond `until`.
    #[must_use]
    pub fn rotated(&self, successor: String, bridge: String, until: Wall, now: Wall) -> Self {
        let former = [(self.current.clone(), until)].into_iter().chain(self.former.iter().cloned());
        Self {
            current: successor,
            former: former
                .map(|(pem, own)| (pem, own.min(until)))
                .filter(|(_, until)| now < *until)
                .take(MAX_FORMER_CAS)
                .collect(),
            cross_signed: [bridge].into_iter().chain(self.cross_signed.iter().cloned()).take(MAX_FORMER_CAS).collect(),
        }
    }
}

/// A certificate authority: its certificate and signing key.
pub struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    /// The cross-signed certificates appended to every server certificate.
    cross_signed: String,
}

impl Ca {
    /// Creates a self-signed CA for `cluster` with `key`.
    ///
    /// # Errors
    /// Fails if the key cannot sign or the time is out of range.
    pub fn new(key: KeyPair, cluster: &str, now: Wall) -> Result<Self, TrustError> {
        let params = ca_params(&key, cluster, now)?;
        let pem = params.self_signed(&key).map_err(certificate_error(|| format!("the CA of {cluster:?}")))?.pem();
        Ok(Self { issuer: Issuer::new(params, key), pem, cross_signed: String::new() })
    }

    /// Creates the next CA. Returns it with its certificate cross-signed by this one.
    ///
    /// # Errors
    /// See [`Ca::new`].
    pub fn successor(&self, key: KeyPair, now: Wall) -> Result<(Self, String), TrustError> {
        // Clients distinguish CAs by name.
        let name = format!("skein-{}", hex::encode(&Sha256::digest(key.der_bytes())[..4]));
        let mut params = ca_params(&key, &name, now)?;
        params.use_authority_key_identifier_extension = true;
        let bridge = self.sign(&params, &key, || format!("the CA of {name:?}"))?;
        Ok((Self::new(key, &name, now)?, bridge))
    }

    /// Sets the cross-signed certificates to append to server certificates.
    #[must_use]
    pub fn with_cross_signed(self, bridges: &[String]) -> Self {
        Self { cross_signed: bridges.concat(), ..self }
    }

    /// Loads an existing CA from PEM.
    ///
    /// # Errors
    /// Fails if the certificate or key is invalid, or they do not match.
    pub fn of_pem(certificate: &str, key: &str) -> Result<Self, TrustError> {
        let key = KeyPair::from_pem(key).map_err(certificate_error(|| "the CA key".into()))?;
        let public = key.subject_public_key_info();
        let issuer =
            Issuer::from_ca_cert_pem(certificate, key).map_err(certificate_error(|| "the CA certificate".into()))?;
        let der = CertificateDer::from_pem_slice(certificate.as_bytes());
        let der = der.map_err(|e| TrustError::Unreadable(e.to_string()))?;
        let parsed = parse_x509_certificate(&der).map_err(|e| TrustError::Unreadable(e.to_string()))?.1;
        if parsed.public_key().raw != public {
            return Err(TrustError::ForeignKey);
        }
        Ok(Self { issuer, pem: certificate.to_owned(), cross_signed: String::new() })
    }

    /// Returns the CA's certificate in PEM.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// Returns the CA's private key in PEM (PKCS #8). It grants full access to the cluster.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a server certificate for `names` and `addresses`. Returns it in PEM, followed by the cross-signed
    /// certificates.
    ///
    /// # Errors
    /// Fails if a name is not ASCII.
    pub fn server(
        &self,
        key: &impl PublicKeyData,
        names: &[String],
        addresses: &[IpAddr],
        now: Wall,
    ) -> Result<String, TrustError> {
        let common = names.first().map_or("kube-apiserver", String::as_str);
        let mut params = leaf(key, common, now, LEAF_LIFETIME)?;
        params.distinguished_name = name(common);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        for host in names {
            let host = host.as_str().try_into().map_err(certificate_error(|| format!("the server name {host:?}")))?;
            params.subject_alt_names.push(SanType::DnsName(host));
        }
        params.subject_alt_names.extend(addresses.iter().copied().map(SanType::IpAddress));
        Ok(self.sign(&params, key, || format!("the server certificate of {common:?}"))? + &self.cross_signed)
    }

    /// Issues a member's admin certificate. Its organizational unit is the node id, so that it becomes invalid when the
    /// member is removed.
    ///
    /// # Errors
    /// Returns [`TrustError::Time`] if `now` is out of range.
    pub fn administrator(&self, key: &impl PublicKeyData, node: &NodeId, now: Wall) -> Result<String, TrustError> {
        let mut params = leaf(key, ADMIN, now, ADMIN_LIFETIME)?;
        params.distinguished_name = name(ADMIN);
        params.distinguished_name.push(DnType::OrganizationName, ADMINS);
        params.distinguished_name.push(DnType::OrganizationalUnitName, node.to_string());
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(&params, key, || "the administrator's certificate".into())
    }

    /// Issues a client certificate in PEM, with `user` as the common name and `groups` as organizations, as Kubernetes
    /// expects.
    ///
    /// # Errors
    /// Returns [`TrustError::TooManyGroups`] for more than [`user::MAX_GROUPS`] groups.
    pub fn client(
        &self,
        key: &impl PublicKeyData,
        user: &str,
        groups: &[String],
        now: Wall,
    ) -> Result<String, TrustError> {
        self.client_for(key, user, groups, LEAF_LIFETIME, now)
    }

    /// Issues a client certificate with the given `lifetime`.
    ///
    /// # Errors
    /// See [`Ca::client`].
    pub fn client_for(
        &self,
        key: &impl PublicKeyData,
        user: &str,
        groups: &[String],
        lifetime: Duration,
        now: Wall,
    ) -> Result<String, TrustError> {
        let mut params = leaf(key, user, now, lifetime)?;
        params.distinguished_name = name(user);
        user::write_groups(&mut params.distinguished_name, user, groups)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(&params, key, || format!("the client certificate of {user:?}"))
    }

    fn sign(
        &self,
        params: &CertificateParams,
        key: &impl PublicKeyData,
        what: impl FnOnce() -> String,
    ) -> Result<String, TrustError> {
        Ok(params.signed_by(key, &self.issuer).map_err(certificate_error(what))?.pem())
    }
}

impl std::fmt::Debug for Ca {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ca").field("pem", &self.pem).finish_non_exhaustive()
    }
}

fn ca_params(key: &KeyPair, cluster: &str, now: Wall) -> Result<CertificateParams, TrustError> {
    let mut params = leaf(key, cluster, now, CA_LIFETIME)?;
    params.distinguished_name = name(&format!("{cluster}-ca"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.use_authority_key_identifier_extension = false;
    Ok(params)
}

/// Returns the parameters common to all certificates: validity, a unique serial number, and the issuer's key
/// identifier.
fn leaf(
    key: &impl PublicKeyData,
    common: &str,
    now: Wall,
    lifetime: Duration,
) -> Result<CertificateParams, TrustError> {
    let mut params = CertificateParams::default();
    params.not_before = to_datetime(Wall(now.0.saturating_sub(micros(VALIDITY_BACKDATE))))?;
    params.not_after = to_datetime(now + lifetime)?;
    params.serial_number = Some(serial(key, common, now));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// A serial number must differ for every certificate of one issuer (RFC 5280, 4.1.2.2), and be positive.
fn serial(key: &impl PublicKeyData, common: &str, now: Wall) -> SerialNumber {
    let mut hash = Sha256::new();
    hash.update(now.0.to_be_bytes());
    hash.update(key.der_bytes());
    hash.update(common.as_bytes());
    let mut bytes = hash.finalize()[..16].to_vec();
    bytes[0] = (bytes[0] & 0x7f) | 0x40;
    SerialNumber::from(bytes)
}

fn name(common: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common);
    name
}

fn to_datetime(wall: Wall) -> Result<OffsetDateTime, TrustError> {
    OffsetDateTime::from_unix_timestamp(wall.0.div_euclid(1_000_000)).map_err(|_| TrustError::Time(wall))
}

fn micros(d: Duration) -> i64 {
    i64::try_from(d.as_micros()).unwrap_or(i64::MAX)
}

fn certificate_error(what: impl FnOnce() -> String) -> impl FnOnce(rcgen::Error) -> TrustError {
    move |source| TrustError::Certificate { what: what(), source }
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::*;

    use super::*;

    const NOW: Wall = Wall(1_763_882_730_000_000);

    fn der(pem: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
    }

    fn new_ca() -> Ca {
        Ca::new(KeyPair::generate().unwrap(), "skein", NOW).unwrap()
    }

    #[test]
    fn ca_is_valid_for_ten_years_and_may_sign() {
        let ca = der(new_ca().pem());
        let (_, ca) = parse_x509_certificate(&ca).unwrap();
        assert!(ca.is_ca());
        assert_eq!(ca.validity().not_before.timestamp(), NOW.0 / 1_000_000 - 3600);
        assert_eq!(ca.validity().not_after.timestamp(), NOW.0 / 1_000_000 + 3650 * 86_400);
        assert_eq!(ca.subject().to_string(), "CN=skein-ca");
        ca.verify_signature(None).unwrap();
    }

    #[test]
    fn a_server_certificate_carries_names_and_addresses() {
        let ca = new_ca();
        let names = ["n1".to_owned(), "kubernetes.default.svc".to_owned()];
        let pem = ca.server(&KeyPair::generate().unwrap(), &names, &["10.96.0.1".parse().unwrap()], NOW).unwrap();
        let (ca, leaf) = (der(ca.pem()), der(&pem));
        let (_, ca) = parse_x509_certificate(&ca).unwrap();
        let (_, leaf) = parse_x509_certificate(&leaf).unwrap();
        leaf.verify_signature(Some(ca.public_key())).unwrap();
        assert_eq!(leaf.issuer(), ca.subject());
        assert!(!leaf.is_ca());
        let alt = leaf.subject_alternative_name().unwrap().unwrap().value;
        assert_eq!(
            alt.general_names,
            vec![
                GeneralName::DNSName("n1"),
                GeneralName::DNSName("kubernetes.default.svc"),
                GeneralName::IPAddress(&[10, 96, 0, 1]),
            ]
        );
        assert_eq!(leaf.validity().not_after.timestamp(), NOW.0 / 1_000_000 + 365 * 86_400);
    }

    #[test]
    fn reloaded_ca_issues_under_the_same_name_and_key() {
        let first = new_ca();
        let again = Ca::of_pem(first.pem(), &first.key_pem()).unwrap();
        assert_eq!(again.pem(), first.pem());
        let pem = again.client(&KeyPair::generate().unwrap(), "admin", &[], NOW).unwrap();
        let (ca, leaf) = (der(first.pem()), der(&pem));
        let (_, ca) = parse_x509_certificate(&ca).unwrap();
        let (_, leaf) = parse_x509_certificate(&leaf).unwrap();
        leaf.verify_signature(Some(ca.public_key())).unwrap();
        assert_eq!(leaf.issuer(), ca.subject());
    }

    #[test]
    fn two_certificates_never_share_a_serial_number() {
        let (ca, key) = (new_ca(), KeyPair::generate().unwrap());
        let one = der(&ca.client(&key, "admin", &[], NOW).unwrap());
        let two = der(&ca.client(&key, "admin", &[], Wall(NOW.0 + 1)).unwrap());
        let serial = |der: &CertificateDer<'_>| parse_x509_certificate(der).unwrap().1.tbs_certificate.serial.clone();
        assert_ne!(serial(&one), serial(&two));
    }

    #[test]
    fn rubbish_is_an_error_not_a_panic() {
        assert!(Ca::of_pem("rubbish", "rubbish").is_err());
        let key = KeyPair::generate().unwrap();
        assert!(Ca::of_pem("rubbish", &key.serialize_pem()).is_err());
        assert!(matches!(Ca::of_pem(new_ca().pem(), &key.serialize_pem()), Err(TrustError::ForeignKey)));
        assert!(new_ca().server(&key, &["bücher".into()], &[], NOW).is_err());
    }
}
