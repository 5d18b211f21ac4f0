//! The RollingUpdate strategy.

use super::DeploymentSync;
use super::set::sum;

impl DeploymentSync<'_> {
    /// Advances by one step: scales up the newest set, or else scales down the older sets, or else cleans up old sets.
    pub fn rolling_update(&mut self) {
        let Some(newest) = self.ensure_newest() else { return };
        if !self.grow_newest(newest) && !self.shrink_older(newest) && self.was_complete() {
            self.clean_up();
        }
    }

    /// Scales the newest set toward `spec.replicas`, within `maxSurge`. Returns whether its size changed.
    fn grow_newest(&mut self, newest: usize) -> bool {
        let size = self.newest_size(newest);
        let moved = size != self.sets[newest].replicas;
        if moved {
            self.resize(newest, size);
        }
        moved
    }

    /// Returns the largest size allowed for the newest set. Pods that an older set has yet to delete count against
    /// `maxSurge`.
    pub fn newest_size(&self, newest: usize) -> i32 {
        let (set, params) = (&self.sets[newest], &self.params);
        if !params.rolling || set.replicas >= params.replicas {
            return params.replicas;
        }
        let headroom = params.max_pods() - sum(&self.sets, |s| s.pods());
        set.replicas + headroom.clamp(0, params.replicas - set.replicas)
    }

    /// Scales down the older sets: first their unavailable pods, then as many as `maxUnavailable` allows.
    fn shrink_older(&mut self, newest: usize) -> bool {
        let older = self.active_older();
        if older.is_empty() {
            return false;
        }
        // Unavailable pods of the newest set may never become available, so they must not replace old pods.
        let awaited = self.sets[newest].replicas - self.sets[newest].available();
        let spare = sum(&self.sets, |s| s.replicas) - self.params.min_available() - awaited;
        if spare <= 0 {
            return false;
        }
        let dropped = self.drop_unhealthy(&older, spare);
        let spared = self.drop_spare(&older);
        dropped + spared > 0
    }

    /// Scales older sets down by their unavailable pods, which a ReplicaSet deletes first.
    fn drop_unhealthy(&mut self, older: &[usize], max_dropped: i32) -> i32 {
        let mut dropped = 0;
        for index in older {
            let set = &self.sets[*index];
            let drop = (set.replicas - set.available()).min(max_dropped - dropped);
            if drop > 0 {
                self.resize(*index, set.replicas - drop);
                dropped += drop;
            }
        }
        dropped
    }

    /// Scales down the older sets by the number of available pods above the minimum.
    fn drop_spare(&mut self, older: &[usize]) -> i32 {
        let spare = sum(&self.sets, |s| s.available()) - self.params.min_available();
        let mut dropped = 0;
        for index in older {
            let replicas = self.sets[*index].replicas;
            let drop = replicas.min(spare - dropped);
            if drop > 0 {
                self.resize(*index, replicas - drop);
                dropped += drop;
            }
        }
        dropped
    }
}
