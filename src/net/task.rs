//! Spawns tasks as one type, since tokio's code for each further type takes about 7 kB.

use futures_util::FutureExt;
use tokio::task::JoinHandle;

/// Spawns `work` and discards its output.
#[allow(clippy::disallowed_methods)]
pub fn spawn(work: impl Future + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(work.map(drop).boxed())
}
