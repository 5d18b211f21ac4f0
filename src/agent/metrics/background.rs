//! Runs a slow collector on its own thread, so that a scrape gets its latest result instead of waiting for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use skein_io::metrics::Metrics;

/// Maximum time that a scrape waits for a new result if it has a recent one.
const FRESH_WAIT: Duration = Duration::from_millis(8);
/// Maximum time that a scrape waits if it has none.
const FIRST_WAIT: Duration = Duration::from_millis(500);
/// Minimum ratio of the pause after a run to its duration.
const PAUSE_RATIO: u32 = 50;
/// Time for which a result is served after a new one has become due.
const MAX_STALENESS: Duration = Duration::from_secs(600);

/// A collector's latest result. At most one run is under way, even if the disk hangs.
pub(super) struct Background {
    interval: Duration,
    running: Arc<Mutex<()>>,
    /// The result, and the time at which the next run is due.
    latest: watch::Sender<Option<(Metrics, Instant)>>,
}

impl Background {
    /// Creates a collector that runs at most once per `interval`.
    pub fn new(interval: Duration) -> Self {
        Self { interval, running: Arc::default(), latest: watch::Sender::new(None) }
    }

    /// Starts `collect` if a run is due, and returns the latest result.
    pub async fn get(&self, collect: impl FnOnce() -> Metrics + Send + 'static) -> Metrics {
        let mut results = self.latest.subscribe();
        let is_due = results.borrow().as_ref().is_none_or(|(_, due)| *due <= Instant::now());
        if let Some(running) = is_due.then(|| Arc::clone(&self.running).try_lock_owned().ok()).flatten() {
            let wait = if self.recent().is_some() { FRESH_WAIT } else { FIRST_WAIT };
            let (latest, interval, started) = (self.latest.clone(), self.interval, Instant::now());
            // Not tokio's pool, for which the agent would wait at shutdown.
            let spawned = std::thread::Builder::new().name("metrics".into()).spawn(move || {
                let metrics = collect();
                latest.send_replace(Some((metrics, Instant::now() + interval.max(started.elapsed() * PAUSE_RATIO))));
                drop(running);
            });
            if spawned.is_ok() {
                timeout(wait, results.changed()).await.ok();
            }
        }
        self.recent().unwrap_or_default()
    }

    fn recent(&self) -> Option<Metrics> {
        let latest = self.latest.borrow();
        latest.as_ref().filter(|(_, due)| due.elapsed() < MAX_STALENESS).map(|(metrics, _)| metrics.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some() -> Metrics {
        let mut metrics = Metrics::default();
        metrics.gauge("a", "A.").add(&[], 1);
        metrics
    }

    #[tokio::test]
    async fn a_hung_collector_is_not_started_again_and_its_result_is_kept() {
        let (background, (release, hang)) =
            (Background::new(Duration::from_secs(60)), std::sync::mpsc::channel::<()>());
        assert_eq!(background.get(move || hang.recv().map_or_else(|_| some(), |()| some())).await, Metrics::default());
        assert_eq!(background.get(some).await, Metrics::default());
        drop(release);
        background.latest.subscribe().wait_for(Option::is_some).await.unwrap();
        assert_eq!(background.get(Metrics::default).await, some());
    }
}
