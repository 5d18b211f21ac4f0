//! The answers of the last simulated losses, which a user's pages share until the cluster changes.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use skein_auth::trust::User;
use skein_insight::apps::Survival;
use skein_object::kinds::{EVENT, LEASE};
use skein_state::storage::VolumeBinding;

use super::backend::{Backend, lock};

/// Age at which the losses are simulated again without a change, since the lag of a replica grows with time.
const MAX_AGE: Duration = Duration::from_secs(25);

/// The answers for one user, whose rights decide what they name.
pub struct Cached {
    user: User,
    inputs: u64,
    at: Instant,
    answers: Arc<Survival>,
}

impl Backend {
    /// Returns the last answers if they still hold.
    pub(crate) fn known_survival(&self, user: &User) -> Option<Arc<Survival>> {
        let (inputs, mut all) = (self.survival_inputs(), lock(&self.survival));
        all.retain(|it| it.inputs == inputs && it.at.elapsed() < MAX_AGE);
        all.iter().find(|it| it.user == *user).map(|it| Arc::clone(&it.answers))
    }

    /// Simulates the loss of each node. Returns `None` while this node is too busy.
    pub(crate) async fn simulate_survival(&self, user: &User) -> Option<Arc<Survival>> {
        let (inputs, at) = (self.survival_inputs(), Instant::now());
        let answers = Arc::new(self.api.survival(user).await?);
        lock(&self.survival).push(Cached { user: user.clone(), inputs, at, answers: Arc::clone(&answers) });
        Some(answers)
    }

    /// Hashes the versions of all objects but Events and renewed Leases, which change in an idle cluster.
    fn survival_inputs(&self) -> u64 {
        let (snapshot, mut hasher) = (self.handle.snapshot(), DefaultHasher::new());
        for kind in snapshot.kinds().filter(|kind| ![&EVENT, &LEASE].contains(kind)) {
            snapshot.last_change(kind).hash(&mut hasher);
        }
        for binding in snapshot.list(&LEASE, None).filter(|it| VolumeBinding::is_key(&it.key)) {
            binding.revision.hash(&mut hasher);
        }
        (Arc::as_ptr(&self.handle.partitions()), Arc::as_ptr(&self.handle.trust_state())).hash(&mut hasher);
        hasher.finish()
    }
}
