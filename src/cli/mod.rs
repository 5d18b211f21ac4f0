//! The command line: `agent up | join | token | status | kubeconfig | backup | restore | history | undo | volume | recover |
//! remove | leave | access | pace | settings | install | uninstall | upgrade | completions`.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod access;
mod backup;
mod client;
mod history;
mod install;
mod kubeconfig;
mod recover;
mod releases;
mod settings;
mod status;
mod token;
mod upgrade;
mod volume;

use std::io::{IsTerminal, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args as _, CommandFactory as _, Parser, Subcommand};
use tracing_subscriber::EnvFilter;

use crate::agent;
use crate::agent::admin::orders::Wish;
use crate::config::{Config, Settings};

/// Skein: a masterless container orchestrator. Every machine runs this one program.
#[derive(Parser)]
#[command(name = "agent", version, about, propagate_version = true, subcommand_required = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// File with settings (YAML; the names of `agent up`'s flags) [default: /etc/skein/config.yaml, if it is there]
    #[arg(long, global = true, env = "SKEIN_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Command {
    /// Start this machine's agent; the first time, found a cluster
    ///
    /// Stays in the foreground until SIGTERM or SIGINT; pods go on running then. With NOTIFY_SOCKET set (systemd's
    /// Type=notify) it tells when it is ready. Logs go to standard error; RUST_LOG sets how much (default: info).
    Up {
        #[command(flatten)]
        settings: Settings,
        /// Write logs as JSON, one object a line
        #[arg(long, env = "SKEIN_LOG_JSON")]
        log_json: bool,
    },
    /// Make this machine a member of a cluster and start its agent
    ///
    /// The token comes from `agent token create` on a member. All else is as with `agent up`, which also starts the
    /// agent from the second time on (as does this, with the same token).
    Join {
        /// The join token. On a machine with other users give it in the environment: arguments can be seen by all
        #[arg(env = "SKEIN_TOKEN", hide_env_values = true)]
        token: String,
        /// Run no pods, for good: be a member for the vote, so that of two others one may fail. Needs no Docker
        #[arg(long)]
        witness: bool,
        #[command(flatten)]
        settings: Settings,
        /// Write logs as JSON, one object a line
        #[arg(long, env = "SKEIN_LOG_JSON")]
        log_json: bool,
    },
    /// Have systemd run this machine's agent, now and after every boot
    ///
    /// Without a token it founds a cluster, or resumes the one that is here. Settings that are given are added to
    /// /etc/skein/config.yaml. Where no package has done so, it copies this program to /usr/local/bin and writes the unit.
    Install {
        /// A join token, to be a member of another machine's cluster
        #[arg(env = "SKEIN_TOKEN", hide_env_values = true)]
        token: Option<String>,
        #[command(flatten)]
        settings: Settings,
    },
    /// Remove the agent from this machine, with its pods, network and state
    Uninstall {
        /// Delete the data of volumes too
        #[arg(long)]
        delete_volumes: bool,
        /// Do so although this machine has not left its cluster, or Docker does not answer
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        settings: Settings,
    },
    /// Bring all nodes to another build, one after the other; pods go on
    ///
    /// Trusted members go first, then workers. A node that is not well with the build after a minute goes back by itself.
    /// The upgrade stops at a trusted member that fails, and goes on past a worker.
    Upgrade {
        /// The new binary, one for each kind of machine; or a version
        #[arg(required = true, value_name = "FILE|VERSION")]
        to: Vec<PathBuf>,
        /// Where versions are fetched from [default: where this build was released]
        #[arg(long, env = "SKEIN_RELEASES", value_name = "URL")]
        releases: Option<String>,
        /// Minisign public keys, or their files, one of which must have signed a version [default: those built in]
        #[arg(long, env = "SKEIN_RELEASE_KEY", value_name = "KEY|FILE", value_delimiter = ',')]
        release_key: Option<Vec<String>>,
        #[command(flatten)]
        place: Place,
    },
    /// Print what lets a shell complete these commands
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
    #[command(hide = true)]
    Manual {
        /// Where the pages are written
        folder: PathBuf,
    },
    #[command(hide = true, name = agent::admin::upgrade::LEVEL_COMMAND)]
    Level,
    /// Invite machines into the cluster
    Token {
        #[command(subcommand)]
        command: token::Command,
    },
    /// Tell how the agent and the cluster are
    Status {
        #[command(flatten)]
        place: Place,
        /// How to print it
        #[arg(short, long, value_enum, default_value_t)]
        output: status::Format,
    },
    /// Print a kubeconfig for this cluster's administrator
    Kubeconfig {
        #[command(flatten)]
        place: Place,
    },
    /// Write the cluster's state, as this node has it, into a file
    ///
    /// The agent may run meanwhile. The file holds all objects and, without --key, what opens their Secrets: only its owner
    /// can read it; keep it so. It holds no keys of members or of the authority and, without --volumes, nothing of what pods have written.
    Backup {
        /// The file; one that is there is replaced
        #[arg(required_unless_present = "volumes")]
        file: Option<PathBuf>,
        /// Write the state and the local volumes of all nodes there, or to nfs://SERVER/PATH; the next time only what has changed
        #[arg(long, value_name = "FOLDER|URL")]
        volumes: Option<PathBuf>,
        /// Have its Secrets open only with this file, which is made if it is not there. Keep it elsewhere
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        #[command(flatten)]
        place: Place,
    },
    /// Make this machine the first of a new cluster with the state of a backup
    ///
    /// Needs a fresh data folder. Afterwards start the agent with `agent up`; other machines join with a token. The
    /// cluster is a new one: kubeconfigs, tokens and members of the old one are not its own.
    Restore {
        /// The backup: a file, or where `agent backup --volumes` has written
        file: PathBuf,
        /// The file that `agent backup --key` was given
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        #[command(flatten)]
        settings: Settings,
    },
    /// Show who has changed which field of an object, and when
    History {
        /// The object: KIND/NAME, such as deployment/web
        object: String,
        #[command(flatten)]
        home: history::Home,
        /// How to print it
        #[arg(short, long, value_enum, default_value_t)]
        output: status::Format,
        #[command(flatten)]
        place: Place,
    },
    #[command(hide = true, name = agent::host::warden::COMMAND)]
    Warden {
        /// Where the deadlines are
        folder: PathBuf,
    },
    #[command(hide = true, name = skein_net::datapath::COMMAND)]
    Traffic,
    /// Put back what one change has done to an object, as a new change
    Undo {
        /// The object: KIND/NAME, such as deployment/web
        object: String,
        /// The change, as `agent history` shows it
        change: String,
        /// Also where a later change has touched the same field
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        home: history::Home,
        #[command(flatten)]
        place: Place,
    },
    /// Decide about local volumes
    Volume {
        #[command(subcommand)]
        command: volume::Command,
    },
    /// Take a machine out of the cluster: one that is drained, or gone for good
    ///
    /// Its key, tokens and kubeconfig are refused from then on, and its name and pod range are free. If it runs, or comes
    /// back, it ends its pods and deletes its keys and state.
    Remove {
        /// The node's name
        node: String,
        /// It may be in wrong hands: shut out all that it knew, and list the Secrets that it held
        #[arg(long)]
        lost: bool,
        #[command(flatten)]
        place: Place,
    },
    /// Take this machine out of its cluster, after it was drained
    Leave {
        #[command(flatten)]
        place: Place,
    },
    /// List and revoke certificates; replace the authority, or the key of Secrets
    Access {
        #[command(subcommand)]
        command: access::Command,
        /// The agent's data folder [default: /var/lib/skein]
        #[arg(long, global = true, env = "SKEIN_DATA", value_name = "FOLDER")]
        data: Option<PathBuf>,
    },
    /// Tell or set how often all members speak to each other
    Pace {
        /// What it is to be
        pace: Option<access::Pace>,
        #[command(flatten)]
        place: Place,
    },
    /// Show or change the settings of the whole cluster
    ///
    /// A flag of `agent up` with the same name sets one too, when it is first given or has changed.
    Settings {
        #[command(subcommand)]
        command: settings::Command,
        /// The agent's data folder [default: /var/lib/skein]
        #[arg(long, global = true, env = "SKEIN_DATA", value_name = "FOLDER")]
        data: Option<PathBuf>,
    },
    /// Go on without the voters that are gone for good
    ///
    /// Only for when more than half of the voters will never come back: makes this node the only voter, from which the
    /// cluster grows new ones. Run it on one node, one that votes if there is any. Objects, the cluster's id and all
    /// certificates stay. What the others have decided and this node has not heard of is given up.
    Recover {
        /// Do so although most voters answer, or a better node does
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        place: Place,
    },
}

/// Where the agent lives.
#[derive(clap::Args)]
struct Place {
    /// The agent's data folder [default: /var/lib/skein]
    #[arg(long, env = "SKEIN_DATA", value_name = "FOLDER")]
    data: Option<PathBuf>,
}

/// Runs the program. Exit codes: 0 done, 1 failed (one sentence on standard error), 2 wrong usage, 3 this machine is removed.
pub fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    agent::host::own_resolver::choose();
    let cli = Cli::parse();
    let result = match cli.command {
        Command::Up { settings, log_json } => up(settings, None, log_json, cli.config),
        Command::Join { token, witness, settings, log_json } => {
            up(settings, Some(agent::Ticket { token, witness }), log_json, cli.config)
        }
        Command::Install { .. } if cli.config.as_ref().is_some_and(|file| file != crate::config::FILE) => {
            Err(anyhow::anyhow!("the service reads {}: put the settings there, without --config", crate::config::FILE))
        }
        Command::Install { token, settings } => complete(settings, None).and_then(|config| {
            log_to(std::io::stderr, false);
            install::install(
                &config,
                &given_to_install(),
                token.map(|token| agent::Ticket { token, witness: false }).as_ref(),
            )
        }),
        Command::Uninstall { delete_volumes, force, settings } => {
            complete(settings, cli.config).and_then(|config| install::uninstall(config, force, delete_volumes))
        }
        Command::Upgrade { to, releases, release_key, place } => from_file(cli.config.clone()).and_then(|file| {
            let keys = release_key.or(file.release_key).unwrap_or_default();
            upgrade::run(&folder(place, cli.config)?, &to, releases.as_deref(), &keys)
        }),
        Command::Completions { shell } => {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "agent", &mut text);
            std::io::stdout().write_all(&text).map_err(Into::into)
        }
        Command::Manual { folder } => clap_mangen::generate_to(Cli::command(), folder).map_err(Into::into),
        Command::Level => writeln!(std::io::stdout(), "{}", skein_base::features::LEVEL).map_err(Into::into),
        Command::Token { command: token::Command::Create { ttl, role, from, name, place } } => {
            folder(place, cli.config).and_then(|f| token::create(&f, ttl, role, from, name.as_deref()))
        }
        Command::Status { place, output } => folder(place, cli.config).and_then(|f| status::run(&f, output)),
        Command::Kubeconfig { place } => folder(place, cli.config).and_then(|f| kubeconfig::run(&f)),
        Command::Backup { file, volumes, key, place } => folder(place, cli.config).and_then(|f| {
            file.map_or(Ok(()), |file| backup::create(&f, &file, key.as_deref()))?;
            volumes.map_or(Ok(()), |to| backup::create_with_volumes(&f, &to, key.as_deref()))
        }),
        Command::Volume { command: volume::Command::Promote { claim, namespace, to, place } } => {
            folder(place, cli.config).and_then(|f| volume::promote(&f, &namespace, &claim, to.as_deref()))
        }
        Command::Restore { file, key, settings } => {
            complete(settings, cli.config).and_then(|c| backup::restore(c, &file, key.as_deref()))
        }
        Command::Remove { node, lost, place } => {
            folder(place, cli.config).and_then(|f| access::run(&f, &Wish::Remove { node: Some(node), lost }))
        }
        Command::Leave { place } => folder(place, cli.config).and_then(|f| access::leave(&f)),
        Command::Access { command, data } => {
            folder(Place { data }, cli.config).and_then(|f| access::run(&f, &command.into()))
        }
        Command::Settings { command, data } => {
            folder(Place { data }, cli.config).and_then(|f| settings::run(&f, &command))
        }
        Command::Pace { pace, place } => folder(place, cli.config)
            .and_then(|f| access::run(&f, &Wish::Pace(pace.map(|pace| pace == access::Pace::Slow)))),
        Command::History { object, home, output, place } => {
            folder(place, cli.config).and_then(|f| history::show(&f, &object, &home, output))
        }
        Command::Warden { folder } => {
            agent::host::open_files::as_before();
            agent::host::warden::run(&folder)
        }
        Command::Traffic => {
            #[cfg(target_env = "gnu")]
            agent::host::heap::give_back();
            agent::traffic::carry(|voice, json| log_to(move || voice.clone(), json))
        }
        Command::Undo { object, change, force, home, place } => {
            folder(place, cli.config).and_then(|f| history::undo(&f, &object, &home, &change, force))
        }
        Command::Recover { force, place } => folder(place, cli.config).and_then(|f| recover::run(&f, force)),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("agent: {error:#}");
            if error.is::<agent::Removed>() { ExitCode::from(3) } else { ExitCode::FAILURE }
        }
    }
}

fn up(settings: Settings, ticket: Option<agent::Ticket>, log_json: bool, file: Option<PathBuf>) -> anyhow::Result<()> {
    #[cfg(target_env = "gnu")]
    agent::host::heap::give_back();
    log_to(std::io::stderr, log_json);
    if agent::admin::upgrade::trial::attend()? {
        return Ok(());
    }
    let config = Config { log_json, ..complete(settings, file)? };
    agent::host::open_files::raise();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build()?;
    runtime.block_on(agent::run(config, ticket))
}

/// Lists the settings that `agent install` was given, as they were typed. A path may be relative to where that was.
fn given_to_install() -> Vec<(String, String)> {
    let (matches, known) = (Cli::command().get_matches(), Settings::augment_args(clap::Command::new("settings")));
    let given = |setting: &clap::Arg| {
        let values = matches.subcommand_matches("install")?.get_raw(setting.get_id().as_str())?;
        let is_path = setting.get_value_parser().type_id() == std::any::TypeId::of::<PathBuf>();
        let whole = |value: &std::ffi::OsStr| {
            std::path::absolute(value).ok().filter(|_| is_path && value != "off").unwrap_or_else(|| value.into())
        };
        let values: Vec<_> = values.map(|value| whole(value).display().to_string()).collect();
        Some((setting.get_long()?.to_owned(), values.join(",")))
    };
    known.get_arguments().filter_map(given).collect()
}

fn complete(settings: Settings, file: Option<PathBuf>) -> anyhow::Result<Config> {
    let host = nix::unistd::gethostname()?.to_string_lossy().into_owned();
    Ok(settings.over(from_file(file)?).complete(&host)?)
}

/// Worker threads of the agent: enough that one slow computation does not hold up the rest, few enough for a small board.
const WORKERS: usize = 4;

/// What is logged if RUST_LOG does not say. What libp2p says of its own doings the mesh says in our words.
const LOG_FILTER: &str = "info,libp2p=warn,libp2p_mdns=warn,libp2p_swarm=warn,libp2p_tcp=warn";

fn log_to<W: std::io::Write>(writer: impl Fn() -> W + Send + Sync + 'static, json: bool) {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(LOG_FILTER));
    let colour = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(writer).with_target(false);
    let log = log.with_ansi(colour);
    if json { log.json().init() } else { log.init() }
}

fn from_file(file: Option<PathBuf>) -> anyhow::Result<Settings> {
    let file = file.or_else(|| Some(PathBuf::from(crate::config::FILE)).filter(|file| file.exists()));
    Ok(file.map(|path| Settings::read(&path)).transpose()?.unwrap_or_default())
}

fn folder(place: Place, file: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let configured = from_file(file)?.data;
    Ok(place.data.or(configured).unwrap_or_else(|| crate::config::DATA.into()))
}
