//! One-time login codes and sessions. Both are kept under the hash of their secret.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio_util::sync::CancellationToken;

use skein_api::Proof;
use skein_auth::trust::User;
use skein_base::time::Wall;

use super::backend::lock;

/// Time within which a code must be used.
pub const CODE_LIFETIME: Duration = Duration::from_mins(10);
/// Maximum number of codes, and of sessions, of one user. A further one replaces the one that expires first.
const MAX_PER_USER: usize = 32;
/// Maximum number of codes, and of sessions. A further one replaces one of the [share](User::share) with the
/// most, but an administrator's only last.
const MAX_LOGINS: usize = 1_024;

/// The SHA-256 of a login's secret.
pub type SecretHash = [u8; 32];

/// A code or a session.
#[derive(Serialize, Deserialize)]
pub struct Login {
    /// The user at the time of the login.
    #[serde(with = "StoredUser")]
    pub user: User,
    /// The credential that the user presented.
    pub proof: Proof,
    /// The end of its lifetime.
    pub expires: Wall,
    /// Cancelled when it is removed.
    #[serde(skip)]
    pub ended: CancellationToken,
}

impl Login {
    /// Creates a login that has not ended.
    pub fn new(user: User, proof: Proof, expires: Wall) -> Self {
        Self { user, proof, expires, ended: CancellationToken::new() }
    }

    fn is_live(&self, now: Wall) -> bool {
        now < self.expires && !self.ended.is_cancelled()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "User")]
struct StoredUser {
    name: String,
    uid: String,
    groups: Vec<String>,
    extra: BTreeMap<String, Vec<String>>,
}

/// A bounded table of logins.
#[derive(Default)]
pub struct Logins {
    by_hash: Mutex<BTreeMap<SecretHash, Arc<Login>>>,
}

impl Logins {
    /// Adds a login. Its secret must contain a [`new_secret`].
    pub fn add(&self, secret: &str, new: Login, now: Wall) {
        let mut all = lock(&self.by_hash);
        all.retain(|_, login| login.is_live(now));
        let user = &new.user;
        let is_own = |login: &Login| login.user.name == user.name;
        let has_too_many = all.values().filter(|login| is_own(login)).count() >= MAX_PER_USER;
        if has_too_many || all.len() >= MAX_LOGINS {
            let mut held = BTreeMap::from([(user.share(), 1)]);
            all.values().for_each(|login| *held.entry(login.user.share()).or_default() += 1);
            let rank = |login: &Login| (login.user.is_admin(), Reverse(held[login.user.share()]), login.expires);
            let candidates = all.iter().filter(|(_, login)| !has_too_many || is_own(login));
            let oldest = candidates.min_by_key(|(_, login)| rank(login)).map(|it| *it.0);
            if let Some(login) = oldest.and_then(|hash| all.remove(&hash)) {
                login.ended.cancel();
            }
        }
        all.insert(hash(secret), Arc::new(new));
    }

    /// Lists the logins that have neither expired nor ended.
    pub fn live(&self, now: Wall) -> Vec<(SecretHash, Arc<Login>)> {
        let all = lock(&self.by_hash);
        all.iter().filter(|(_, login)| login.is_live(now)).map(|(hash, login)| (*hash, Arc::clone(login))).collect()
    }

    /// Adds what [`Self::live`] has returned to an earlier process.
    pub fn restore(&self, logins: Vec<(SecretHash, Arc<Login>)>) {
        lock(&self.by_hash).extend(logins);
    }

    /// Looks up a login that has not expired.
    pub fn get(&self, secret: &str, now: Wall) -> Option<Arc<Login>> {
        lock(&self.by_hash).get(&hash(secret)).filter(|login| login.is_live(now)).cloned()
    }

    /// Removes a login, and returns it unless it has expired.
    pub fn take(&self, secret: &str, now: Wall) -> Option<Arc<Login>> {
        let login = lock(&self.by_hash).remove(&hash(secret))?;
        login.ended.cancel();
        (now < login.expires).then_some(login)
    }
}

/// Returns 192 random bits in hexadecimal.
pub fn new_secret() -> String {
    hex::encode(rand::random::<[u8; 24]>())
}

fn hash(secret: &str) -> SecretHash {
    Sha256::digest(secret).into()
}

#[cfg(test)]
mod tests {
    use skein_auth::trust::ADMINS;

    use super::*;

    fn add(logins: &Logins, name: &str, second: i64) -> String {
        let groups = if name == "admin" { vec![ADMINS.into()] } else { Vec::new() };
        let user = User { name: name.into(), groups, ..User::default() };
        let secret = new_secret();
        logins.add(&secret, Login::new(user, Proof::Token("t".into()), Wall(second) + CODE_LIFETIME), Wall(second));
        secret
    }

    #[test]
    fn a_code_works_once_and_expires() {
        let codes = Logins::default();
        let (used, late) = (add(&codes, "jane", 0), add(&codes, "jane", 0));
        assert_eq!([(); 2].map(|()| codes.take(&used, Wall(1)).is_some()), [true, false]);
        assert!(codes.get(&late, Wall(0) + CODE_LIFETIME).is_none());
        assert!(codes.take(&late, Wall(0) + CODE_LIFETIME).is_none());
    }

    #[test]
    fn many_logins_end_the_users_own_first_and_an_administrators_last() {
        let sessions = Logins::default();
        let (admin, joe, jane) = (add(&sessions, "admin", 0), add(&sessions, "joe", 1), add(&sessions, "jane", 2));
        let first = sessions.get(&jane, Wall(2)).unwrap();
        (0..MAX_PER_USER).for_each(|_| drop(add(&sessions, "jane", 3)));
        assert!(first.ended.is_cancelled() && sessions.get(&joe, Wall(4)).is_some());
        (0..MAX_LOGINS).for_each(|n| drop(add(&sessions, &n.to_string(), 4)));
        assert_eq!([&admin, &joe].map(|secret| sessions.get(secret, Wall(5)).is_some()), [true, false]);
        assert_eq!(lock(&sessions.by_hash).len(), MAX_LOGINS);
    }

    #[test]
    fn many_service_accounts_end_only_their_own_namespaces_logins() {
        let sessions = Logins::default();
        let names = ["joe", "joe", "system:serviceaccount:shop:a", "system:serviceaccount:tenant:a"];
        let old = names.map(|name| add(&sessions, name, 0));
        (0..MAX_LOGINS).for_each(|n| drop(add(&sessions, &format!("system:serviceaccount:tenant:{n}"), 1)));
        add(&sessions, "jane", 2);
        assert_eq!(old.map(|secret| sessions.get(&secret, Wall(3)).is_some()), [true, true, true, false]);
    }
}
