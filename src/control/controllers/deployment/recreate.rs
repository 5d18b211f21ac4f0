//! The Recreate strategy: new pods are created only after all old pods are gone.

use skein_object::kinds;

use super::DeploymentSync;

impl DeploymentSync<'_> {
    /// Advances by one step: scales the older sets to zero, waits for their pods to stop, then scales up the newest
    /// set.
    pub fn recreate(&mut self) {
        let older = self.active_older();
        for index in &older {
            self.resize(*index, 0);
        }
        if !older.is_empty() || self.old_pods_run() {
            return;
        }
        let Some(newest) = self.ensure_newest() else { return };
        if self.sets[newest].replicas != self.params.replicas {
            self.resize(newest, self.params.replicas);
        }
        if self.was_complete() {
            self.clean_up();
        }
    }

    /// Returns whether any pod of an older set may still be running, including terminating pods.
    fn old_pods_run(&self) -> bool {
        let sets = self.older().map(|i| &self.sets[i]);
        let mut entries = sets.filter_map(|s| s.entry.as_ref());
        entries.any(|e| self.view.controlled_by(e.uid, &kinds::POD).any(|p| !p.is_finished()))
    }
}
