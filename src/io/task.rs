//! Starts Tokio tasks from boxed work.
//!
//! Tokio compiles its task machinery again for each type of future, which adds about 6 KB to the binary for each call
//! of `tokio::spawn`. Boxed futures with the same output share one copy, for one more allocation.

use std::any::Any;
use std::ops::Deref;

use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::task::TaskTracker;

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(work.boxed())
}

/// Runs `work` on a thread that may block. Once started, it runs to its end even if the future is dropped.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    let result = spawn_blocking(Box::new(move || Box::new(work()))).await?;
    Ok(*result.downcast().expect("the work has returned this type"))
}

fn spawn_blocking(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> JoinHandle<Box<dyn Any + Send>> {
    tokio::task::spawn_blocking(work)
}

/// A [`TaskTracker`] that boxes its futures.
#[derive(Clone, Debug, Default)]
pub struct Tasks(TaskTracker);

impl Tasks {
    /// Like [`TaskTracker::spawn`].
    pub fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.0.spawn(work.boxed())
    }

    /// Like [`TaskTracker::spawn_on`].
    pub fn spawn_on<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
        runtime: &Handle,
    ) -> JoinHandle<T> {
        self.0.spawn_on(work.boxed(), runtime)
    }
}

impl Deref for Tasks {
    type Target = TaskTracker;

    fn deref(&self) -> &TaskTracker {
        &self.0
    }
}
