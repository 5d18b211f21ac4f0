//! The cluster's authority as this node has it: in its identity at first, and in its parcel of the cluster's keys from then on.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rcgen::KeyPair;
use tokio::sync::watch;

use skein_auth::trust::ring::Private;
use skein_auth::trust::{Authorities, Authority, Roll, TrustError};
use skein_base::ids::NodeId;
use skein_handle::Handle;
use skein_node::{Order, Succession};

use crate::agent::host::clock;
use crate::disk::identity::IDENTITY;
use crate::disk::{FolderFiles, Identity, sealed};

/// How many members sign what users ask for. Any number could, and all would write the same object at once.
const SIGNERS: usize = 3;
/// How soon something is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// Cheap to clone.
#[derive(Clone)]
pub struct Keyholder(Arc<Inner>);

struct Inner {
    me: NodeId,
    rolls: watch::Receiver<Arc<Roll>>,
    /// What the identity says.
    first: String,
    /// The one that was used last, and of which ring.
    ready: Mutex<(u64, Option<Arc<Authority>>)>,
}

impl Keyholder {
    /// Takes up what an identity has.
    ///
    /// # Errors
    /// Certificate and key there are not what they should be.
    pub fn new(
        me: NodeId,
        authority: &str,
        key: Option<&str>,
        rolls: watch::Receiver<Arc<Roll>>,
    ) -> Result<Self, TrustError> {
        let own = key.map(|key| Authority::of_pem(authority, key)).transpose()?;
        Ok(Self(Arc::new(Inner { me, rolls, first: authority.into(), ready: Mutex::new((0, own.map(Arc::new))) })))
    }

    /// Returns who is who.
    pub fn roll(&self) -> Arc<Roll> {
        Arc::clone(&self.0.rolls.borrow())
    }

    /// Tells whether this node is a member no more.
    pub fn is_removed(&self) -> bool {
        self.roll().members.removal(&self.0.me).is_some()
    }

    /// Returns the certificates of the authority and of those before it.
    pub fn authorities(&self) -> Authorities {
        self.roll().authorities().cloned().unwrap_or_else(|| Authorities::first(self.0.first.clone()))
    }

    /// Returns the authority, if this node has its key.
    pub fn signer(&self) -> Option<Arc<Authority>> {
        let (roll, mut ready) = (self.roll(), self.0.ready.lock().unwrap_or_else(PoisonError::into_inner));
        if let Some((ring, _)) =
            roll.ring.as_ref().filter(|(ring, _)| ring.authority.is_some() && ring.serial != ready.0)
        {
            *ready = (ring.serial, ring.signer().map(Arc::new));
        }
        ready.1.clone().filter(|signer| roll.authorities().is_none_or(|all| all.current == signer.pem()))
    }

    /// The same, if this node is among those that sign for users and gateways.
    pub fn public_signer(&self) -> Option<Arc<Authority>> {
        let roll = self.roll();
        let own = roll.members.get(&self.0.me)?;
        let elders = roll.members.trusted().filter(|member| (member.joined, member.id) < (own.joined, own.id));
        (elders.count() < SIGNERS || roll.authorities().is_none()).then(|| self.signer()).flatten()
    }

    /// Makes an authority that could follow.
    ///
    /// # Errors
    /// A key or a certificate cannot be made.
    pub fn succession(&self) -> anyhow::Result<Succession> {
        let (key, now) = (KeyPair::generate()?, clock::now().wall);
        let (next, bridge) = match self.signer() {
            Some(signer) => signer.successor(key, now)?,
            None => (Authority::new(key, "skein", now)?, String::new()),
        };
        Ok(Succession {
            after: self.authorities().current,
            certificate: next.pem().into(),
            key: Private(next.key_pem()),
            bridge,
        })
    }
}

/// Hands the authority's key in, if the identity has it, and keeps a copy of this node's parcel there in its place. Ends with the
/// node's loop.
pub(crate) async fn keep(handle: Handle, mut files: FolderFiles, mut identity: Identity, ca_key: Option<String>) {
    let mut rolls = handle.rolls();
    loop {
        let (roll, mut again) = (handle.roll(), false);
        if let (Some(key), Some(_), None) = (&ca_key, &roll.ring, roll.authorities()) {
            let order = Order::Entrust { certificate: identity.authority.clone(), key: Private(key.clone()) };
            again = handle.order(order).await.is_err();
        }
        if let Some((ring, parcel)) = &roll.ring {
            let mut wanted = Identity { parcel: String::from_utf8(parcel.clone()).ok(), ..identity.clone() };
            if let Some((authorities, _)) = &ring.authority {
                (wanted.authority, wanted.authority_key) = (authorities.current.clone(), None);
            }
            if wanted.parcel != identity.parcel {
                match tokio::task::block_in_place(|| sealed::write(&mut files, IDENTITY, &wanted)) {
                    Ok(()) => identity = wanted,
                    Err(_) => again = true,
                }
            }
        }
        if again {
            tokio::time::sleep(RETRY).await;
        } else if rolls.changed().await.is_err() {
            return;
        }
    }
}
