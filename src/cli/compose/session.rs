//! The surroundings of a command that changes a cluster: its API, this machine's agent and its Docker.

use std::path::PathBuf;

use skein_compose::convert::Target;
use skein_compose::load::Options;
use skein_runtime::docker::local::LocalDocker;

use crate::client::Client;

/// The inputs of a command, apart from its own flags.
pub struct Session {
    /// The cluster's API.
    pub client: Client,
    /// The options that load the project.
    pub options: Options,
    /// The data directory of this machine's agent, if it has one.
    pub data_dir: PathBuf,
    /// The Docker socket of this machine's agent, if it has one.
    pub docker_socket: PathBuf,
    /// Whether nothing may be changed.
    pub dry_run: bool,
    /// Whether the prefixes of logs are coloured.
    pub colour: bool,
}

impl Session {
    /// Returns the caller's Docker.
    pub fn docker(&self, target: &Target) -> LocalDocker {
        LocalDocker::find(target.local_node.as_ref().map(|_| self.docker_socket.as_path()))
            .on_node(target.local_node.is_some())
    }
}
