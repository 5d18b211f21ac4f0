//! One-time login codes and sessions. Both are kept in this node's memory, under the hash of their secret.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio_util::sync::CancellationToken;

use skein_api::Proof;
use skein_auth::trust::User;
use skein_base::time::Wall;

use super::backend::lock;

/// Time within which a code must be used.
pub const CODE_LIFETIME: Duration = Duration::from_mins(10);
/// Time after which a user must log in again.
pub const SESSION_LIFETIME: Duration = Duration::from_hours(7 * 24);
/// Maximum number of codes, and of sessions, of one user. A further one replaces the oldest.
const MAX_PER_USER: usize = 32;
/// Maximum number of codes, and of sessions. A further one replaces the oldest of the [share](User::share) with the
/// most, but an administrator's only last.
const MAX_LOGINS: usize = 1_024;

/// A code or a session.
pub struct Login {
    /// The user at the time of the login.
    pub user: User,
    /// The credential that the user presented.
    pub proof: Proof,
    /// The end of its lifetime.
    pub expires: Wall,
    /// Cancelled when it is removed.
    pub ended: CancellationToken,
}

/// A bounded table of logins.
pub struct Logins {
    lifetime: Duration,
    by_hash: Mutex<BTreeMap<[u8; 32], Arc<Login>>>,
}

impl Logins {
    /// Creates an empty table whose entries last for `lifetime`.
    pub fn new(lifetime: Duration) -> Self {
        Self { lifetime, by_hash: Mutex::default() }
    }

    /// Adds a login and returns its secret.
    pub fn add(&self, user: User, proof: Proof, now: Wall) -> String {
        let mut all = lock(&self.by_hash);
        all.retain(|_, login| now < login.expires);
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
        let secret = new_secret();
        let login = Login { user, proof, expires: now + self.lifetime, ended: CancellationToken::new() };
        all.insert(hash(&secret), Arc::new(login));
        secret
    }

    /// Looks up a login that has not expired.
    pub fn get(&self, secret: &str, now: Wall) -> Option<Arc<Login>> {
        lock(&self.by_hash)
            .get(&hash(secret))
            .filter(|login| now < login.expires && !login.ended.is_cancelled())
            .cloned()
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

fn hash(secret: &str) -> [u8; 32] {
    Sha256::digest(secret).into()
}

#[cfg(test)]
mod tests {
    use skein_auth::trust::ADMINS;

    use super::*;

    fn add(logins: &Logins, name: &str, second: i64) -> String {
        let groups = if name == "admin" { vec![ADMINS.into()] } else { Vec::new() };
        logins.add(User { name: name.into(), groups, ..User::default() }, Proof::Token("t".into()), Wall(second))
    }

    #[test]
    fn a_code_works_once_and_expires() {
        let codes = Logins::new(CODE_LIFETIME);
        let (used, late) = (add(&codes, "jane", 0), add(&codes, "jane", 0));
        assert_eq!([(); 2].map(|()| codes.take(&used, Wall(1)).is_some()), [true, false]);
        assert!(codes.get(&late, Wall(0) + CODE_LIFETIME).is_none());
        assert!(codes.take(&late, Wall(0) + CODE_LIFETIME).is_none());
    }

    #[test]
    fn many_logins_end_the_users_own_first_and_an_administrators_last() {
        let sessions = Logins::new(SESSION_LIFETIME);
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
        let sessions = Logins::new(SESSION_LIFETIME);
        let names = ["joe", "joe", "system:serviceaccount:shop:a", "system:serviceaccount:tenant:a"];
        let old = names.map(|name| add(&sessions, name, 0));
        (0..MAX_LOGINS).for_each(|n| drop(add(&sessions, &format!("system:serviceaccount:tenant:{n}"), 1)));
        add(&sessions, "jane", 2);
        assert_eq!(old.map(|secret| sessions.get(&secret, Wall(3)).is_some()), [true, true, true, false]);
    }
}
