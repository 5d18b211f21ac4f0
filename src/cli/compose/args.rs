//! The command line of `agent compose`, with the flags of `docker compose`.

use std::path::PathBuf;

use crate::connection::ConnectionArgs;

/// The arguments of `agent compose`.
#[derive(clap::Args)]
pub struct Args {
    /// The flags that choose the project.
    #[command(flatten)]
    pub project: ProjectArgs,
    /// Show what `up`, `down` or `eject` would change, and change nothing
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// When to colour the prefixes of logs
    #[arg(long, value_name = "WHEN", value_parser = ["never", "always", "auto"])]
    pub ansi: Option<String>,
    /// With `quiet`, print only warnings and errors. The other types are all plain lines
    #[arg(long, value_name = "TYPE", value_parser = ["auto", "tty", "plain", "quiet"])]
    pub progress: Option<String>,
    /// Accepted without effect: `deploy` always applies
    #[arg(long, hide = true)]
    pub compatibility: bool,
    /// Accepted without effect: the nodes start the containers
    #[arg(long, hide = true, allow_negative_numbers = true)]
    pub parallel: Option<i32>,
    /// The flags that choose the cluster.
    #[command(flatten)]
    pub connection: ConnectionArgs,
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// The flags that choose a project.
#[derive(clap::Args)]
pub struct ProjectArgs {
    /// A Compose file, or - for standard input; later ones override earlier ones [default: compose.yaml or
    /// docker-compose.yml here or in a parent directory, with its override file]
    #[arg(short, long)]
    pub file: Vec<PathBuf>,
    /// The project's name, which names its namespace [default: the file's `name`, or else its directory's]
    #[arg(short, long, value_name = "NAME")]
    pub project_name: Option<String>,
    /// The directory that relative paths start from [default: that of the first file]
    #[arg(long, value_name = "DIR")]
    pub project_directory: Option<PathBuf>,
    /// Enable a profile
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// A file with variables [default: .env in the project directory]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Include networks, volumes, secrets and configs that no service uses
    #[arg(long)]
    pub all_resources: bool,
}

/// The subcommands.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create or update the project's objects, and start its services
    ///
    /// Checks everything before it writes anything, and changes only what has changed. Without -d it follows the logs,
    /// and Ctrl-C stops the services.
    Up(Up),
    /// Remove the project's services; their data stays unless you pass -v
    Down(Down),
    /// Hand the project back to this machine's Docker, with its present data and images
    ///
    /// Shows a plan, stops the services, sets Docker's old data aside, and puts verified copies in its place. Then
    /// `docker compose up -d` starts the project. It can be interrupted and repeated.
    Eject(super::eject::Eject),
    /// Write what was edited in the browser into the project's folder
    ///
    /// Replaces the edited Compose files, and changes the edited lines of .env. The former files stay beside them.
    Save(super::save::Save),
    /// List the project's containers
    Ps(Ps),
    /// Show the CPU, memory and I/O of the project's containers, on all machines
    Stats(super::stats::Stats),
    /// Show the output of the project's containers
    Logs(Logs),
    /// Run a command in a service's container
    Exec(Exec),
    /// Run a command in a new container of a service, with its volumes and networks
    Run(super::run::Run),
    /// Copy files to or from a service's container
    ///
    /// If the service is stopped, or its image has no sh and tar, the path must be on a volume.
    Cp(super::cp::Cp),
    /// List the cluster's projects
    Ls(super::ls::Ls),
    /// Replace the pods of services, without applying changes to the files
    Restart(Restart),
    /// Remove the pods of services until `start` or `up`
    Stop(Stop),
    /// Start stopped or exited services
    Start(Start),
    /// Pull the services' images again on their nodes; `up` then restarts the services whose image has changed
    Pull(Pull),
    /// Build images on this machine's Docker and push them to the cluster
    Build(Build),
    /// End the findings of `agent why` about the project's data that is left behind, and about Docker's containers beside it
    Acknowledge,
    /// Store the value of an `external` secret or config
    Provide(super::provide::Args),
    /// Stop waiting for containers that do not end, such as those on a machine that is off
    ///
    /// Their services can then start elsewhere. If the machine is only cut off, the old containers may go on running.
    Abandon(super::abandon::Args),
    /// Print the certificate of the cluster's CA, which signs for the project's private host names
    Ca,
    /// Print the project with its files merged and its variables resolved
    Config(Config),
    /// Print the Kubernetes objects that `up` would apply
    ///
    /// Needs no cluster. On a node, or with --kubeconfig, --context or --data, it reads the cluster's nodes and the
    /// project's earlier placement, as `up` does.
    Convert(Convert),
}

/// The arguments of `up`.
#[derive(clap::Args, Default)]
pub struct Up {
    /// The services, with those that they depend on [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Return once the containers have started
    #[arg(short, long)]
    pub detach: bool,
    /// The flags that wait for health.
    #[command(flatten)]
    pub wait: Wait,
    /// Take the project over from this machine's Docker, with the data of its volumes
    #[arg(long, conflicts_with = "services")]
    pub adopt: bool,
    /// Adopt this project of Docker's too, as when they share a network; if one fails, all go back
    #[arg(long, value_name = "PROJECT", requires = "adopt")]
    pub with: Vec<String>,
    /// Build images even if they exist
    #[arg(long, conflicts_with = "no_build")]
    pub build: bool,
    /// Do not build images
    #[arg(long)]
    pub no_build: bool,
    /// Override the services' pull_policy
    #[arg(long, value_name = "POLICY", value_parser = ["always", "missing", "never", "policy"])]
    pub pull: Option<String>,
    /// First try the update on a sealed copy of the app's data; with if-possible, go on where that cannot be judged
    #[arg(long, value_name = "WHEN", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = ["true", "if-possible"], conflicts_with_all = ["adopt", "no_rehearse"])]
    pub rehearse: Option<String>,
    /// Rehearse even if this update has been rehearsed before
    #[arg(long, conflicts_with_all = ["adopt", "no_rehearse"])]
    pub rehearse_again: bool,
    /// Do not rehearse, whatever x-skein.rehearse says
    #[arg(long)]
    pub no_rehearse: bool,
    /// Replace pods even if nothing has changed
    #[arg(long, conflicts_with = "no_recreate")]
    pub force_recreate: bool,
    /// Replace the pods of the services that the named ones depend on
    #[arg(long, conflicts_with = "no_recreate")]
    pub always_recreate_deps: bool,
    /// Leave existing services as they are, even if they have changed
    #[arg(long)]
    pub no_recreate: bool,
    /// Leave out the services that the named ones depend on
    #[arg(long)]
    pub no_deps: bool,
    /// Remove the services that are not in the files
    #[arg(long)]
    pub remove_orphans: bool,
    /// Set the number of a service's pods
    #[arg(long, value_name = "SERVICE=NUM", value_parser = parse_scale)]
    pub scale: Vec<(String, u32)>,
    /// The time that containers get to exit when they are stopped or removed [default: their stop_grace_period]
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u32>,
    /// Stop all services when a container exits
    #[arg(long, conflicts_with_all = ["detach", "wait"])]
    pub abort_on_container_exit: bool,
    /// Stop all services when a container fails
    #[arg(long, conflicts_with_all = ["detach", "wait", "abort_on_container_exit"])]
    pub abort_on_container_failure: bool,
    /// Exit with this service's exit code; implies --abort-on-container-exit
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["detach", "wait"])]
    pub exit_code_from: Option<String>,
    /// Follow only this service's logs
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["detach", "attach_dependencies"])]
    pub attach: Vec<String>,
    /// Do not follow this service's logs
    #[arg(long, value_name = "SERVICE")]
    pub no_attach: Vec<String>,
    /// Also follow the logs of the services that the named ones depend on
    #[arg(long)]
    pub attach_dependencies: bool,
    /// The flags that format logs.
    #[command(flatten)]
    pub prefix: Prefix,
    /// Show timestamps in logs
    #[arg(long)]
    pub timestamps: bool,
    /// Send this file of a path that is a claim, even if the app has changed it; the app's version stays beside it
    #[arg(long, value_name = "FILE")]
    pub overwrite: Vec<PathBuf>,
    /// Do not ask before giving up writes, or files that were entered in the browser
    #[arg(short, long, action = clap::ArgAction::Count)]
    pub yes: u8,
    /// Accepted without effect: pulls print no progress
    #[arg(long, hide = true, alias = "quiet-build", action = clap::ArgAction::Count)]
    pub quiet_pull: u8,
}

/// The flags of `up` and `start` that wait for health.
#[derive(clap::Args, Default)]
pub struct Wait {
    /// Return once the services are running and healthy, and an update with rollbacks has passed its watch period
    #[arg(long)]
    pub wait: bool,
    /// Fail if the services take longer than this
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u32>,
}

/// The flags that format the prefix of a log line.
#[derive(clap::Args, Default)]
pub struct Prefix {
    /// Do not colour the prefixes of logs
    #[arg(long)]
    pub no_color: bool,
    /// Do not prefix log lines with the container's name
    #[arg(long)]
    pub no_log_prefix: bool,
}

/// The arguments of `down`.
#[derive(clap::Args)]
pub struct Down {
    /// The services and their time to exit.
    #[command(flatten)]
    pub stop: Stopping,
    /// Also delete the project's volumes with their data, but not external ones
    #[arg(short, long, alias = "volume")]
    pub volumes: bool,
    /// Also remove the services that are not in the files
    #[arg(long)]
    pub remove_orphans: bool,
    /// Do not ask before deleting data that has no trash
    #[arg(short, long)]
    pub yes: bool,
    /// Accepted with a warning: the nodes delete unused images by themselves
    #[arg(long, hide = true, value_parser = ["local", "all"])]
    pub rmi: Option<String>,
}

/// The arguments of `stop`.
#[derive(clap::Args)]
pub struct Stop {
    /// The services and their time to exit.
    #[command(flatten)]
    pub stop: Stopping,
    /// Do not ask before deleting the anonymous volumes of a service with several replicas
    #[arg(short, long)]
    pub yes: bool,
}

/// The arguments of each command that stops containers.
#[derive(clap::Args)]
pub struct Stopping {
    /// The services [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// The time that containers get to exit, if it is less than their stop_grace_period
    #[arg(short, long, value_name = "SECONDS")]
    pub timeout: Option<u32>,
}

/// The arguments of `start`.
#[derive(clap::Args)]
pub struct Start {
    /// The services [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// The flags that wait for health.
    #[command(flatten)]
    pub wait: Wait,
    /// Do not ask before deleting the anonymous volumes of a service with several replicas
    #[arg(short, long)]
    pub yes: bool,
}

/// The arguments of `restart`.
#[derive(clap::Args)]
pub struct Restart {
    /// The services and their time to exit.
    #[command(flatten)]
    pub stop: Stopping,
    /// Do not restart the services that depend on these with `restart: true`
    #[arg(long)]
    pub no_deps: bool,
    /// Do not ask before giving up the writes of an unfinished update, or the anonymous volumes of replicas
    #[arg(short, long)]
    pub yes: bool,
}

/// The arguments of `ps`.
#[derive(clap::Args)]
pub struct Ps {
    /// The services [default: all]
    #[arg(id = "names", value_name = "SERVICE")]
    pub names: Vec<String>,
    /// Also list exited containers and stopped services
    #[arg(short, long)]
    pub all: bool,
    /// `table`, `json`, or a template of fields such as '{{.Service}} {{.State}}'
    #[arg(long, default_value = "table")]
    pub format: String,
    /// Print only the pods' names
    #[arg(short, long)]
    pub quiet: bool,
    /// Print only the services' names
    #[arg(long)]
    pub services: bool,
    /// List only the containers in this state
    #[arg(long, value_parser = STATES)]
    pub status: Vec<String>,
    /// The same as --status
    #[arg(long, value_name = "status=STATUS", value_parser = parse_filter)]
    pub filter: Option<String>,
    /// Whether to list the services that are not in the files
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub orphans: Option<bool>,
    /// Accepted without effect: nothing is truncated
    #[arg(long, hide = true)]
    pub no_trunc: bool,
}

/// The states of a container in Docker.
const STATES: [&str; 7] = ["created", "running", "restarting", "removing", "exited", "paused", "dead"];

/// The arguments of `logs`.
#[derive(clap::Args)]
pub struct Logs {
    /// The services [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Follow the logs, also those of pods that start later
    #[arg(short, long)]
    pub follow: bool,
    /// Show only this replica, counted from 1
    #[arg(long, value_name = "NUM")]
    pub index: Option<usize>,
    /// The flags that format the prefix.
    #[command(flatten)]
    pub prefix: Prefix,
    /// Start at a time, such as 2026-01-02T13:23:37Z, or a duration ago, such as 42m
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// End at a time, or a duration ago
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// The number of lines from the end of each container's log
    #[arg(short = 'n', long, value_name = "NUM", default_value = "all", allow_negative_numbers = true)]
    pub tail: String,
    /// Show timestamps
    #[arg(short, long)]
    pub timestamps: bool,
}

/// The arguments of `exec`.
#[derive(clap::Args)]
pub struct Exec {
    /// Run the command in the background; needs sh in the image
    #[arg(short, long)]
    pub detach: bool,
    /// Set a variable; needs env in the image
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Use this replica, counted from 1
    #[arg(long, value_name = "NUM")]
    pub index: Option<usize>,
    /// Do not allocate a terminal [default: allocate one if standard input and output are terminals]
    #[arg(short = 'T', long, alias = "no-TTY")]
    pub no_tty: bool,
    /// Run the command as this user; needs a container that runs as root, with gosu, su-exec or su
    #[arg(short, long)]
    pub user: Option<String>,
    /// Run the command in this directory; needs sh in the image
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Whether to pass standard input on
    #[arg(short, long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub interactive: Option<bool>,
    /// Accepted without effect, since it is the default
    #[arg(short, long, hide = true)]
    pub tty: bool,
    /// The service, the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    pub words: Vec<String>,
}

/// The arguments of `pull`.
#[derive(clap::Args)]
pub struct Pull {
    /// The services [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Skip the services that have `build`
    #[arg(long)]
    pub ignore_buildable: bool,
    /// Succeed even if an image cannot be pulled
    #[arg(long)]
    pub ignore_pull_failures: bool,
    /// Also pull for the services that the named ones depend on
    #[arg(long)]
    pub include_deps: bool,
    /// With `missing`, pull only where a node lacks the image
    #[arg(long, value_parser = ["missing", "always"])]
    pub policy: Option<String>,
    /// Print only warnings and errors
    #[arg(short, long)]
    pub quiet: bool,
}

/// The arguments of `build`.
#[derive(clap::Args)]
pub struct Build {
    /// The services [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Set a build argument
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub build_arg: Vec<String>,
    /// Do not use the build cache
    #[arg(long)]
    pub no_cache: bool,
    /// Pull newer base images
    #[arg(long)]
    pub pull: bool,
    /// Also build the services that the named ones depend on
    #[arg(long)]
    pub with_dependencies: bool,
    /// Accepted without effect
    #[arg(short, long, hide = true)]
    pub quiet: bool,
}

/// The arguments of `config`.
#[derive(clap::Args)]
pub struct Config {
    /// The services, with those that they depend on [default: all]
    #[arg(id = "names", value_name = "SERVICE")]
    pub names: Vec<String>,
    /// The flags that choose the format and the file.
    #[command(flatten)]
    pub output: Output,
    /// Print the services' names
    #[arg(long)]
    pub services: bool,
    /// Print the volumes' names
    #[arg(long)]
    pub volumes: bool,
    /// Print the networks' names
    #[arg(long)]
    pub networks: bool,
    /// Print the profiles' names
    #[arg(long)]
    pub profiles: bool,
    /// Print the images' names
    #[arg(long)]
    pub images: bool,
    /// Print the variables that interpolation sees
    #[arg(long)]
    pub environment: bool,
    /// Leave variables as they are written
    #[arg(long)]
    pub no_interpolate: bool,
    /// Add no defaults
    #[arg(long)]
    pub no_normalize: bool,
    /// Leave relative paths as they are written
    #[arg(long)]
    pub no_path_resolution: bool,
    /// Accept references to services and resources that are not defined
    #[arg(long)]
    pub no_consistency: bool,
    /// Do not read the services' env_file
    #[arg(long)]
    pub no_env_resolution: bool,
}

/// The arguments of `convert`.
#[derive(clap::Args)]
pub struct Convert {
    /// The services, with those that they depend on [default: all]
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
    /// The flags that choose the format and the file.
    #[command(flatten)]
    pub output: Output,
    /// Ask no cluster, and convert as on a machine that is not a node
    #[arg(long)]
    pub offline: bool,
    /// Ask no cluster, and convert as on this node
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
}

/// The flags of `config` and `convert` that choose the format and the file.
#[derive(clap::Args)]
pub struct Output {
    /// Output format
    #[arg(long, default_value = "yaml", value_parser = ["yaml", "json"])]
    pub format: String,
    /// Write to a file that only you can read, instead of standard output
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Only check the project
    #[arg(short, long)]
    pub quiet: bool,
}

fn parse_scale(text: &str) -> Result<(String, u32), &'static str> {
    let parsed = text.split_once('=').and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)));
    parsed.ok_or("expected SERVICE=NUM, such as web=3")
}

fn parse_filter(text: &str) -> Result<String, String> {
    let state = text.strip_prefix("status=").filter(|state| STATES.contains(state));
    state.map(str::to_owned).ok_or_else(|| format!("expected status= and one of {}", STATES.join(", ")))
}
