//! Caches the signature checks of service account tokens, which cost as much as the rest of a small request.
//!
//! Only what follows from a token's text is cached. Its signer's membership and its lifetime are checked at each use.

use std::sync::{Mutex, PoisonError};

use sha2::{Digest as _, Sha256};

use skein_auth::trust::service_account::{self, BadJwt, Claims};
use skein_base::ids::NodeId;
use skein_base::time::Wall;

/// Maximum number of cached tokens.
const MAX_TOKENS: usize = 128;

/// The signers and claims of genuine tokens, oldest first. The time to compare digests reveals nothing of a token.
#[derive(Default)]
pub struct TokenCache(Mutex<Vec<([u8; 32], Verified)>>);

/// A token's signer and claims.
type Verified = (NodeId, Claims);

impl TokenCache {
    /// Answers as [`service_account::read`] does, and also returns the signer.
    pub fn read(&self, token: &str, is_member: &dyn Fn(&NodeId) -> bool, now: Wall) -> Result<Verified, BadJwt> {
        let (signer, claims) = self.verify(token, is_member)?;
        if !is_member(&signer) {
            return Err(BadJwt::UnknownSigner);
        }
        service_account::check_lifetime(&claims, now).map(|()| (signer, claims))
    }

    fn verify(&self, token: &str, is_member: &dyn Fn(&NodeId) -> bool) -> Result<Verified, BadJwt> {
        let (hash, lock) =
            (<[u8; 32]>::from(Sha256::digest(token)), || self.0.lock().unwrap_or_else(PoisonError::into_inner));
        if let Some((_, verified)) = lock().iter().rfind(|(known, _)| *known == hash) {
            return Ok(verified.clone());
        }
        let verified = service_account::verify(token, is_member)?;
        let mut all = lock();
        if all.len() == MAX_TOKENS {
            all.remove(0);
        }
        all.push((hash, verified.clone()));
        Ok(verified)
    }
}

#[cfg(test)]
mod tests {
    use skein_auth::trust::Issuer;
    use skein_auth::trust::fixtures::{id, key};
    use skein_auth::trust::service_account::{BoundObject, DEFAULT_LIFETIME, KubernetesClaims};

    use super::*;

    const NOW: Wall = Wall(1_800_000_000_000_000);

    fn token(account: usize) -> String {
        let serviceaccount = BoundObject { name: account.to_string(), uid: String::new() };
        let bound = KubernetesClaims { namespace: "shop".into(), node: None, pod: None, secret: None, serviceaccount };
        Issuer::new(key(1)).sign(&Claims::new(id(1), bound, Vec::new(), NOW, Some(DEFAULT_LIFETIME)))
    }

    #[test]
    fn cached_token_ends_with_its_lifetime_and_its_signer() {
        let (cache, other, token) = (TokenCache::default(), token(1), token(0));
        assert_eq!(cache.read(&token, &|_| true, NOW).unwrap().0, id(1));
        assert_eq!(cache.read(&token, &|_| false, NOW), Err(BadJwt::UnknownSigner));
        assert_eq!(cache.read(&token, &|_| true, NOW + DEFAULT_LIFETIME * 2), Err(BadJwt::Expired));
        let forged = format!("{}.{}", token.rsplit_once('.').unwrap().0, other.rsplit_once('.').unwrap().1);
        assert_eq!(cache.read(&forged, &|_| true, NOW), Err(BadJwt::Forged));
        assert_eq!(cache.0.lock().unwrap().len(), 1);
    }

    #[test]
    fn size_is_bounded() {
        let cache = TokenCache::default();
        for account in 0..=MAX_TOKENS {
            let (_, claims) = cache.read(&token(account), &|_| true, NOW).unwrap();
            assert_eq!(claims.kubernetes.serviceaccount.name, account.to_string());
        }
        assert_eq!(cache.0.lock().unwrap().len(), MAX_TOKENS);
    }
}
