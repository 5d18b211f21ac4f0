//! Removes Secret volumes that older agents wrote to disk. Containers started by those agents still mount them there.

use std::fs;
use std::path::PathBuf;

use skein_kubelet::action::PodRef;

use super::sandbox::is_listed_running;
use super::{Engine, blocking, volumes};

impl Engine {
    /// Deletes a pod's on-disk Secret volumes once no running container mounts them.
    pub(super) async fn remove_secrets_on_disk(&self, pod: &PodRef) {
        let found = self.dir(pod.uid).secrets_on_disk();
        if found.is_empty() {
            return;
        }
        // If the daemon is unavailable, retry after the pod's next step.
        let Ok(client) = self.client() else { return };
        let Ok(listed) = client.list(&self.labels_of(pod)).await else { return };
        let mounts = listed.iter().filter(|c| is_listed_running(c)).flat_map(|c| c.mounts.iter().flatten());
        let in_use: Vec<PathBuf> = mounts.filter_map(|m| fs::canonicalize(m.source.as_ref()?).ok()).collect();
        for path in found.into_iter().filter(|path| !in_use.contains(path)) {
            if let Err(error) = blocking(move || volumes::delete(&path)).await {
                tracing::warn!(%error, pod = %pod.name, namespace = %pod.namespace, "failed to delete a Secret volume from disk");
            }
        }
    }
}
