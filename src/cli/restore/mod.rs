//! `agent restore`: a new cluster from a backup, or one namespace, workload or claim into the running cluster.

pub mod interrupted;

mod path;
mod remote;
mod review;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{bail, ensure};

use skein_agent::admin::restore::{losses, restore_generation};
use skein_app::loss::Operation;
use skein_backup_engine::cluster::{Via, local_client};
use skein_backup_engine::restore::{self, Backup, Request, Restored, Summary};
use skein_backup_engine::state::STATE;
use skein_backup_policy::past::Moment;
use skein_backup_policy::restore::parse_target;
use skein_config::{Config, Settings};
use skein_insight::apps::Summary as AppSummary;
use skein_object::text::printable;
use skein_pki::node_dir;

use super::agent::Agent;
use super::connection::ConnectionArgs;
use super::files::past::parse_time;
use super::repository::RepositoryArgs;
use super::{DataDirArgs, backup, console, prompt, protection};

/// The arguments of `agent restore`.
#[derive(clap::Args)]
#[group(id = "restore")]
pub struct Args {
    /// The backup file, or the destination of `agent backup --volumes`. Omit it to read a repository
    #[arg(required_unless_present = "repo")]
    file: Option<PathBuf>,
    /// What to restore into the running cluster: shop, shop/db_data, namespace/shop, deploy/web, pvc/photos
    #[arg(value_name = "APP[/NAME]|KIND/NAME")]
    object: Option<String>,
    /// The key file that was passed to `agent backup --key`
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    #[command(flatten)]
    repository: RepositoryArgs,
    /// The backup, as shown by `agent backup ls` [default: the newest that has the object and its data]
    #[arg(long, value_name = "ID")]
    generation: Option<String>,
    /// Take the newest backup at or before this time: yesterday, 2h, friday, "2027-01-03 14:30"
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "generation")]
    at: Option<Moment>,
    /// Go on without the data of volumes and host paths that the backup lacks
    #[arg(long)]
    allow_missing_data: bool,
    #[command(flatten, next_help_heading = "Into the running cluster")]
    options: ObjectOptions,
    #[command(flatten, next_help_heading = "Settings of a new cluster")]
    settings: Settings,
}

#[derive(clap::Args, Default, PartialEq)]
struct ObjectOptions {
    /// The object's namespace in the backup [default: default]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Restore only this file or folder of the app, while it runs. What it replaces is kept
    #[arg(long, value_name = "VOLUME/PATH")]
    #[arg(conflicts_with_all = ["rename", "to_namespace", "to_node", "repo", "key", "allow_missing_data"])]
    path: Option<OsString>,
    /// With --path, the machine of a folder that several have
    #[arg(long, value_name = "NODE", requires = "path")]
    node: Option<String>,
    /// Restore a copy with this name
    #[arg(long = "as", value_name = "NAME")]
    rename: Option<String>,
    /// Restore a copy in this namespace
    #[arg(long, value_name = "NAMESPACE")]
    to_namespace: Option<String>,
    /// The node for the volumes [default: where they are or were]
    #[arg(long, value_name = "NODE")]
    to_node: Option<String>,
    /// Replace objects and data without asking
    #[arg(short, long)]
    yes: bool,
    /// Print the plan and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Have a node of this kubeconfig's cluster restore it [default: this node, then $KUBECONFIG, then ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig context to use
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

/// How far a restore into the running cluster goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// It only prints its plan.
    DryRun,
    /// It asks if there is anything at stake.
    Ask,
    /// The user has agreed already.
    Agreed,
}

impl ObjectOptions {
    fn mode(&self) -> Mode {
        match (self.dry_run, self.yes) {
            (true, _) => Mode::DryRun,
            (false, true) => Mode::Agreed,
            (false, false) => Mode::Ask,
        }
    }
}

/// Runs the command. `settings_file` is the argument of `--config`.
pub fn run(args: Args, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    if let Some(target) = &args.options.path {
        return path::run(&args, target, settings_file);
    }
    // A folder of the app is named in the same way, so only a failure shows that a file was meant.
    let hint = args.file.as_deref().filter(|_| args.object.is_none()).and_then(path_hint);
    let restored = restore_whole(args, settings_file);
    if let Some(hint) = hint.filter(|_| restored.is_err()) {
        eprintln!("{}", printable(&hint));
    }
    restored
}

/// Returns the advice to use `--path`, if a word looks like `APP/VOLUME/PATH`.
fn path_hint(word: &Path) -> Option<String> {
    let (app, rest) = word.to_str()?.split_once('/')?;
    let is_file = rest.contains('/') || word.extension().is_some();
    (is_file && !word.exists() && restore::is_app(Path::new(app)))
        .then(|| format!("One file or folder of an app needs --path: agent restore {app} --path {rest:?}"))
}

fn restore_whole(mut args: Args, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    if args.object.is_none() {
        let has_options =
            args.options != ObjectOptions::default() || args.repository.choice().is_given() || args.at.is_some();
        // On a machine without a cluster, a word is a mistyped file.
        let dir = super::resolve_data_dir(DataDirArgs { data: args.settings.data.clone() }, settings_file.clone());
        let may_be_app = has_options || !dir.is_ok_and(|dir| node_dir::identity(&dir).is_err());
        let is_object = |word: &mut PathBuf| match parse_target(&word.to_string_lossy(), "") {
            Some(_) => has_options || !word.exists(),
            None => (has_options && !word.exists()) || (may_be_app && restore::is_app(word)),
        };
        args.object = args.file.take_if(is_object).map(|word| word.to_string_lossy().into_owned());
    }
    if let Some(file) = &args.file {
        let (name, is_repository) = (file.display(), file.join("snapshots").is_dir() && file.join("keys").is_dir());
        ensure!(!is_repository || file.join(STATE).exists(), "{name} is a repository: pass it with --repo");
        ensure!(
            !args.repository.choice().is_given() && args.generation.is_none(),
            "--repo, --schedule and --generation do not apply to the backup {name}"
        );
        ensure!(args.at.is_none(), "--at chooses among the backups of a schedule, and {name} is only one");
    }
    match &args.object {
        Some(object) => {
            let (options, data) = (&args.options, args.settings.data.clone());
            // A mistyped name needs no cluster to be refused.
            restore::parse_name(object, options.namespace.as_deref())?;
            match ConnectionArgs::new(options.kubeconfig.clone(), options.context.clone(), data).agent(settings_file)? {
                Agent::Local(dir) => into_cluster(&dir, &request(&args, object), options.mode()).map(drop),
                agent @ Agent::Remote(_) => remote::run(&args, agent),
            }
        }
        // Only a repository has host paths, about which a new cluster asks.
        None if args.options
            != (ObjectOptions { yes: args.options.yes && args.file.is_none(), ..ObjectOptions::default() }) =>
        {
            bail!("these flags are for a restore into the running cluster: name an object, such as namespace/shop")
        }
        None => restore_cluster(args, settings_file),
    }
}

fn restore_cluster(mut args: Args, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    let config = super::complete(std::mem::take(&mut args.settings), settings_file)?;
    let (data, volumes) = (config.data.clone(), config.volumes.clone());
    let state = move || interrupted::of_new_cluster(&data, &volumes);
    let on_signal = state.clone();
    interrupted::explain("restore", move || on_signal().unwrap_or_else(|| "it has left nothing unfinished".into()))?;
    let restored = create_cluster(&args, config);
    if let Some(state) = state() {
        eprintln!("agent: {}", printable(&state));
    }
    restored
}

fn create_cluster(args: &Args, config: Config) -> anyhow::Result<()> {
    if let Some(file) = &args.file {
        return backup::restore(config, file, args.key.as_deref(), args.allow_missing_data);
    }
    let reporter = console::reporter();
    let data = config.data.clone();
    let opened = args.repository.choice().open(Via::Node(&data), &reporter)?;
    let saved = restore::generation(&opened, args.generation.as_deref(), args.at.as_ref(), &reporter)?;
    let consent = prompt::consent(Operation::RestoreCluster, &losses(&saved, &config)?, args.options.yes)?;
    let done = restore_generation(&saved, config, args.allow_missing_data, &reporter, &consent)?;
    backup::print_restored(&done, &data);
    Ok(())
}

fn request(args: &Args, object: &str) -> Request {
    let backup = match &args.file {
        Some(path) => Backup::Path { path: path.clone(), key: args.key.clone() },
        None => Backup::Repository {
            choice: args.repository.choice(),
            generation: args.generation.clone(),
            at: args.at.clone(),
        },
    };
    Request {
        object: object.into(),
        namespace: args.options.namespace.clone(),
        backup,
        rename: args.options.rename.clone(),
        to_namespace: args.options.to_namespace.clone(),
        to_node: args.options.to_node.clone(),
        allows_missing_data: args.allow_missing_data,
    }
}

/// Plans a restore on the node of `dir`, prints the plan, and carries it out as far as `mode` says.
pub fn into_cluster(dir: &Path, request: &Request, mode: Mode) -> anyhow::Result<Summary> {
    static IS_REPLACING: AtomicBool = AtomicBool::new(false);
    static IS_COMPLETE: AtomicBool = AtomicBool::new(false);
    let planned = restore::plan(dir, request, &console::reporter())?;
    let mut summary = planned.summary();
    let client = local_client(dir)?;
    summary.risks.extend(super::sync::reminder(&client, &summary.namespace));
    summary.risks.extend(super::owners::of_reconcilers(&client, &summary.namespace));
    review::print(&summary);
    if mode == Mode::DryRun {
        prompt::show(&summary.all_losses());
        return Ok(summary);
    }
    let consent = prompt::consent(summary.operation(), &summary.all_losses(), mode == Mode::Agreed)?;
    let generation = summary.generation.clone();
    interrupted::explain("restore", move || {
        if IS_COMPLETE.load(Ordering::Relaxed) {
            return "the data is back, and `agent apps` says when a replica has it".into();
        }
        interrupted::in_cluster(IS_REPLACING.load(Ordering::Relaxed), generation.as_deref())
    })?;
    let ready = planned.stage(&consent)?;
    IS_REPLACING.store(true, Ordering::Relaxed);
    let Restored { object, copy, claims } = ready.replace()?;
    IS_COMPLETE.store(true, Ordering::Relaxed);
    // It keeps its generation from being pruned.
    drop(planned);
    console::say(&format!("restored {object}{}", copy.map(|copy| format!(" as {copy}")).unwrap_or_default()));
    if !claims.is_empty() {
        let is_restored = |app: &AppSummary| app.volumes.iter().any(|it| claims.iter().any(|key| key.name == it.claim));
        protection::report(&client, &summary.namespace, &is_restored, protection::MAX_WAIT);
    }
    Ok(summary)
}
