//! The command line. Each command has a module of its own.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

// First, so that its macros apply to all other modules.
#[macro_use]
mod output;

mod access;
mod agent;
mod apps;
mod backup;
mod brief;
mod child;
mod compose;
mod connection;
mod console;
mod docker_projects;
mod doctor;
mod files;
mod findings;
mod grant;
mod help;
mod hints;
mod history;
mod image;
mod install;
mod kubeconfig;
mod log_filter;
mod logs;
#[cfg(test)]
mod loss_tests;
mod naming;
mod notify;
mod only_copies;
mod owners;
mod plans;
mod prompt;
mod protection;
mod recover;
mod rehearsal_log;
mod releases;
mod relocate;
mod repository;
mod restore;
mod rollback;
mod service_settings;
mod settings;
mod status;
mod sync;
mod tie_breaker;
mod token;
mod trash;
mod ui;
mod updates;
mod upgrade;
mod version;
mod volume;
mod what_if;
mod why;
mod words;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args as _, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use skein_config::{Config, Settings};
use skein_deploy::progress;

use connection::ConnectionArgs;

const ABOUT: &str = "A peer-to-peer, masterless container orchestrator that speaks Kubernetes";

/// Skein: a masterless container orchestrator. Every machine runs this one program.
#[derive(Parser)]
#[command(name = "agent", version, about = ABOUT, propagate_version = true, subcommand_required = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Settings file in YAML, keyed by the flag names of `agent up` [default: /etc/skein/config.yaml, if it exists]
    #[arg(long, global = true, env = "SKEIN_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// The words for a Compose app: its file's (service, volume), or Kubernetes' (Deployment, claim). With auto, a
    /// terminal gets the former and a pipe the latter
    #[arg(
        id = "vocabulary",
        long = "words",
        value_name = "WORDS",
        global = true,
        env = "SKEIN_WORDS",
        value_enum,
        default_value = "auto"
    )]
    words: words::Words,
}

#[derive(Subcommand)]
enum Command {
    /// Start this machine's agent, creating a cluster on the first run
    ///
    /// Runs in the foreground until SIGTERM or SIGINT; pods keep running after it exits. If NOTIFY_SOCKET is set
    /// (systemd's Type=notify), it reports when it is ready. Logs go to standard error, and RUST_LOG sets the level
    /// (default: info).
    Up {
        /// Create the cluster as a witness, which votes and relays but never runs pods. Needs no Docker
        #[arg(long)]
        witness: bool,
        #[command(flatten)]
        settings: Settings,
        /// Write logs as JSON, one object per line
        #[arg(long, env = "SKEIN_LOG_JSON")]
        log_json: bool,
    },
    /// Join this machine to a cluster and start its agent
    ///
    /// Get the token from `agent token create` on a member. Otherwise this works like `agent up`. For later starts, use
    /// either `agent up` or this command with the same token.
    Join {
        /// The join token. On a shared machine, pass it in the environment: other users can see arguments
        #[arg(env = "SKEIN_TOKEN", hide_env_values = true)]
        token: String,
        /// Join permanently as a witness, which votes but runs no pods, so that one of two other nodes may fail. Needs
        /// no Docker
        #[arg(long)]
        witness: bool,
        #[command(flatten)]
        settings: Settings,
        /// Write logs as JSON, one object per line
        #[arg(long, env = "SKEIN_LOG_JSON")]
        log_json: bool,
    },
    /// Install the agent as a systemd service that starts now and at every boot
    ///
    /// Without a token, creates a cluster or resumes the existing one. Settings passed as flags are added to
    /// /etc/skein/config.yaml. Unless a package has already done so, copies this program to /usr/local/bin and writes
    /// the unit file.
    Install {
        /// A join token, to join an existing cluster
        #[arg(env = "SKEIN_TOKEN", hide_env_values = true)]
        token: Option<String>,
        /// Create or join the cluster as a witness, which votes and relays but never runs pods. Needs no Docker
        #[arg(long)]
        witness: bool,
        #[command(flatten)]
        settings: Settings,
    },
    /// Remove the agent from this machine, with its pods, network and state
    ///
    /// To go on running a Compose project on Docker, with its present data, run `agent compose eject` first.
    Uninstall {
        /// Also delete the data in volumes
        #[arg(long)]
        delete_volumes: bool,
        /// Uninstall even if this machine has not left its cluster or Docker does not respond
        #[arg(long)]
        force: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        settings: Settings,
    },
    /// Upgrade all nodes to another build, one at a time, while pods keep running
    ///
    /// Trusted members are upgraded first, then workers. A node that is not healthy on the new build within a minute
    /// rolls back by itself. The upgrade stops if a trusted member fails, and continues if a worker fails.
    Upgrade {
        /// The new binaries, one per architecture, or a version to download
        #[arg(required = true, value_name = "FILE|VERSION")]
        to: Vec<PathBuf>,
        /// Base URL to download versions from [default: where this build was released]
        #[arg(long, env = "SKEIN_RELEASES", value_name = "URL")]
        releases: Option<String>,
        /// Minisign public keys or key files; a version must be signed with one of them [default: the built-in keys]
        #[arg(long, env = "SKEIN_RELEASE_KEY", value_name = "KEY|FILE", value_delimiter = ',')]
        release_key: Option<Vec<String>>,
        #[command(flatten)]
        data_dir: DataDirArgs,
    },
    /// Print a shell completion script
    Completions {
        /// The shell to generate completions for
        shell: clap_complete::Shell,
    },
    #[command(hide = true)]
    Manual {
        /// The directory to write the manual pages to
        dir: PathBuf,
    },
    #[command(hide = true, name = skein_agent::admin::upgrade::LEVEL_COMMAND)]
    Level,
    /// Manage tokens for joining machines to the cluster
    Token {
        #[command(subcommand)]
        command: token::Command,
    },
    /// Show the status of this agent and its cluster
    Status {
        #[command(flatten)]
        connection: ConnectionArgs,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: status::Format,
    },
    /// Explain the state of an app or an object, or list everything that is wrong
    ///
    /// Each answer is one sentence, then the evidence, then the command that helps. Works on any machine with a
    /// kubeconfig, within the rights of its user.
    Why(why::Args),
    /// List the apps, and whether each is safe
    ///
    /// An app is a Compose project, a Helm release, or else a namespace. Says whether it survives the loss of any one
    /// node, whether all its data is backed up, and whether an update can be undone. Works on any machine with a
    /// kubeconfig.
    Apps(apps::Args),
    /// List or copy out the files in an app's volumes, as they are now or in a backup
    ///
    /// Takes the names of the Compose file. Works while the app is stopped, and on any machine with a kubeconfig whose
    /// user may exec in the app's containers.
    Files(Box<files::Args>),
    /// Deploy apps from a git repository
    ///
    /// Each directory is an app: a Compose project, manifests, a kustomization or a chart. One whose commit fails returns
    /// to its last good one. Works on any machine with a kubeconfig.
    Sync(Box<sync::Args>),
    /// Let an app survive the loss of a node
    ///
    /// Shows a plan and asks. Then gives the app's volumes replicas, and its published ports an address that floats. In
    /// a Compose project's directory on its node, it also copies the directories that pin its services into volumes.
    Protect(Box<compose::protect::Args>),
    /// Return an app or a service to its previous version, and optionally its volumes too
    ///
    /// Says which writes that gives up, asks, and waits for the result. Works on any machine with a kubeconfig.
    Rollback(rollback::Args),
    /// Move an app with its volumes to another node
    ///
    /// Shows a plan, asks, and waits until the app runs there. No write is lost, and nothing ties the app to that node
    /// afterwards. Works on any machine with a kubeconfig.
    Move(relocate::MoveArgs),
    /// Continue an app, or all apps of a lost node, from the replicas of their volumes
    ///
    /// Says which writes that gives up and what stays down, asks, and waits until the apps run. Exits with 1 if anything
    /// stays down. Works on any machine with a kubeconfig.
    Failover(relocate::FailoverArgs),
    /// Predict the effects of losing or draining nodes, applying manifests, or scaling
    ///
    /// Runs the cluster's own admission, controllers and scheduler on a copy of its state, and changes nothing. Exits
    /// with 4 if it predicts a problem. Works on any machine with a kubeconfig, within the rights of its user.
    WhatIf(what_if::Args),
    /// Print a one-time link that logs a browser in to the web UI
    ///
    /// Works on any machine with a kubeconfig. The browser gets the rights of its user.
    Ui(ui::Args),
    /// Send a message to a webhook when a problem lasts, and when it ends
    Notify(notify::Args),
    /// List the apps whose images are outdated, and update them
    ///
    /// Covers every Compose app, and the workloads with the annotation skein.dev/update. Works on any machine with a
    /// kubeconfig, within the
    /// rights of its user.
    Updates(updates::Args),
    /// Check this machine and its network paths to the other members
    ///
    /// Changes nothing, takes at most ten seconds, and contacts only members and the addresses that you give. Works
    /// whether or not the agent runs, and before joining. Exits with 1 if it finds a problem.
    Doctor(doctor::Args),
    /// Show the agent's own log, from the systemd journal
    Logs(logs::Args),
    /// Print the version of this build, its Kubernetes version and its feature level
    Version {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: status::Format,
    },
    /// Print the cluster's admin kubeconfig
    Kubeconfig {
        #[command(flatten)]
        data_dir: DataDirArgs,
    },
    /// Write this node's copy of the cluster state to a file, or manage scheduled backups
    ///
    /// Works while the agent is running. The file contains all objects and, unless you pass --key, the key to their
    /// Secrets. Only its owner can read it; keep it that way. It contains no member keys and no CA key, and no data
    /// written by pods unless you pass --volumes.
    Backup(backup::command::Args),
    #[command(hide = true, name = skein_backup_engine::child::COMMAND)]
    BackupRunner {
        /// The agent's data directory
        dir: PathBuf,
    },
    #[command(hide = true, name = skein_deploy_sandbox::COMMAND)]
    DeployRunner {
        /// The directories in which to look for kustomize and helm
        search_path: Option<std::ffi::OsString>,
    },
    /// Restore an app, a service or a volume from a backup, or create a new cluster from one
    ///
    /// With APP, APP/NAME or KIND/NAME, restores that and what belongs to it into the running cluster, from its scheduled backups
    /// unless you name another backup. Prints its plan, asks before it changes what exists, and keeps replaced data.
    ///
    /// Otherwise creates a new cluster on this machine, which requires an empty data directory. Afterwards, start the
    /// agent with `agent up` and join other machines with a token. The old cluster's kubeconfigs, tokens and members
    /// are not valid in the new one.
    Restore(Box<restore::Args>),
    /// Show who changed which fields of an object, and when
    History {
        /// The object as KIND/NAME, such as deployment/web
        object: String,
        #[command(flatten)]
        scope: history::NamespaceArgs,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: status::Format,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    #[command(hide = true, name = skein_host::pod_fencer::COMMAND)]
    PodFencer {
        /// The directory that holds the deadline file
        dir: PathBuf,
    },
    #[command(hide = true, name = skein_volume_manager::synchronous::COMMAND)]
    VolumeHelper {
        /// The helper's role and files
        arguments: Vec<std::ffi::OsString>,
    },
    #[command(hide = true, name = skein_datapath::process::COMMAND)]
    Traffic,
    /// Revert one change to an object, as a new change
    Undo {
        /// The object as KIND/NAME, such as deployment/web
        object: String,
        /// The id of the change, as shown by `agent history`
        change: String,
        #[command(flatten)]
        args: history::UndoArgs,
        #[command(flatten)]
        scope: history::NamespaceArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Run a Docker Compose project on the cluster
    ///
    /// Takes the files and flags of `docker compose`. A project is a namespace of ordinary Kubernetes objects. Works on
    /// a node, and on any machine with a kubeconfig.
    Compose(Box<compose::Args>),
    /// Push images to the cluster, so that no registry is needed; list and remove them
    ///
    /// Works on any machine with a kubeconfig whose user has cluster-wide rights.
    Image(image::Args),
    /// Manage local volumes
    Volume {
        #[command(subcommand)]
        command: volume::Command,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Remove a drained or permanently lost machine from the cluster
    ///
    /// Its key, tokens and kubeconfig are rejected from then on, and its name and pod range become free. If it is
    /// running or comes back, it stops its pods and deletes its keys and state. If it has the only copy of some data,
    /// the command names that data first, and asks at a terminal.
    Remove {
        /// The node's name
        node: String,
        /// Treat the machine as compromised: invalidate the keys it knew, and list the Secrets it held
        #[arg(long)]
        lost: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        data_dir: DataDirArgs,
    },
    /// Remove this machine from its cluster; drain it first
    ///
    /// To keep a Compose project on this machine's Docker, with its present data, run `agent compose eject` first.
    Leave {
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        data_dir: DataDirArgs,
    },
    /// List and revoke certificates, and rotate the CA or the Secret encryption key
    Access {
        #[command(subcommand)]
        command: access::Command,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Give an app a right that its own user cannot, such as another app's host name
    ///
    /// Apps that share a host name can take over each other's paths, cookies and certificates, and one with
    /// security:privileged can take over its machine. Works on any machine with a kubeconfig.
    Grant(grant::Args),
    /// Show or set how often members probe each other
    Pace {
        /// The new pace; omit it to show the current one
        pace: Option<access::Pace>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show or change cluster-wide settings
    ///
    /// An `agent up` flag of the same name also updates the setting, when the flag is first passed or its value
    /// changes.
    Settings {
        #[command(subcommand)]
        command: settings::Command,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Recover from the permanent loss of a majority of voters
    ///
    /// Use this only when more than half of the voters will never come back. It makes this node the only voter, and the
    /// cluster then promotes new ones. Run it on a single node, a voter if any is left. Objects, the cluster id and all
    /// certificates are kept. Decisions by the other voters that never reached this node are lost.
    Recover {
        /// Recover even if a majority of voters responds, or a better suited node does
        #[arg(long)]
        force: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        data_dir: DataDirArgs,
    },
}

impl Command {
    fn is_about_apps(&self) -> bool {
        matches!(
            self,
            Self::Apps(_)
                | Self::Backup(_)
                | Self::Compose(_)
                | Self::Failover(_)
                | Self::Files(_)
                | Self::Image(_)
                | Self::Leave { .. }
                | Self::Move(_)
                | Self::Protect(_)
                | Self::Remove { .. }
                | Self::Restore(_)
                | Self::Rollback(_)
                | Self::Status { .. }
                | Self::Sync(_)
                | Self::Uninstall { .. }
                | Self::Updates(_)
                | Self::Volume { .. }
                | Self::WhatIf(_)
                | Self::Why(_)
        )
    }
}

/// The arguments that locate the agent.
#[derive(clap::Args)]
struct DataDirArgs {
    /// The agent's data directory [default: /var/lib/skein]
    #[arg(long, env = "SKEIN_DATA", value_name = "DIR")]
    data: Option<PathBuf>,
}

/// Runs the program. Exit codes: 0 for success, 1 for failure (with a message on standard error), 2 for wrong usage,
/// 3 if this machine has been removed from its cluster, and 4 if `what-if` predicts a problem.
pub fn main() -> ExitCode {
    output::finish(run())
}

fn run() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    skein_host::nss::use_builtin_resolvers();
    let matches = help::grouped(Cli::command()).try_get_matches_from(backup::command::arguments());
    let cli = matches.and_then(|matches| Cli::from_arg_matches(&matches));
    let cli = cli.unwrap_or_else(|error| hints::exit_with_error(error, &Cli::command()));
    if cli.command.is_about_apps() {
        words::enable(cli.words);
    }
    let result = match cli.command {
        Command::Up { witness, settings, log_json } => up(settings, None, witness, log_json, cli.config),
        Command::Join { token, witness, settings, log_json } => {
            up(settings, Some(skein_agent::JoinOptions { token, witness }), false, log_json, cli.config)
        }
        Command::Install { .. } if cli.config.as_ref().is_some_and(|file| file != skein_config::FILE) => {
            Err(anyhow::anyhow!(
                "the service reads {}: put the settings there instead of passing --config",
                skein_config::FILE
            ))
        }
        Command::Install { token, witness, settings } => complete(settings, None).and_then(|_| {
            log_to(std::io::stderr, false);
            let join_options = token.map(|token| skein_agent::JoinOptions { token, witness });
            install::install(&install_flags(), witness, join_options.as_ref())
        }),
        Command::Uninstall { delete_volumes, force, yes, settings } => {
            complete(settings, cli.config).and_then(|config| install::uninstall(config, force, delete_volumes, yes))
        }
        Command::Upgrade { to, releases, release_key, data_dir } => from_file(cli.config.clone()).and_then(|file| {
            let keys = release_key.or(file.release_key).unwrap_or_default();
            upgrade::run(&resolve_data_dir(data_dir, cli.config)?, &to, releases.as_deref(), &keys)
        }),
        Command::Completions { shell } => {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "agent", &mut text);
            output::to_stdout(&text);
            Ok(())
        }
        Command::Manual { dir } => clap_mangen::generate_to(Cli::command(), dir).map_err(Into::into),
        Command::Level => {
            println!("{}", skein_base::features::LEVEL);
            Ok(())
        }
        Command::Token { command: token::Command::Create { ttl, role, from, name, connection } } => {
            connection.agent(cli.config).and_then(|agent| token::create(&agent, ttl, role, from, name))
        }
        Command::Status { connection, output } => {
            connection.agent(cli.config).and_then(|agent| status::run(&agent, output))
        }
        Command::Ui(args) => ui::run(&args, cli.config),
        Command::Compose(args) => match compose::run(&args, cli.config) {
            Ok(code) => return code.into(),
            Err(error) => Err(error),
        },
        Command::Image(args) => image::run(&args, cli.config),
        Command::Rollback(args) => rollback::run(&args, cli.config),
        Command::Move(args) => relocate::run_move(&args, cli.config.as_ref()),
        Command::Failover(args) => relocate::run_failover(&args, cli.config),
        Command::Files(args) => files::run(&args, cli.config),
        Command::Apps(args) => apps::run(&args, cli.config),
        Command::Sync(args) => sync::run(*args, cli.config),
        Command::Protect(args) => compose::protect::run(&args, cli.config),
        Command::Why(args) => why::run(&args, cli.config),
        Command::WhatIf(args) => match what_if::run(args, cli.config) {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
        Command::Updates(args) => updates::run(&args, cli.config),
        Command::Notify(args) => notify::run(&args, cli.config),
        Command::Doctor(args) => doctor::run(args, from_file(cli.config)),
        Command::Logs(args) => logs::run(args, from_file(cli.config)),
        Command::Version { output } => version::run(output),
        Command::Kubeconfig { data_dir } => {
            resolve_data_dir(data_dir, cli.config).and_then(|path| kubeconfig::run(&path))
        }
        Command::Backup(args) => backup::command::run(args, cli.config),
        Command::BackupRunner { dir } => child::run(&dir),
        Command::DeployRunner { search_path } => skein_deploy_sandbox::child::run(&search_path.unwrap_or_default()),
        Command::Volume { command, connection } => volume::run(command, &connection, cli.config),
        Command::Restore(args) => restore::run(*args, cli.config),
        Command::Remove { node, lost, yes, data_dir } => {
            resolve_data_dir(data_dir, cli.config).and_then(|path| access::remove(&path, node, lost, yes))
        }
        Command::Leave { yes, data_dir } => {
            resolve_data_dir(data_dir, cli.config).and_then(|path| access::leave(&path, yes))
        }
        Command::Access { command: access::Command::Ls, connection } => {
            connection.agent(cli.config).and_then(|agent| access::list(&agent))
        }
        Command::Access { command, connection } => {
            connection.node_dir(cli.config).and_then(|path| access::run(&path, &command.into()))
        }
        Command::Settings { command, connection } => {
            connection.agent(cli.config).and_then(|agent| settings::run(&agent, &command))
        }
        Command::Grant(args) => grant::run(&args, cli.config),
        Command::Pace { pace, connection } => connection.agent(cli.config).and_then(|agent| access::pace(&agent, pace)),
        Command::History { object, scope, output, connection } => {
            connection.agent(cli.config).and_then(|agent| history::show(&agent, &object, &scope, output))
        }
        Command::PodFencer { dir } => {
            skein_host::open_files::restore_default();
            skein_host::pod_fencer::run(&dir)
        }
        Command::VolumeHelper { arguments } => {
            // Without a cgroup of its own it only dies with the agent, and its pods restart.
            skein_host::pod_fencer::leave_unit(skein_volume_manager::synchronous::COMMAND).ok();
            skein_volume_manager::synchronous::run_helper(&arguments).map_err(Into::into)
        }
        Command::Traffic => {
            #[cfg(target_env = "gnu")]
            skein_host::heap::start_trimming();
            skein_agent::traffic::run_data_path(|reporter, json| log_to(move || reporter.clone(), json))
        }
        Command::Undo { object, change, args, scope, connection } => {
            connection.agent(cli.config).and_then(|agent| history::undo(&agent, &object, &scope, &change, args))
        }
        Command::Recover { force, yes, data_dir } => {
            resolve_data_dir(data_dir, cli.config).and_then(|path| recover::run(&path, force, yes))
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<output::Closed>() => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("agent: {}", hints::describe(&error));
            if error.is::<skein_agent::Removed>() { ExitCode::from(3) } else { ExitCode::FAILURE }
        }
    }
}

fn up(
    settings: Settings,
    join_options: Option<skein_agent::JoinOptions>,
    witness: bool,
    log_json: bool,
    file: Option<PathBuf>,
) -> anyhow::Result<()> {
    #[cfg(target_env = "gnu")]
    skein_host::heap::start_trimming();
    log_to(std::io::stderr, log_json);
    if skein_host::trial::run_role()? {
        return Ok(());
    }
    let config = Config { log_json, witness, ..complete(settings, file)? };
    skein_host::open_files::raise();
    skein_host::allocator::share_pages();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .on_thread_unpark(skein_host::allocator::on_unpark)
        .on_thread_park(skein_host::allocator::on_park)
        .enable_all()
        .build()?;
    runtime.block_on(skein_agent::run(config, join_options))
}

/// Returns the settings passed to `agent install` as they were typed, with paths made absolute.
fn install_flags() -> Vec<(String, String)> {
    let (matches, known) = (Cli::command().get_matches(), Settings::augment_args(clap::Command::new("settings")));
    let given = |setting: &clap::Arg| {
        let values = matches.subcommand_matches("install")?.get_raw(setting.get_id().as_str())?;
        let is_path = setting.get_value_parser().type_id() == std::any::TypeId::of::<PathBuf>();
        let absolute = |value: &std::ffi::OsStr| {
            std::path::absolute(value).ok().filter(|_| is_path && value != "off").unwrap_or_else(|| value.into())
        };
        let values: Vec<_> = values.map(|value| absolute(value).display().to_string()).collect();
        Some((setting.get_long()?.to_owned(), values.join(",")))
    };
    known.get_arguments().filter_map(given).collect()
}

fn complete(settings: Settings, file: Option<PathBuf>) -> anyhow::Result<Config> {
    let host = nix::unistd::gethostname()?.to_string_lossy().into_owned();
    Ok(settings.with_fallback(from_file(file)?).complete(&host)?)
}

/// Number of runtime threads: enough that one slow computation does not block the rest, and few enough for a small
/// board.
const WORKER_THREADS: usize = 4;

fn log_to<W: std::io::Write>(writer: impl Fn() -> W + Send + Sync + 'static, json: bool) {
    let filter = log_filter::from_environment();
    let colour = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer).with_target(false);
    // It would report a closed standard error with the standard `eprintln!`, which panics.
    let log = log.with_ansi(colour).log_internal_errors(false);
    if json { log.json().init() } else { log.init() }
}

fn from_file(file: Option<PathBuf>) -> anyhow::Result<Settings> {
    let file = file.or_else(|| Some(PathBuf::from(skein_config::FILE)).filter(|file| file.exists()));
    Ok(file.map(|path| Settings::read(&path)).transpose()?.unwrap_or_default())
}

/// Returns the data directory, for a command that works only on a node.
fn resolve_data_dir(args: DataDirArgs, file: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let configured = from_file(file)?.data;
    connection::require_node(args.data.or(configured).unwrap_or_else(|| skein_config::DATA.into()))
}
