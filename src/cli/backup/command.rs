//! The arguments of `agent backup`, which takes either a file or a subcommand.

use std::ffi::OsString;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::{Parser as _, Subcommand as _};

use skein_app::loss::{Loss, Operation};
use skein_backup_engine::backup;

use crate::agent::Agent;
use crate::connection::ConnectionArgs;
use crate::prompt;
use crate::repository::RepositoryArgs;
use crate::status::Format;
use crate::{Cli, console, hints};

use super::{drill, generations, schedule};

/// The arguments of `agent backup`.
#[derive(clap::Args)]
#[command(subcommand_negates_reqs = true, disable_help_subcommand = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// The backup file; an existing file is replaced. Write ./ls for a file that is named like a command
    #[arg(required_unless_present = "volumes")]
    file: Option<PathBuf>,
    /// Write the state and all nodes' local volumes to this directory or to nfs://SERVER/PATH; later runs copy only
    /// changes
    #[arg(long, value_name = "DIR|URL")]
    volumes: Option<PathBuf>,
    /// Encrypt the backup's Secrets with this key file, which is created if missing. Store it apart from the backup
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Do not ask before replacing an earlier backup
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Back up the state and all local volumes regularly, to an encrypted restic repository
    ///
    /// Tests the target and creates the repository at once. Without a password, generates one and prints it once. For an
    /// existing schedule, changes only the settings that you pass.
    Schedule(Box<schedule::Args>),
    /// Remove a schedule and the cluster's copy of its password; its repository stays
    Unschedule {
        /// The schedule
        name: String,
        /// Your copy of the password, which must match the cluster's
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Do not check that you have the password. Without it, the backups can never be read again
        #[arg(long, conflicts_with = "password_file")]
        discard_password: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
    },
    /// Print the password of a schedule's repository
    Password {
        /// The schedule [default: the only one]
        name: Option<String>,
    },
    /// Run a scheduled backup now, and wait for its result
    Run {
        /// The schedule [default: the only one]
        name: Option<String>,
    },
    /// List the schedules and their backups
    Ls {
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Read a whole repository and check it against its checksums
    Verify {
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Check the structure only, without reading the content of files
        #[arg(long)]
        quick: bool,
    },
    /// Prove that an app comes back: restore it into a sealed scratch namespace, start it, check it, and remove it
    ///
    /// The copy has no network beyond itself, no published port and no API rights. Where an app cannot start so, its
    /// files are read and verified instead.
    ///
    /// Exit codes: 0 if the copy started and passed any check, 4 if only the files were verified, 5 if the drill failed,
    /// and 1 if it did not run.
    Drill(Box<drill::Args>),
}

/// Runs the command.
pub fn run(args: Args, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    let Args { command, file, volumes, key, yes, connection } = args;
    let dir = || connection.node_dir(settings_file.clone());
    let agent = || connection.agent(settings_file.clone());
    // With --repo no agent is asked, and the kubeconfig of a lost cluster must not get in the way.
    let agent_for = |repository: &RepositoryArgs| match repository.repo {
        Some(_) => connection.data_dir(settings_file.clone()).map(Agent::Local),
        None => agent(),
    };
    match command {
        None => {
            let dir = dir()?;
            let consent = |losses: &[Loss]| prompt::consent(Operation::Backup, losses, yes);
            file.map_or(Ok(()), |file| backup::to_file(&dir, &file, key.as_deref(), &console::reporter(), &consent))?;
            volumes.map_or(Ok(()), |to| super::create_with_volumes(&dir, &to, key.as_deref(), &consent))
        }
        Some(_) if file.or(volumes).or(key).is_some() => hints::exit("FILE, --volumes and --key take no subcommand"),
        Some(_) if yes => hints::exit("put --yes after the subcommand"),
        Some(Command::Schedule(args)) => schedule::set(&dir()?, *args),
        Some(Command::Unschedule { name, password_file, discard_password, yes }) => {
            schedule::remove(&agent()?, &name, password_file.as_deref(), discard_password, yes)
        }
        Some(Command::Password { name }) => schedule::print_password(&agent()?, name.as_deref()),
        Some(Command::Run { name }) => schedule::run_now(&agent()?, name.as_deref()),
        Some(Command::Ls { repository, output }) => {
            generations::list(&agent_for(&repository)?, &repository.choice(), output)
        }
        Some(Command::Verify { repository, quick }) => {
            generations::verify(&agent_for(&repository)?, &repository.choice(), quick)
        }
        Some(Command::Drill(args)) => drill::run(&connection.node_dir(settings_file)?, &args),
    }
}

/// Returns this program's arguments, with `./` before a backup file that is named like a subcommand.
///
/// Releases had no subcommands, and a cron job that writes the file `ls` must not silently stop doing so. The word is a
/// file if it comes with `--key` or `--volumes`, or if a backup of that name exists.
pub fn arguments() -> Vec<OsString> {
    let given: Vec<_> = std::env::args_os().collect();
    let after_backup = given.iter().enumerate().skip_while(|(_, word)| *word != "backup");
    for (index, word) in after_backup.filter(|(_, word)| word.to_str().is_some_and(Command::has_subcommand)) {
        let (mut changed, file) = (given.clone(), Path::new(".").join(word));
        changed[index] = file.clone().into();
        if let Ok(Cli { command: crate::Command::Backup(args), .. }) = Cli::try_parse_from(&changed)
            && (args.command.is_none() && args.file.as_ref() == Some(&file))
            && (args.key.is_some() || args.volumes.is_some() || is_backup(&file))
        {
            return changed;
        }
    }
    given
}

fn is_backup(path: &Path) -> bool {
    let mut magic = [0; 7];
    path.is_file()
        && std::fs::File::open(path).and_then(|mut it| it.read_exact(&mut magic)).is_ok()
        && magic == *b"SKEINBK"
}
