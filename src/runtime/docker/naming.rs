//! Gives a container the name that its pod has chosen.
//!
//! It is still created under [`body::container_name`], whose uniqueness keeps one attempt from running twice, and is
//! renamed before it starts.

use skein_kubelet::action::{PodEvent, PodRef, labels};
use skein_object::keys;

use super::client::{Client, label_of};
use super::error::Error;
use super::{Engine, body};

/// Maximum number of times that a name is taken from the [guard](super::local::guard) of the pod's own project.
const MAX_TAKEOVERS: usize = 3;

impl Engine {
    /// Gives the holder of `name` its first name back, if it is of the same namespace. Any other container is left alone.
    pub(super) async fn release_name(&self, client: &Client, pod: &PodRef, name: &str) -> Result<(), Error> {
        let holder = match client.inspect(name).await {
            Err(error) if error.is_missing() => return Ok(()),
            other => other?,
        };
        let label = |key: &str| label_of(&holder, key).unwrap_or_default();
        // Docker also finds a container by the start of its ID.
        let is_ours = holder.name.as_deref().is_some_and(|own| own.trim_start_matches('/') == name)
            && label(labels::NODE) == self.config.node
            && label(labels::POD_NAMESPACE) == pod.namespace
            && label(labels::CHOSEN_NAME) == name;
        let (true, Ok(uid), Ok(attempt)) = (is_ours, label(labels::POD_UID).parse(), label(labels::ATTEMPT).parse())
        else {
            return Ok(());
        };
        let owner = PodRef { namespace: pod.namespace.clone(), name: label(labels::POD_NAME).to_owned(), uid };
        let first = body::container_name(&owner, label(labels::CONTAINER_NAME), attempt);
        match client.rename(holder.id.as_deref().unwrap_or(name), &first).await {
            Err(error) if error.is_missing() => Ok(()),
            other => other,
        }
    }

    /// Renames the container `id`. A name that is taken is no reason to keep a service down, as after a failover.
    pub(super) async fn assign_name(&self, client: &Client, pod: &PodRef, id: &str, name: &str) {
        let mut renamed = client.rename(id, name).await;
        // The guard takes a free name back at once, so this may have to be repeated.
        for _ in 0..MAX_TAKEOVERS {
            if renamed.is_ok() || !remove_guard(client, pod, name).await {
                break;
            }
            renamed = client.rename(id, name).await;
        }
        if let Err(error) = renamed {
            let message = format!("the container runs without its name {name:?}: {error}");
            self.report(pod, PodEvent::Warning { reason: "ContainerNameTaken", message }).await;
        }
    }
}

/// Removes the container that only holds `name` for the pod's project. Returns whether there was one.
async fn remove_guard(client: &Client, pod: &PodRef, name: &str) -> bool {
    let Ok(holder) = client.inspect(name).await else { return false };
    let is_guard = label_of(&holder, keys::GUARD).is_some()
        && label_of(&holder, labels::POD_NAMESPACE) == Some(&pod.namespace)
        && !super::container::is_running(&holder);
    is_guard && client.remove(holder.id.as_deref().unwrap_or(name)).await.is_ok()
}
