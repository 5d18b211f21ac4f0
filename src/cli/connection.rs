//! Chooses the cluster and user for commands that also work away from a node.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};

use skein_client::Client;
use skein_client::ClientConfig;
use skein_config::{self as config, Settings};
use skein_pki::node_dir;

use super::agent::Agent;
use super::words;

const NEEDS_NODE: &str = "this command does not work through a kubeconfig: run it as root on a node";

/// The arguments that select a cluster and a user.
#[derive(clap::Args)]
pub struct ConnectionArgs {
    /// The kubeconfig file [default: $KUBECONFIG, then this node's own, then ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig context to use
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    /// Use the agent with this data directory [default: $SKEIN_DATA, then /var/lib/skein]
    #[arg(long, global = true, value_name = "DIR", conflicts_with = "kubeconfig")]
    data: Option<PathBuf>,
}

impl ConnectionArgs {
    /// Creates the arguments for a command that has its own `--data`.
    pub fn new(kubeconfig: Option<PathBuf>, context: Option<String>, data: Option<PathBuf>) -> Self {
        // That flag also takes its value from the environment, which does not rule out a kubeconfig.
        let data = data.filter(|dir| std::env::var_os("SKEIN_DATA").is_none_or(|set| set != dir.as_os_str()));
        Self { kubeconfig, context, data }
    }

    /// Creates the client. `settings_file` is the argument of `--config`.
    ///
    /// # Errors
    /// Fails if there is no usable kubeconfig.
    pub fn client(&self, settings_file: Option<PathBuf>) -> anyhow::Result<Client> {
        let client = Client::new(ClientConfig::load(&self.files(settings_file)?, self.context.as_deref())?)?;
        words::load(|| Ok(client.detached()));
        Ok(client)
    }

    /// Chooses the agent of a command that administers. On a node that is its own, whatever `$KUBECONFIG` says.
    ///
    /// # Errors
    /// Fails if the settings or the kubeconfig are unusable.
    pub fn agent(&self, settings_file: Option<PathBuf>) -> anyhow::Result<Agent> {
        let dir = self.checked_data_dir(settings_file.clone())?;
        let is_remote = self.names_kubeconfig() || (self.data.is_none() && is_away(&dir));
        if is_remote {
            return Ok(Agent::Remote(self.client(settings_file)?));
        }
        node_dir::ensure_accessible(&dir)?;
        let agent = Agent::Local(dir);
        words::load(|| agent.client());
        Ok(agent)
    }

    /// Returns the data directory, for a command that works only on a node.
    ///
    /// # Errors
    /// Fails if the user means the cluster of a kubeconfig.
    pub fn node_dir(&self, settings_file: Option<PathBuf>) -> anyhow::Result<PathBuf> {
        anyhow::ensure!(!self.names_kubeconfig(), "{NEEDS_NODE}, without --kubeconfig and --context");
        let dir = require_node(self.checked_data_dir(settings_file)?)?;
        words::load(|| Agent::Local(dir.clone()).client());
        Ok(dir)
    }

    fn names_kubeconfig(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some()
    }

    /// Fails on malformed settings, which could make a node look like a machine that is none.
    fn checked_data_dir(&self, settings_file: Option<PathBuf>) -> anyhow::Result<PathBuf> {
        self.data_dir(settings_file.or_else(|| std::fs::File::open(config::FILE).ok().map(|_| config::FILE.into())))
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
            ensure_permitted(file, probe)?;
            return Ok(vec![file.clone()]);
        }
        if let Some(dir) = &self.data {
            return of_node(dir);
        }
        if let Some(list) = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
            return listed(&list, probe);
        }
        of_node(&data_dir(settings_file)?).or_else(|error| {
            let file = in_home().ok_or_else(|| anyhow!("{error:#}. For a cluster elsewhere, pass --kubeconfig"))?;
            Ok(vec![file])
        })
    }
}

/// Returns the files of `$KUBECONFIG`. kubectl skips those that do not exist.
fn listed(list: &OsStr, probe: Probe) -> anyhow::Result<Vec<PathBuf>> {
    let (files, unseen): (Vec<_>, Vec<_>) = std::env::split_paths(list).partition(|file| file.exists());
    // A file in a closed directory looks like one that does not exist.
    let needed = if files.is_empty() { &unseen } else { &files };
    needed.iter().try_for_each(|file| ensure_permitted(file, probe))?;
    anyhow::ensure!(!files.is_empty(), "KUBECONFIG names no file that exists: {}", list.display());
    Ok(files)
}

/// Asks whether a file may be read.
type Probe = fn(&Path) -> nix::Result<()>;

/// Does not open the file, which may be a pipe.
fn probe(file: &Path) -> nix::Result<()> {
    access(file, AccessFlags::R_OK)
}

fn ensure_permitted(file: &Path, probe: Probe) -> anyhow::Result<()> {
    anyhow::ensure!(
        probe(file) != Err(Errno::EACCES),
        "you may not read the kubeconfig {}: run the command with sudo, and name the file with --kubeconfig",
        file.display()
    );
    Ok(())
}

/// Passes a data directory on, unless the user has a kubeconfig in its place.
///
/// # Errors
/// Says where to run the command. Advice to start an agent here would lead to a second cluster.
pub fn require_node(dir: PathBuf) -> anyhow::Result<PathBuf> {
    anyhow::ensure!(!is_away(&dir), "{NEEDS_NODE} (found no agent's data in {})", dir.display());
    node_dir::ensure_accessible(&dir)?;
    Ok(dir)
}

/// Returns whether the user has a kubeconfig, and `dir` is missing or empty.
fn is_away(dir: &Path) -> bool {
    let has_kubeconfig = match std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        // A node's own is missing until its agent has started.
        Some(list) => std::env::split_paths(&list).any(|file| !file.starts_with(dir)),
        None => in_home().is_some(),
    };
    // Whoever forgets sudo on a node must not act on the cluster of some other kubeconfig.
    let is_missing = |error: std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
    has_kubeconfig && std::fs::read_dir(dir).map_or_else(is_missing, |mut entries| entries.next().is_none())
}

fn in_home() -> Option<PathBuf> {
    std::env::home_dir().map(|home| home.join(".kube/config")).filter(|file| file.exists())
}

fn of_node(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    node_dir::kubeconfig(dir).map(|_| vec![dir.join("kubeconfig")])
}

fn data_dir(settings_file: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let settings = match settings_file {
        Some(file) => Settings::read(&file)?,
        // Only root may be able to read the default file.
        None => Settings::read(Path::new(config::FILE)).unwrap_or_default(),
    };
    Ok(std::env::var_os("SKEIN_DATA").map(PathBuf::from).or(settings.data).unwrap_or_else(|| config::DATA.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubeconfig_that_may_not_be_read_is_not_called_missing() {
        let error = |list: &str, probe: Probe| listed(OsStr::new(list), probe).unwrap_err().to_string();
        for file in ["/nonexistent/kubeconfig", "/dev/null"] {
            let text = error(file, |_| Err(Errno::EACCES));
            assert!(text.contains(&format!("may not read the kubeconfig {file}: run the command with sudo")), "{text}");
        }
        assert!(error("/nonexistent/kubeconfig", probe).contains("names no file that exists"));
    }
}
