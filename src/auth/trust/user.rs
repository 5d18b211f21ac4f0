//! User identities. As in Kubernetes, a client certificate's common name is the user and its organizations are the
//! groups.

use std::collections::BTreeMap;

use rcgen::{DistinguishedName, DnType};
use x509_parser::prelude::parse_x509_certificate;

use super::{ADMINS, TrustError};

/// Maximum number of groups in an issued certificate. The certificate library keeps one value per attribute name, and
/// has two names for the organization.
pub const MAX_GROUPS: usize = 2;

/// X.520's `organizationName`.
const ORGANIZATION: &[u64] = &[2, 5, 4, 10];

/// The identity of an API client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// Distinguishes this user from an earlier one of the same name. Usually empty.
    pub uid: String,
    /// The groups the user is in.
    pub groups: Vec<String>,
    /// Additional authenticated attributes, such as `authentication.kubernetes.io/pod-name`.
    pub extra: BTreeMap<String, Vec<String>>,
}

/// The start of a ServiceAccount's user name.
pub const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";
/// The user name of clients without credentials.
pub const ANONYMOUS: &str = "system:anonymous";
/// The group of all authenticated users.
pub const AUTHENTICATED: &str = "system:authenticated";
/// The group of unauthenticated clients.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";

impl User {
    /// Reads the user from a client certificate. The caller must verify that the certificate is genuine.
    ///
    /// # Errors
    /// Returns [`TrustError::Unreadable`] or [`TrustError::Nameless`].
    pub fn of_der(certificate: &[u8]) -> Result<Self, TrustError> {
        let (_, parsed) = parse_x509_certificate(certificate).map_err(|e| TrustError::Unreadable(e.to_string()))?;
        let subject = parsed.subject();
        let name = subject.iter_common_name().find_map(|a| a.as_str().ok()).filter(|n| !n.is_empty());
        Ok(Self {
            name: name.ok_or(TrustError::Nameless)?.to_owned(),
            groups: subject.iter_organization().filter_map(|a| a.as_str().ok()).map(str::to_owned).collect(),
            ..Self::default()
        })
    }

    /// Returns the anonymous user.
    pub fn anonymous() -> Self {
        Self { name: ANONYMOUS.into(), groups: vec![UNAUTHENTICATED.into()], ..Self::default() }
    }

    /// Returns whether this is the anonymous user.
    pub fn is_anonymous(&self) -> bool {
        self.name == ANONYMOUS
    }

    /// Adds the user to [`AUTHENTICATED`], unless it is anonymous.
    #[must_use]
    pub fn authenticated(mut self) -> Self {
        if !self.is_anonymous() && !self.groups.iter().any(|g| g == AUTHENTICATED) {
            self.groups.push(AUTHENTICATED.into());
        }
        self
    }

    /// Returns the name under which the user's part of a shared limit counts. The ServiceAccounts of a namespace count
    /// as one, since its editor can create any number of them.
    pub fn share(&self) -> &str {
        let account = self.name.rsplit_once(':').filter(|_| self.is_service_account());
        account.map_or(&self.name, |(namespace, _)| namespace)
    }

    /// Returns whether the user is a ServiceAccount.
    pub fn is_service_account(&self) -> bool {
        self.name.starts_with(SERVICE_ACCOUNT_PREFIX)
    }

    /// Returns the node that the user's token, or the pod of that token, is bound to.
    pub fn node_name(&self) -> Option<&str> {
        self.extra.get("authentication.kubernetes.io/node-name")?.first().map(String::as_str)
    }

    /// Returns whether the user is in [`ADMINS`].
    pub fn is_admin(&self) -> bool {
        self.groups.iter().any(|g| g == ADMINS)
    }
}

/// Writes `groups` into the subject of `user`.
pub(super) fn write_groups(subject: &mut DistinguishedName, user: &str, groups: &[String]) -> Result<(), TrustError> {
    if groups.len() > MAX_GROUPS {
        return Err(TrustError::TooManyGroups { user: user.to_owned(), count: groups.len() });
    }
    let attributes: [DnType; MAX_GROUPS] = [DnType::OrganizationName, DnType::CustomDnType(ORGANIZATION.to_vec())];
    for (attribute, group) in attributes.into_iter().zip(groups) {
        subject.push(attribute, group.as_str());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject;

    use skein_base::time::Wall;

    use crate::trust::Ca;

    use super::*;

    fn issued(user: &str, groups: &[&str]) -> Result<User, TrustError> {
        let ca = Ca::new(KeyPair::generate().unwrap(), "skein", Wall(0)).unwrap();
        let groups: Vec<_> = groups.iter().map(|&g| g.to_owned()).collect();
        let pem = ca.client(&KeyPair::generate().unwrap(), user, &groups, Wall(0))?;
        User::of_der(&CertificateDer::from_pem_slice(pem.as_bytes()).unwrap())
    }

    #[test]
    fn user_and_groups_are_read_back() {
        let user = issued("jane", &["system:masters", "ops"]).unwrap();
        let groups = vec!["system:masters".into(), "ops".into()];
        assert_eq!(user, User { name: "jane".into(), groups, ..User::default() });
        assert!(user.is_admin());
        assert!(!issued("jane", &["ops"]).unwrap().is_admin());
        assert!(!issued("system:masters", &[]).unwrap().is_admin());
    }

    #[test]
    fn a_third_group_is_refused_rather_than_lost() {
        assert!(matches!(issued("jane", &["a", "b", "c"]), Err(TrustError::TooManyGroups { count: 3, .. })));
    }

    #[test]
    fn empty_name_and_garbage_are_errors() {
        assert!(matches!(issued("", &["system:masters"]), Err(TrustError::Nameless)));
        assert!(matches!(User::of_der(b"rubbish"), Err(TrustError::Unreadable(_))));
        assert!(matches!(User::of_der(b""), Err(TrustError::Unreadable(_))));
    }
}
