//! The parts of the agent that sources need.

use std::path::PathBuf;
use std::sync::Arc;

use skein_api::Api;
use skein_handle::Handle;
use skein_sources::Source;

use crate::git::Repository;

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

impl Context {
    /// Returns the repository of a source, with this node's cache of it.
    pub fn repository(&self, source: &Source) -> Repository {
        Repository::new(self.cache(&source.name), source.remote.clone())
    }

    pub(crate) fn cache(&self, source: &str) -> PathBuf {
        self.data.join("git").join(source)
    }
}
