//! `agent backup drill`.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::signal::unix::SignalKind;

use skein_app::project::is_project_name;
use skein_backup_engine::cluster::Cluster;
use skein_backup_engine::drill::{Driller, Interrupt, Request, clean_up, records};
use skein_backup_policy::backups::Schedule;
use skein_backup_policy::drill::{self, Record, Verdict};
use skein_object::text::printable;
use skein_object::validation::names;

use crate::agent::Agent;
use crate::console;
use crate::repository::RepositoryArgs;
use crate::restore::interrupted::{self, on_signals};

/// The exit code if an app's files were verified, but it was not started.
const FILES_ONLY: i32 = 4;
/// The exit code if a generation does not bring an app back.
const FAILED: i32 = 5;
/// The exit code of other commands' errors, for a drill that did not run.
const NOT_RUN: i32 = 1;

/// The arguments of `agent backup drill`.
#[derive(clap::Args)]
#[group(id = "drill")]
pub struct Args {
    /// A namespace, a Compose project or a Helm release [default: each namespace with data, one after the other]
    #[arg(value_parser = parse_app)]
    app: Option<String>,
    /// Look for the app only in this namespace [default: everywhere]
    #[arg(short, long, requires = "app")]
    namespace: Option<String>,
    /// Drill only the app that has waited longest, as a schedule does
    #[arg(long, conflicts_with = "app")]
    next: bool,
    #[command(flatten)]
    repository: RepositoryArgs,
    /// The backup, as shown by `agent backup ls` [default: the newest]
    #[arg(long, value_name = "ID")]
    generation: Option<String>,
    /// The time that a copy has to start and pass its checks, once its data is in place
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_timeout)]
    timeout: Duration,
    /// A shell command or a JSON array that has to succeed in the copy [default: those in skein.dev/drill-check]
    #[arg(long, value_name = "COMMAND", requires = "app", value_parser = parse_check)]
    check: Option<String>,
    /// The workload to run it in, and a container other than its first [default: the only workload]
    #[arg(long, value_name = "NAME[:CONTAINER]", requires = "check")]
    check_in: Option<String>,
    /// Only remove what killed drills have left behind
    #[arg(long, conflicts_with_all = ["app", "next", "generation"])]
    clean_up: bool,
}

fn parse_app(text: &str) -> Result<String, String> {
    let mut errors = match text.strip_prefix("namespace/") {
        Some(namespace) => names::dns_label(namespace),
        None if is_project_name(text) => Vec::new(),
        None => names::dns_subdomain(text),
    };
    errors.pop().map_or_else(|| Ok(text.into()), Err)
}

fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    skein_update_policy::parse_duration(text)
        .filter(|it| !it.is_zero())
        .ok_or("must be a duration such as 90s, 10m or 1h")
}

fn parse_check(text: &str) -> Result<String, &'static str> {
    drill::command(text).map(|_| text.into()).ok_or("must be a shell command or a JSON array of strings")
}

impl Args {
    fn request(&self) -> Request {
        Request {
            app: self.app.clone(),
            namespace: self.namespace.clone(),
            next: self.next,
            repository: self.repository.choice(),
            generation: self.generation.clone(),
            timeout: self.timeout,
            check: self.check.clone(),
            check_in: self.check_in.clone(),
        }
    }
}

/// Runs the command.
pub fn run(dir: &Path, args: &Args) -> anyhow::Result<()> {
    if args.clean_up {
        return clean_up(dir, &console::reporter());
    }
    let interrupt = Interrupt::default();
    let code = drill_all(dir, &args.request(), &interrupt);
    if interrupt.has_come() {
        eprintln!("agent: the drill was interrupted");
        std::process::exit(interrupted::EXIT_CODE);
    }
    match code? {
        0 => Ok(()),
        code => std::process::exit(code),
    }
}

/// Prints each verdict, and returns the exit code of the worst.
fn drill_all(dir: &Path, request: &Request, interrupt: &Interrupt) -> anyhow::Result<i32> {
    let reporter = console::reporter();
    let driller = Driller::open(dir, request, interrupt, &reporter)?;
    catch_signals(interrupt.clone())?;
    let mut codes = Vec::new();
    driller.run(&mut |app, result| {
        match result {
            Ok(drill) => console::say(&format!("{app}: {drill}")),
            Err(error) => console::complain("agent", &format!("{app} was not drilled: {error:#}")),
        }
        codes.push(match result.as_ref().map(|drill| drill.verdict) {
            Ok(Verdict::Checked | Verdict::Started) => 0,
            Ok(Verdict::FilesOnly) => FILES_ONLY,
            Ok(Verdict::Failed) => FAILED,
            Err(_) => NOT_RUN,
        });
    })?;
    Ok([FAILED, NOT_RUN, FILES_ONLY].into_iter().find(|code| codes.contains(code)).unwrap_or(0))
}

/// Makes the first signal an interrupt, after which a drill removes its copy. The second ends the process.
fn catch_signals(interrupt: Interrupt) -> std::io::Result<()> {
    on_signals(&[SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()], move || {
        if interrupt.raise() {
            std::process::exit(interrupted::EXIT_CODE);
        }
    })
}

/// Returns the lines and the JSON of `agent backup ls` about the drills of a schedule's `apps`. A schedule that has
/// nothing to do with drills has no lines.
pub fn describe(agent: &Agent, schedule: &Schedule, apps: &[String]) -> anyhow::Result<(Vec<String>, Value)> {
    let mut records = records::read(&Cluster::new(agent.client()?)?, &schedule.name)?;
    let is_shown = schedule.settings.drills || !records.is_empty();
    for app in apps {
        records.entry(app.clone()).or_default();
    }
    let line = |(app, record): (&String, &Record)| {
        let last = record.last.as_ref().map(|last| match last.verdict {
            Verdict::Failed => format!("; the drill at {} FAILED: {}", last.time, last.reason),
            Verdict::FilesOnly => format!("; it was not started: {}", last.reason),
            Verdict::Started => " (started)".into(),
            Verdict::Checked => " (checked)".into(),
        });
        let skipped =
            record.skipped.as_ref().map(|it| format!("; the drill at {} did not run: {}", it.time, it.reason));
        let rest = String::from_iter(last.into_iter().chain(skipped));
        printable(&format!("Drill     {app}: {}{rest}", record.last_worked()))
    };
    Ok((records.iter().filter(|_| is_shown).map(line).collect(), json!(records)))
}
