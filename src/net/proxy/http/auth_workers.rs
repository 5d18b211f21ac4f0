//! Runs slow credential checks on other threads, taking turns among clients and among the guards that they ask.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum time for which a check waits for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of queues over which clients, and guards, are spread.
const LANES: usize = 64;

/// Limits the checks that run at once.
static THREADS: Semaphore = Semaphore::const_new(2);
static CLIENTS: [Semaphore; LANES] = [const { Semaphore::const_new(1) }; LANES];
static GUARDS: [Semaphore; LANES] = [const { Semaphore::const_new(1) }; LANES];

/// The right to run one check.
pub(super) struct Turn([SemaphorePermit<'static>; 3]);

impl Turn {
    /// Waits for a turn. Each client and each guard has one check in the next queue, so a flood of guesses delays
    /// others by one check at a time. Fails with 503 if the wait is too long.
    pub async fn wait(client: IpAddr, guard: &str) -> Result<Self, u16> {
        static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let [client, guard] = [HASHER.hash_one(client), HASHER.hash_one(guard)].map(|hash| hash as usize % LANES);
        let permits = async {
            Some([
                CLIENTS[client].acquire().await.ok()?,
                GUARDS[guard].acquire().await.ok()?,
                THREADS.acquire().await.ok()?,
            ])
        };
        tokio::time::timeout(QUEUE_TIMEOUT, permits).await.ok().flatten().map(Self).ok_or(503)
    }

    /// Runs `check`. The turn lasts until it returns, even if the client has left.
    pub async fn run<T: Send + 'static>(self, check: impl FnOnce() -> T + Send + 'static) -> Result<T, u16> {
        let task = tokio::task::spawn_blocking(move || {
            let _permits = self.0;
            check()
        });
        task.await.or(Err(500))
    }
}
