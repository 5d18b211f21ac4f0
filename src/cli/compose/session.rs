//! The surroundings of a command that changes a cluster: its API, this machine's agent and its Docker.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde_json::Value;

use skein_client::Client;
use skein_compose::convert::Target;
use skein_compose::load::Options;
use skein_config::Settings;
use skein_deploy::compose::objects;
use skein_deploy::compose::source::read_bounded;
use skein_deploy::compose::target::describe;
use skein_object::typed;
use skein_pki::node_dir;
use skein_runtime::docker::local::LocalDocker;

use super::args::ProjectArgs;
use crate::connection::ConnectionArgs;

/// The largest Compose file that is read from standard input.
const MAX_STDIN_BYTES: usize = 16 << 20;

/// The kernel's identifier of this boot, which a node on this machine reports too.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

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

/// Returns the loader's options for the command line and the environment of this process.
///
/// # Errors
/// Fails if the working directory or standard input is unreadable.
pub fn options(args: &ProjectArgs) -> anyhow::Result<Options> {
    let reads_stdin = args.file.iter().any(|file| file == Path::new("-"));
    let stdin = reads_stdin.then(|| read_bounded(&mut io::stdin(), MAX_STDIN_BYTES));
    Ok(Options {
        files: args.file.clone(),
        stdin: stdin.transpose().context("failed to read standard input")?,
        project_name: args.project_name.clone().filter(|name| !name.is_empty()),
        project_dir: args.project_directory.clone(),
        profiles: args.profile.clone(),
        env_files: args.env_file.clone(),
        all_resources: args.all_resources,
        ..options_here()?
    })
}

/// Returns the loader's options for the working directory and the environment of this process.
///
/// # Errors
/// Fails if the working directory is unreadable.
pub fn options_here() -> anyhow::Result<Options> {
    let working_dir = working_dir().context("failed to find the working directory")?;
    let mut options = Options { working_dir, ..Options::default() };
    for (name, value) in std::env::vars_os() {
        options.environment.insert(name.to_string_lossy().into(), value.to_string_lossy().into());
    }
    Ok(options)
}

/// Returns the working directory as the shell shows it, since a symbolic link's name names the project in Compose.
fn working_dir() -> io::Result<PathBuf> {
    let real = std::env::current_dir()?;
    let is_same = |dir: &PathBuf| dir.is_absolute() && dir.canonicalize().is_ok_and(|dir| dir == real);
    let shown = std::env::var_os("PWD").map(PathBuf::from).filter(is_same);
    Ok(shown.unwrap_or(real))
}

/// Returns the node that runs on this machine. Containers and network namespaces share a kernel, so it must also be the
/// one in `data_dir`, or have an address that this process has.
pub fn local_node(nodes: &[Value], data_dir: &Path) -> Option<String> {
    let boot_id = std::fs::read_to_string(BOOT_ID).ok()?;
    let boot_of = |node| typed::Node::of(node).status().node_info().boot_id();
    let candidates = || nodes.iter().filter(|node| boot_of(*node) == Some(boot_id.trim()));
    candidates().next()?;
    let identity = node_dir::identity(data_dir).ok();
    let by_name = candidates().find(|node| identity.as_ref().is_some_and(|own| own.name == objects::name(node)));
    let is_own = |address: IpAddr| UdpSocket::bind((address, 0)).is_ok();
    let by_address = || candidates().find(|node| describe(node).addresses.into_iter().any(is_own));
    by_name.or_else(by_address).map(|node| objects::name(node).to_owned())
}
