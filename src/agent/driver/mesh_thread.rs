//! The thread that runs the mesh, the light probes of pods, and the event loop while that is idle.
//!
//! A heartbeat and its answer pass through five tasks. On the worker pool such a chain wakes other threads, which costs
//! more than the work itself. Here it takes one wakeup.

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// A single-threaded runtime, which stops when this is dropped. Its tasks must not block.
pub struct MeshThread {
    /// Spawns tasks on the thread.
    pub runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl MeshThread {
    /// Starts the thread.
    ///
    /// # Errors
    /// Fails if the process has no thread or file descriptor left.
    pub fn start() -> std::io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        std::thread::Builder::new().name("mesh".into()).spawn(move || runtime.block_on(stopped))?;
        Ok(Self { runtime: handle, _stop: stop })
    }
}
