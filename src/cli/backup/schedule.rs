//! `agent backup schedule`, `unschedule`, `password` and `run`.

use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use skein_app::loss::{Loss, Operation};
use skein_backup_engine::repository;
use skein_backup_engine::schedule::{self, Change, Draft, password};
use skein_backup_policy::backups::{PREFIX, Schedule, set_setting};
use skein_base::features::Feature;
use skein_host::clock;
use skein_object::text::printable;

use super::uncovered;
use crate::agent::Agent;
use crate::repository::CredentialArgs;
use crate::{console, prompt, tie_breaker};

/// The arguments of `agent backup schedule`.
#[derive(clap::Args)]
pub struct Args {
    /// A name for the schedule, such as nightly
    name: String,
    /// The repository: a directory of this node, `nfs://SERVER/PATH`, `sftp:USER@HOST:/PATH`, `rest:https://HOST/PATH` or
    /// `s3:https://HOST/BUCKET/PREFIX`
    #[arg(long, value_name = "LOCATION")]
    to: Option<String>,
    /// The only node that runs the backups [default: this one for a directory, else any trusted node]
    #[arg(long)]
    node: Option<String>,
    /// The times, as in a CronJob [default: "0 3 * * *"]
    #[arg(long)]
    cron: Option<String>,
    /// The zone of those times, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// The backups to keep, or "all"; also takes hourly and yearly [default: last=3,daily=7,weekly=4,monthly=6]
    #[arg(long, value_name = "RULES")]
    keep: Option<String>,
    /// Stop a run after this time [default: 24h]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,
    /// Report a backup that has not succeeded this long after its scheduled time [default: 2h]
    #[arg(long, value_name = "DURATION")]
    overdue_after: Option<String>,
    /// The most to send to the target each second, such as 2M; 0 for no limit [default: 0]
    #[arg(long, value_name = "BYTES")]
    bandwidth: Option<String>,
    /// After each run, restore one app in turn into a scratch namespace and start it [default: off]
    #[arg(long, value_name = "on|off", num_args = 0..=1, default_missing_value = "on")]
    drill: Option<String>,
    /// Do not ask before a new --keep gives up backups
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    credentials: CredentialArgs,
}

/// Creates or changes a schedule.
pub fn set(dir: &Path, args: Args) -> anyhow::Result<()> {
    let Args { name, to, node, cron, time_zone, keep, timeout, overdue_after, bandwidth, drill, yes, credentials } =
        args;
    let credentials = credentials.files();
    let change = Change { to, node, cron, time_zone, keep, timeout, overdue_after, bandwidth, drill, credentials };
    let draft = Draft::new(dir, &name, change)?;
    let agent = Agent::Local(dir.into());
    check_level(&agent)?;
    let tie_breaker_location = skein_backup_engine::tie_breaker::setting::location(agent.via(), &name)?;
    let settings = draft.store(&console::reporter(), &|losses| prompt::consent(Operation::Schedule, losses, yes))?;
    println!("Schedule {name} backs up {settings}.");
    println!("Its next time is {}. To back up now: agent backup run {name}", settings.next(clock::now().wall));
    uncovered::warn_ahead(dir);
    if let Some(former) = tie_breaker_location {
        tie_breaker::follow_schedule(&agent, &name, &former)?;
    }
    Ok(())
}

/// Removes a schedule, if the user has a `copy` of its password or gives it up.
pub fn remove(
    agent: &Agent,
    name: &str,
    copy: Option<&Path>,
    discards_password: bool,
    yes: bool,
) -> anyhow::Result<()> {
    let stored = password(&repository::schedule(agent.via(), Some(name))?);
    let loss = (discards_password && stored.is_some()).then(|| {
        Loss::permanent(format!("the cluster's copy of the password of schedule {name}"))
            .note("Unless you have another, its backups can never be read again.")
    });
    if let Some(stored) = stored.filter(|_| !discards_password) {
        let Some(copy) = copy else {
            bail!(
                "this would delete the password, without which the backups of {name} cannot be read: pass your copy with \
                 --password-file, or pass --discard-password. To print it:\n  \
                 kubectl -n kube-system get secret {PREFIX}{name} -o jsonpath='{{.data.password}}' | base64 -d"
            )
        };
        let bytes = std::fs::read(copy).with_context(|| format!("failed to read {}", copy.display()))?;
        let mut given = Value::Null;
        set_setting(&mut given, "password", &bytes);
        ensure!(password(&given) == Some(stored), "{} does not hold the password of schedule {name}", copy.display());
    }
    prompt::consent(Operation::Unschedule, loss.as_slice(), yes)?;
    tie_breaker::release_schedule(agent, name)?;
    schedule::delete(agent.via(), name)?;
    println!("Schedule {name} is removed. Its generations stay: read them with --repo and your copy of the password.");
    Ok(())
}

/// Prints the cluster's copy of a schedule's password, exactly as it is.
pub fn print_password(agent: &Agent, name: Option<&str>) -> anyhow::Result<()> {
    let stored = password(&repository::schedule(agent.via(), name)?).context("the schedule has no password")?;
    crate::output::to_stdout(format!("{stored}\n").as_bytes());
    Ok(())
}

/// Requests a run, waits for it, and prints its result.
pub fn run_now(agent: &Agent, name: Option<&str>) -> anyhow::Result<()> {
    let name = Schedule::of(&repository::schedule(agent.via(), name)?)?.name;
    check_level(agent)?;
    let last = schedule::run_now(agent.via(), &name, &console::reporter())?;
    if let Some(expired) = &last.outcome.expired {
        eprintln!("{}", printable(&format!("the schedule's --keep has removed {expired}")));
    }
    let summary = format!("backup {name} on node {} {}", last.run.node, last.outcome.summary().1);
    let problems = last.outcome.problems.iter().chain(&last.outcome.hook_output);
    let problems = Vec::from_iter(problems.map(|problem| printable(problem)));
    if last.outcome.is_success() {
        println!("{summary}");
    }
    uncovered::warn(&last.outcome);
    ensure!(last.outcome.is_success(), "{summary}:\n  {}", problems.join("\n  "));
    Ok(())
}

fn check_level(agent: &Agent) -> anyhow::Result<()> {
    ensure!(Feature::Updates.is_enabled(agent.level()?), "scheduled backups need all nodes upgraded first");
    Ok(())
}
