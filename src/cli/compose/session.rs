//! The surroundings of a command that changes a cluster: its API, this machine's agent and its Docker.

use std::path::{Path, PathBuf};

use skein_client::Client;
use skein_compose::convert::Target;
use skein_compose::load::Options;
use skein_config::Settings;
use skein_runtime::docker::local::LocalDocker;

use crate::connection::ConnectionArgs;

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
    /// Creates a session that makes changes, and prints no colours.
    pub fn connect(args: &ConnectionArgs, options: Options, settings_file: Option<PathBuf>) -> anyhow::Result<Self> {
        // Only root may be able to read the default file.
        let settings = Settings::read(settings_file.as_deref().unwrap_or(Path::new(skein_config::FILE)));
        Ok(Self {
            client: args.client(settings_file.clone())?,
            options,
            data_dir: args.data_dir(settings_file)?,
            docker_socket: settings.ok().and_then(|it| it.docker).unwrap_or_else(|| skein_config::DOCKER.into()),
            dry_run: false,
            colour: false,
        })
    }

    /// Returns the caller's Docker.
    pub fn docker(&self, target: &Target) -> LocalDocker {
        LocalDocker::find(target.local_node.as_ref().map(|_| self.docker_socket.as_path()))
            .on_node(target.local_node.is_some())
    }
}
