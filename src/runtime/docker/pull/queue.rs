//! Lets pulls take turns, and ends those that are stuck.
//!
//! Docker downloads three layers at a time for the whole daemon, and a pull that waits there is silent. Only a few pulls
//! therefore run at once, and a pull's clock starts with its turn. One that stops advancing soon hands its turn on, but
//! keeps its place among the pulls of its own registry.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use bollard::models::CreateImageInfo;
use futures_util::{Stream, StreamExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::docker::error::Error;

use super::progress::{Progress, Stage};

/// Maximum number of pulls that advance at once, and of pulls from one registry.
const MAX_PULLS: usize = 2;
/// Time without progress after which a pull hands its turn on.
const TURN_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time without progress after which a pull fails if it has no manifest yet, or holds up a pull from another registry.
const SHORT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time without progress after which any pull fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Time for which a mirror that did not answer is skipped.
const SILENT_MIRROR_PAUSE: Duration = Duration::from_secs(30);
/// Interval between checks of a silent pull.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The pulls of a node.
#[derive(Debug)]
pub struct PullQueue {
    turns: Arc<Semaphore>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The semaphores of the registries and images that are in use.
    limits: BTreeMap<(usize, String), Weak<Semaphore>>,
    /// The registries of the pulls that are downloading, by ticket.
    downloading: BTreeMap<u64, String>,
    next_ticket: u64,
    /// The last time that any download advanced.
    advanced: Option<Instant>,
    /// The time at which a registry last failed to answer.
    silent: BTreeMap<String, Instant>,
}

/// The right to pull from a registry.
pub struct Turn<'a> {
    queue: &'a PullQueue,
    registry: &'a str,
    ticket: u64,
    progress: Progress,
    /// The last time that this pull advanced.
    advanced: Instant,
    of_node: Option<OwnedSemaphorePermit>,
    _of_registry: OwnedSemaphorePermit,
}

impl Default for PullQueue {
    fn default() -> Self {
        Self { turns: Arc::new(Semaphore::new(MAX_PULLS)), state: Mutex::default() }
    }
}

impl PullQueue {
    /// Waits until no other pod is pulling `reference`.
    pub async fn lock_image(&self, reference: &str) -> OwnedSemaphorePermit {
        acquire(self.limit(1, reference)).await
    }

    /// Waits for a turn to pull from `registry`. A pull that `may_skip` it leaves the queue once it is silent.
    pub async fn turn_or_skip<'a>(&'a self, registry: &'a str, may_skip: bool) -> Option<Turn<'a>> {
        let (mut next, mut turn) = (pin!(self.turn(registry)), None);
        while !(may_skip && self.is_silent(registry)) {
            if turn.is_some() {
                return turn;
            }
            turn = timeout(POLL_INTERVAL, &mut next).await.ok();
        }
        None
    }

    async fn turn<'a>(&'a self, registry: &'a str) -> Turn<'a> {
        let _of_registry = acquire(self.limit(MAX_PULLS, registry)).await;
        let of_node = Some(acquire(Arc::clone(&self.turns)).await);
        let mut state = self.state();
        state.next_ticket += 1;
        let (ticket, progress) = (state.next_ticket, Progress::default());
        Turn { queue: self, registry, ticket, progress, advanced: Instant::now(), of_node, _of_registry }
    }

    /// Records that `registry` did not answer.
    pub fn mark_silent(&self, registry: &str) {
        let mut state = self.state();
        state.silent.retain(|_, at| at.elapsed() < SILENT_MIRROR_PAUSE);
        state.silent.insert(registry.into(), Instant::now());
    }

    /// Returns whether `registry` has just failed to answer.
    pub fn is_silent(&self, registry: &str) -> bool {
        self.state().silent.get(registry).is_some_and(|at| at.elapsed() < SILENT_MIRROR_PAUSE)
    }

    fn limit(&self, permits: usize, name: &str) -> Arc<Semaphore> {
        let mut state = self.state();
        state.limits.retain(|_, limit| limit.strong_count() > 0);
        let known = state.limits.entry((permits, name.into())).or_default();
        let limit = known.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(permits)));
        *known = Arc::downgrade(&limit);
        limit
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn acquire(semaphore: Arc<Semaphore>) -> OwnedSemaphorePermit {
    semaphore.acquire_owned().await.expect("the semaphore is never closed")
}

impl Turn<'_> {
    /// Reads the messages of a pull until it ends, fails or is stuck.
    pub async fn follow(
        &mut self,
        mut messages: impl Stream<Item = Result<CreateImageInfo, Error>> + Unpin,
    ) -> Result<(), Error> {
        (self.progress, self.advanced) = (Progress::default(), Instant::now());
        loop {
            match timeout(POLL_INTERVAL, messages.next()).await {
                Ok(None) => return Ok(()),
                Ok(Some(message)) => self.record(message?, Instant::now()),
                Err(_) => {}
            }
            self.check(Instant::now())?;
        }
    }

    fn record(&mut self, message: CreateImageInfo, now: Instant) {
        if !self.progress.update(message) {
            return;
        }
        self.advanced = now;
        let mut state = self.queue.state();
        if self.progress.stage() == Stage::Downloading {
            state.advanced = Some(now);
            state.downloading.entry(self.ticket).or_insert_with(|| self.registry.into());
        } else {
            state.downloading.remove(&self.ticket);
        }
    }

    /// Hands the turn on, or fails, if the pull has not advanced for long enough.
    fn check(&mut self, now: Instant) -> Result<(), Error> {
        let (state, stage) = (self.queue.state(), self.progress.stage());
        // A silent download may be waiting in Docker's queue for the others.
        let of_any = state.advanced.filter(|_| stage == Stage::Downloading);
        let idle = now.duration_since(of_any.map_or(self.advanced, |any| any.max(self.advanced)));
        let holds_up_another = state.downloading.range(self.ticket..).any(|(_, registry)| registry != self.registry);
        let limit = match stage {
            Stage::Resolving => SHORT_IDLE_TIMEOUT,
            Stage::Downloading if holds_up_another => SHORT_IDLE_TIMEOUT,
            _ => IDLE_TIMEOUT,
        };
        self.of_node.take_if(|_| idle >= TURN_IDLE_TIMEOUT);
        match stage {
            _ if idle < limit => Ok(()),
            Stage::Unpacking => Err(Error::Timeout { what: "make progress on an image", limit }),
            _ => Err(Error::Stalled(format!("nothing arrived from {} for {} s", self.registry, limit.as_secs()))),
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.queue.state().downloading.remove(&self.ticket);
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::ProgressDetail;
    use futures_util::FutureExt as _;

    use super::*;

    fn message(status: &str, bytes: i64) -> CreateImageInfo {
        let progress_detail = Some(ProgressDetail { current: Some(bytes), total: None });
        CreateImageInfo { id: Some("layer".into()), status: Some(status.into()), progress_detail, error_detail: None }
    }

    /// Returns the turns of two pulls, and a clock that counts seconds from their start.
    fn two<'a>(queue: &'a PullQueue, registries: [&'a str; 2]) -> ([Turn<'a>; 2], impl Fn(u64) -> Instant) {
        let turns = registries.map(|registry| queue.turn(registry).now_or_never().unwrap());
        let start = Instant::now();
        (turns, move |secs| start + Duration::from_secs(secs))
    }

    #[test]
    fn a_pull_in_dockers_queue_is_not_stuck_and_keeps_its_turn() {
        let queue = PullQueue::default();
        let ([mut busy, mut queued], at) = two(&queue, ["a", "b"]);
        queued.record(message("Waiting", 0), at(0));
        busy.record(message("Downloading", 1), at(999));
        assert!(busy.check(at(1_000)).is_ok() && queued.check(at(1_000)).is_ok());
        let mut third = pin!(queue.turn("c"));
        assert!(third.as_mut().now_or_never().is_none());
        drop(busy);
        assert!(third.now_or_never().is_some());
    }

    #[test]
    fn a_silent_registry_soon_lets_other_registries_pass() {
        let queue = PullQueue::default();
        let ([mut first, _second], at) = two(&queue, ["stuck"; 2]);
        let (mut same, mut other) = (pin!(queue.turn("stuck")), pin!(queue.turn("sound")));
        assert!(same.as_mut().now_or_never().is_none() && other.as_mut().now_or_never().is_none());
        first.check(at(10)).unwrap();
        assert!(same.now_or_never().is_none() && other.now_or_never().is_some());
        assert_eq!(first.check(at(60)).unwrap_err().to_string(), "nothing arrived from stuck for 60 s");
    }

    #[tokio::test]
    async fn a_pull_with_a_fallback_does_not_queue_for_a_silent_registry() {
        let queue = PullQueue::default();
        let (stuck, _) = two(&queue, ["stuck"; 2]);
        let mut queued = pin!(queue.turn_or_skip("stuck", true));
        assert!(queued.as_mut().now_or_never().is_none());
        queue.mark_silent("stuck");
        assert!(timeout(POLL_INTERVAL * 5, queued).await.unwrap().is_none());
        drop(stuck);
        assert!(queue.turn_or_skip("stuck", false).await.is_some());
    }

    #[test]
    fn a_stuck_download_fails_sooner_if_it_holds_up_another_registry() {
        let queue = PullQueue::default();
        let ([mut stuck, mut behind], at) = two(&queue, ["a", "b"]);
        stuck.record(message("Downloading", 7), at(0));
        stuck.record(message("Downloading", 7), at(200));
        assert!(stuck.check(at(299)).is_ok() && stuck.check(at(300)).is_err(), "a repeated message is no progress");
        behind.record(message("Waiting", 0), at(100));
        assert!(stuck.check(at(160)).is_err() && behind.check(at(160)).is_ok());
    }
}
