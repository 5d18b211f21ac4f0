//! Chooses the cluster and user for commands that also work away from a node.

use std::path::{Path, PathBuf};

use anyhow::Context as _;

use skein_config::{self as config, Settings};

use super::client::Client;
use super::client_config::ClientConfig;
use super::kubeconfig;

/// The arguments that select a cluster and a user.
#[derive(clap::Args)]
pub struct ConnectionArgs {
    /// The kubeconfig file [default: $KUBECONFIG, then this node's own, then ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig context to use
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    /// Use the kubeconfig of the agent with this data directory
    #[arg(long, global = true, value_name = "DIR", conflicts_with = "kubeconfig")]
    data: Option<PathBuf>,
}

impl ConnectionArgs {
    /// Creates the client. `settings_file` is the argument of `--config`.
    ///
    /// # Errors
    /// Fails if there is no usable kubeconfig.
    pub fn client(&self, settings_file: Option<PathBuf>) -> anyhow::Result<Client> {
        Client::new(ClientConfig::load(&self.files(settings_file)?, self.context.as_deref())?)
    }

    /// Returns the data directory of this machine's agent, whether or not there is one.
    ///
    /// # Errors
    /// Fails if `settings_file` is unreadable.
    pub fn data_dir(&self, settings_file: Option<PathBuf>) -> anyhow::Result<PathBuf> {
        self.data.clone().map_or_else(|| data_dir(settings_file), Ok)
    }

    /// Whether the command line names a cluster.
    pub fn is_explicit(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some() || self.data.is_some()
    }

    fn files(&self, settings_file: Option<PathBuf>) -> anyhow::Result<Vec<PathBuf>> {
        if let Some(file) = &self.kubeconfig {
            return Ok(vec![file.clone()]);
        }
        if let Some(dir) = &self.data {
            return of_node(dir);
        }
        if let Some(list) = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
            // kubectl skips the files of this list that do not exist.
            let files: Vec<_> = std::env::split_paths(&list).filter(|file| file.exists()).collect();
            anyhow::ensure!(!files.is_empty(), "KUBECONFIG names no file that exists: {}", list.display());
            return Ok(files);
        }
        let home = std::env::home_dir().map(|home| home.join(".kube/config")).filter(|file| file.exists());
        of_node(&data_dir(settings_file)?).or_else(|error| {
            home.map(|file| vec![file]).ok_or(error).context("found no kubeconfig; pass one with --kubeconfig")
        })
    }
}

fn of_node(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    kubeconfig::read(dir).map(|_| vec![dir.join("kubeconfig")])
}

fn data_dir(settings_file: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let settings = match settings_file {
        Some(file) => Settings::read(&file)?,
        // Only root may be able to read the default file.
        None => Settings::read(Path::new(config::FILE)).unwrap_or_default(),
    };
    Ok(std::env::var_os("SKEIN_DATA").map(PathBuf::from).or(settings.data).unwrap_or_else(|| config::DATA.into()))
}
