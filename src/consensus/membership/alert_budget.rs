//! A token bucket for the alerts of one worker, each of which makes every node probe across its uplink.

use std::time::Duration;

use skein_base::time::Mono;

/// Number of alerts that pass at once. A watcher repeats its alert up to ten times for one failure.
const BURST: u32 = 60;
/// Time in which one more alert is earned.
const REFILL_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct AlertBudget {
    /// The time at which the bucket is full again.
    full_at: Mono,
    has_deferred: bool,
}

impl AlertBudget {
    /// Returns whether an alert may pass now. Otherwise it is deferred, since it may be the only news of a failure.
    pub fn admit(&mut self, now: Mono) -> bool {
        self.has_deferred = self.has_deferred || !self.take(now);
        !self.has_deferred
    }

    /// Returns whether the deferred alerts pass now, all as one.
    pub fn release(&mut self, now: Mono) -> bool {
        let is_due = self.has_deferred && self.take(now);
        self.has_deferred &= !is_due;
        is_due
    }

    fn take(&mut self, now: Mono) -> bool {
        let full_at = self.full_at.max(now) + REFILL_INTERVAL;
        let has_token = full_at <= now + REFILL_INTERVAL * BURST;
        if has_token {
            self.full_at = full_at;
        }
        has_token
    }
}
