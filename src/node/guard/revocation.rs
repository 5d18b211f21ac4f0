//! Certificate revocation, and the list of client certificates seen in use.

use skein_auth::trust::ca::LEAF_LIFETIME;
use skein_auth::trust::credential::CredentialEntry;
use skein_auth::trust::ring::json;
use skein_auth::trust::{Credential, Declined};
use skein_base::time::Now;

use crate::Node;
use crate::cluster::budget::{Demand, Pool};

use super::Writes;
use super::execute::OrderPlan;

/// Maximum number of user certificates listed. Administrators' and revoked certificates are always listed, because
/// their validity depends on it.
const MAX_LISTED_CERTIFICATES: usize = 400;
/// Minimum length of a serial number prefix, in hex digits. A full serial number has [`SERIAL_DIGITS`].
const MIN_SERIAL_DIGITS: usize = 8;
const SERIAL_DIGITS: usize = 32;
/// Maximum length of a listed user name, in bytes.
const MAX_USER_BYTES: usize = 256;

impl Node {
    pub(super) fn record_credential(&mut self, now: Now, credential: Credential) -> Writes {
        let trust_state = &self.guard.trust_state;
        let has_capacity = credential.node.is_some()
            || trust_state.credentials.0.len() < MAX_LISTED_CERTIFICATES && credential.user.len() <= MAX_USER_BYTES;
        let should_record = has_capacity
            && trust_state.is_valid(&credential, now.wall)
            && trust_state.credentials.should_record_use(&credential, now.wall);
        if !should_record {
            return Writes::new();
        }
        let user = credential.node.is_none().then(|| credential.user.clone());
        let entry = CredentialEntry::Seen { credential, used: now.wall, revoked: false };
        let (register, value) = (entry.register(), json(&entry));
        if let Some(owner) = user {
            let demand =
                Demand { pool: Pool::Certificates, owner, register: register.clone(), value_bytes: value.len() };
            if let Err(message) = self.charge_register(demand) {
                tracing::debug!("failed to list a certificate: {message}");
                return Writes::new();
            }
        }
        vec![(register, value)]
    }

    pub(super) fn revoke(&self, now: Now, serial: &str) -> OrderPlan {
        let serial = serial.replace(':', "").to_ascii_lowercase();
        if !(MIN_SERIAL_DIGITS..=SERIAL_DIGITS).contains(&serial.len())
            || !serial.bytes().all(|digit| digit.is_ascii_hexdigit())
        {
            let why = format!(
                "{serial:?} is not a serial number: give {MIN_SERIAL_DIGITS} to {SERIAL_DIGITS} of its digits, or a user by \
                     --user"
            );
            return Err(Declined::permanent(why));
        }
        let found = self.guard.trust_state.credentials.0.values().filter_map(|entry| match entry {
            CredentialEntry::Seen { credential, used, .. } if credential.serial.starts_with(&serial) => {
                Some((credential.clone(), *used))
            }
            _ => None,
        });
        let (credential, used) = match &found.collect::<Vec<_>>()[..] {
            [one] => one.clone(),
            [] if serial.len() == SERIAL_DIGITS => {
                let (issued, expires) = (now.wall, now.wall + LEAF_LIFETIME);
                (Credential { serial, user: String::new(), node: None, issued, expires }, now.wall)
            }
            [] => {
                return Err(Declined::permanent(format!(
                    "no certificate {serial} has been seen: give all {SERIAL_DIGITS} digits"
                )));
            }
            _ => {
                return Err(Declined::permanent(format!("several certificates begin with {serial}: give more digits")));
            }
        };
        let text = format!("certificate {} is revoked", credential.serial);
        Ok((write(&CredentialEntry::Seen { credential, used, revoked: true }), text))
    }

    pub(super) fn revoke_user(&self, now: Now, user: String) -> OrderPlan {
        if user.is_empty() || user.len() > MAX_USER_BYTES {
            return Err(Declined::permanent(format!("a user's name has 1 to {MAX_USER_BYTES} bytes")));
        }
        let text = format!("all certificates that user {user:?} was issued so far are revoked");
        // The issuer's clock may be ahead.
        let issued_at = self.guard.trust_state.credentials.0.values().filter_map(|entry| match entry {
            CredentialEntry::Seen { credential, .. } if credential.user == user => Some(credential.issued),
            _ => None,
        });
        let at = issued_at.fold(now.wall, Ord::max);
        Ok((write(&CredentialEntry::UserRevoked { user, at }), text))
    }

    /// Returns the writes that delete the entries of expired certificates.
    pub(super) fn expired_credentials(&self, now: Now) -> Writes {
        let expired = self.guard.trust_state.credentials.0.iter().filter(|(_, entry)| entry.expires_at() < now.wall);
        expired.map(|(name, _)| (name.clone(), Vec::new())).collect()
    }
}

fn write(entry: &CredentialEntry) -> Writes {
    vec![(entry.register(), json(entry))]
}
