//! The parts of the agent that sources need.

use std::path::PathBuf;
use std::sync::Arc;

use skein_api::Api;
use skein_handle::Handle;

/// A trusted node.
#[derive(Clone)]
pub struct Context {
    /// Its API.
    pub api: Arc<Api>,
    /// Its event loop.
    pub handle: Handle,
    /// Its name.
    pub node: String,
    /// Its data directory.
    pub data: PathBuf,
}
