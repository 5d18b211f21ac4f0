//! `agent rollback`: shows what a rollback gives up, asks, and follows it to its result.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use hyper::{Method, StatusCode};

use skein_app::Source;
use skein_app::loss::{self, Consent, Operation};
use skein_client::{Client, refused_with};
use skein_deploy::rollback::{BLOCKED_TIMEOUT, POLL_INTERVAL, REQUEST_TIMEOUT, Subject, describe};
use skein_deploy::speech::{self, Stream};
use skein_insight::ObjectRef;
use skein_insight::apps::Summary;
use skein_insight::naming::{Named, Part};
use skein_insight::rollback::{Progress, Proposal};
use skein_object::text::printable;
use skein_update_policy::rollback::Phase;

use super::connection::ConnectionArgs;
use super::{findings, naming, prompt, protection, token};

/// The arguments of `agent rollback`.
#[derive(clap::Args)]
pub struct Args {
    /// APP for its last update, APP/SERVICE or KIND/NAME; a name alone is first a Deployment's
    #[arg(num_args = 1..=2, required = true, value_name = "WORKLOAD")]
    workload: Vec<String>,
    /// The workload's namespace [default: the context's]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Also return its volumes to their state before the update, giving up all later writes
    #[arg(long)]
    with_data: bool,
    /// Try the version that was rolled back again
    #[arg(long, conflicts_with = "with_data")]
    retry: bool,
    /// Keep the new version and its data, and end its watch period
    #[arg(long, conflicts_with_all = ["with_data", "retry"])]
    keep: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Only say what would happen
    #[arg(long)]
    dry_run: bool,
    /// How long to wait for the result
    #[arg(long, default_value = "10m", value_parser = token::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Runs the command.
pub fn run(args: &Args, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    let client = args.connection.client(settings_file)?;
    let text = args.workload.join("/");
    let named = naming::resolve(&client, &text, args.namespace.as_deref(), Part::Service)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let steps = runtime.block_on(plan(args, &client, &text, &named))?;
    let losses = Vec::from_iter(steps.iter().flat_map(|(_, proposal)| proposal.losses.clone()));
    let mut effects = steps.iter().flat_map(|(_, proposal)| loss::other_sentences(&proposal.effects, &losses));
    effects.try_for_each(|line| say(&printable(line)))?;
    let first = steps.first().filter(|_| !args.keep && !args.retry);
    if let Some(reminder) = first.and_then(|(subject, _)| super::sync::reminder(&client.detached(), subject.namespace))
    {
        say(&format!("Mounted files are not taken back. {reminder}"))?;
    } else if named.app.as_ref().is_some_and(|app| app.source == Source::Compose) && !args.keep && !args.retry {
        say("Other services stay as they are. Change the Compose file too, since the next `up` applies it.")?;
    } else {
        let warnings = BTreeSet::from_iter(steps.iter().flat_map(|(_, proposal)| &proposal.undone_by));
        for warning in warnings {
            eprintln!("warning: {}", printable(warning));
        }
    }
    if args.dry_run {
        prompt::show(&losses);
        return Ok(());
    }
    let consent = prompt::consent(Operation::Rollback, &losses, args.yes)?;
    let began = Instant::now();
    runtime.block_on(async {
        for (subject, proposal) in &steps {
            check_unchanged(subject, proposal).await?;
        }
        // One may wait for another's old version, so all start before any is awaited.
        for (subject, proposal) in &steps {
            start(subject, proposal, &consent).await?;
        }
        for (subject, proposal) in &steps {
            match args.keep {
                true => await_answer(subject, proposal, args.timeout).await?,
                false => follow(subject, proposal, args.timeout).await?,
            }
        }
        anyhow::Ok(())
    })?;
    if let Some((first, _)) = steps.first().filter(|_| args.with_data) {
        let is_subject = |object: &ObjectRef| {
            let reference = naming::reference(object);
            steps.iter().any(|(subject, _)| subject.object == reference)
        };
        let has_subject = |app: &Summary| app.services.iter().any(|it| is_subject(&it.object));
        let wait = args.timeout.saturating_sub(began.elapsed()).min(protection::MAX_WAIT);
        protection::report(&client, first.namespace, &has_subject, wait);
    }
    Ok(())
}

/// Gets a proposal for the named workload, or for those of an app's last update.
async fn plan<'a>(
    args: &'a Args,
    client: &'a Client,
    text: &str,
    named: &'a Named,
) -> anyhow::Result<Vec<(Subject<'a>, Proposal)>> {
    let action = match args {
        Args { retry: true, .. } => "retry",
        Args { keep: true, .. } => "keep",
        Args { with_data: true, .. } => "data",
        _ => "spec",
    };
    let of =
        |object: &'a ObjectRef| Subject { client, object: naming::reference(object), namespace: &object.namespace };
    let is_of_several = named.app.is_some() && named.objects.len() > 1;
    // These two apply to whichever service has a watched or a failed version.
    let is_search = is_of_several && (args.keep || args.retry);
    let subjects = if is_of_several {
        Vec::from_iter(if is_search { &named.objects } else { &named.last_updated }.iter().map(of))
    } else {
        let namespace = args.namespace.as_deref().or(client.namespace.as_deref()).unwrap_or("default");
        let object = if text.contains('/') { text.to_owned() } else { format!("deployment/{text}") };
        vec![naming::single(text, named)?.map_or(Subject { client, object, namespace }, of)]
    };
    let mut steps = Vec::<(Subject<'a>, Proposal)>::new();
    for subject in subjects {
        if steps.iter().any(|(_, earlier)| earlier.others.contains(&subject.object)) {
            continue;
        }
        match subject.ask(action).await {
            Err(error)
                if is_search
                    && matches!(refused_with(&error), Some(StatusCode::CONFLICT | StatusCode::BAD_REQUEST)) => {}
            answer => steps.push((subject, serde_json::from_value(answer?)?)),
        }
    }
    let choices = naming::choices(&named.objects);
    ensure!(!is_search || !steps.is_empty(), "app {text:?} has no version to {action}");
    ensure!(!steps.is_empty(), "app {text:?} has no update that is clearly its last: name one of {choices}");
    Ok(steps)
}

/// Waits until the controller has ended the watch period. The pods of a version that is kept need not be ready.
async fn await_answer(subject: &Subject<'_>, proposal: &Proposal, timeout: Duration) -> anyhow::Result<()> {
    let start = Instant::now();
    loop {
        let now = subject.progress().await?;
        if now.phase != Phase::Watching || now.serial != proposal.before.serial {
            let is_kept = now.running == proposal.before.running || now.phase == Phase::Watching;
            ensure!(is_kept, "{} was rolled back meanwhile; see `{}`", subject.object, subject.why());
            return say(&format!("{} keeps its new version, and {}.", subject.object, now.activity()));
        }
        ensure!(start.elapsed() < timeout, "timed out: {} waits for the leader", subject.object);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn check_unchanged(subject: &Subject<'_>, proposal: &Proposal) -> anyhow::Result<()> {
    let (now, before) = (subject.progress().await?, &proposal.before);
    let is_unchanged = (now.serial, &now.wanted) == (before.serial, &before.wanted);
    ensure!(is_unchanged, "nothing was changed: {} was updated meanwhile; run the command again", subject.object);
    Ok(())
}

async fn start(subject: &Subject<'_>, proposal: &Proposal, _: &Consent) -> anyhow::Result<()> {
    let path = proposal.url();
    let patch = proposal.patch.to_string();
    let request = subject.client.raw(Method::PATCH, &path, "application/json-patch+json", patch.into());
    match tokio::time::timeout(REQUEST_TIMEOUT, request).await.context("the agent did not answer")?? {
        (StatusCode::OK, _) => Ok(()),
        (status, body) => Err(subject.client.refusal(status, &body).into()),
    }
}

/// Waits until the version that `proposal` leads to is ready, and has passed any watch period.
async fn follow(subject: &Subject<'_>, proposal: &Proposal, timeout: Duration) -> anyhow::Result<()> {
    let (start, object) = (Instant::now(), &subject.object);
    let (mut unblocked, mut shown) = (start, String::new());
    loop {
        let is_late = start.elapsed() >= timeout;
        let state = match subject.progress().await {
            Ok(now) => {
                let (is_done, state) = judge(proposal, &now).map_err(|error| error.context(object.clone()))?;
                if is_done || is_late && !proposal.is_request && now.is_on_trial() {
                    now.failure_since(&proposal.before).map(|it| say(&describe(it))).transpose()?;
                    if let Some(limit) = &now.unreplicated {
                        eprintln!("warning: {}", printable(limit));
                    }
                    return say(&format!("{object} {state}."));
                }
                // A request is not held up by the reason why the next update is.
                match now.blocked.filter(|_| !proposal.is_request || now.phase == Phase::Reverting) {
                    Some(why) if unblocked.elapsed() > BLOCKED_TIMEOUT => bail!("{object}: {}", printable(&why)),
                    Some(_) => {}
                    None => unblocked = Instant::now(),
                }
                state
            }
            Err(error) => printable(&format!("cannot be read: {error:#}")),
        };
        ensure!(!is_late, "timed out, and the cluster goes on: {object} {state}; see `{}`", subject.why());
        if state != shown {
            eprintln!("{object} {state}");
            shown = state;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether `proposal` has succeeded, and a description of the workload's state.
fn judge(proposal: &Proposal, now: &Progress) -> anyhow::Result<(bool, String)> {
    let is_over = match now.failure_since(&proposal.before) {
        Some(failure) if proposal.is_request && failure.is_manual && failure.not_reverted.is_none() => true,
        Some(failure) => bail!("{}", describe(failure)),
        None if !proposal.is_request => now.is_settled(),
        None if now.phase == Phase::Reverting => false,
        None if now.serial == proposal.before.serial => return Ok((false, "waits for the leader".into())),
        None => bail!("another update has started; its Events say what became of the rollback"),
    };
    Ok((is_over && now.ready >= now.replicas, now.activity()))
}

fn say(line: &str) -> anyhow::Result<()> {
    Ok(findings::print(&speech::reword(Stream::Out, &format!("{line}\n")))?)
}
