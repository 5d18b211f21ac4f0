//! `agent move` and `agent failover`. The server plans them, and the leader carries them out.

mod copying;
mod session;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::builder::NonEmptyStringValueParser;

use skein_agent::admin::request::Request;
use skein_app::loss::{Loss, Operation};
use skein_app::{App, Outcome, Plan};
use skein_base::duration::DurationSyntax;
use skein_client::Client;
use skein_object::text::printable;

use super::connection::ConnectionArgs;
use super::{plans, prompt};
use copying::Copying;
use session::Session;

/// The arguments of `agent move`.
#[derive(clap::Args)]
pub struct MoveArgs {
    /// The app, as `agent apps` lists it
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    app: String,
    /// The node to move it to
    #[arg(long, value_name = "NODE", required_unless_present = "cancel")]
    to: Option<String>,
    /// End the move that is under way
    #[arg(long, conflicts_with = "to")]
    cancel: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// The arguments of `agent failover`.
#[derive(clap::Args)]
pub struct FailoverArgs {
    /// The app, as `agent apps` lists it
    #[arg(required_unless_present = "node", value_parser = NonEmptyStringValueParser::new())]
    app: Option<String>,
    /// Fail over everything that is on this node
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    node: Option<String>,
    /// Also promote the replicas that their services cannot follow, when a node or its disk is gone for good
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Args)]
struct CommonArgs {
    /// Look only in this namespace [default: everywhere]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Stop waiting after this time, which does not count the copying of a move. The cluster goes on
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    connection: ConnectionArgs,
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    DurationSyntax::Skein.parse(text).ok_or("expected a duration such as 90s or 10m")
}

/// Plans a move, asks, starts it, and waits until the app runs on the target and can fail over again.
pub fn run_move(MoveArgs { app, to, common, .. }: &MoveArgs, settings_file: Option<&PathBuf>) -> anyhow::Result<()> {
    let session = Session::new(common.connection.client(settings_file.cloned())?)?;
    let app = session.apps(Some(app), common.namespace.as_deref())?.pop().context("the server has sent no app")?.app;
    let action =
        [("action", if to.is_some() { "move" } else { "cancel-move" }), ("to", to.as_deref().unwrap_or_default())];
    let plan = session.plan(&app, &action)?;
    plans::print(&plan);
    if common.dry_run {
        prompt::show(&plan.losses);
        return Ok(());
    }
    let earlier = session.last_failure(&app);
    if !plan.patches.is_empty() {
        prompt::consent(Operation::Move, &plan.losses, common.yes)?;
        session.start(&app, &action, &plan)?;
    }
    let (Some(to), Some(outcome)) = (to, &plan.outcome) else { return Ok(()) };
    let show_copies = move || {
        let agent = common.connection.agent(settings_file.cloned()).ok().filter(|_| !outcome.volumes.is_empty())?;
        Some(Copying::start(agent, outcome.volumes.clone()))
    };
    session.await_move(&app, outcome, to, earlier.as_ref(), &show_copies)?;
    session.await_outcome(&app, outcome, common.timeout)?;
    session.await_replicas(&app, outcome, common.timeout)?;
    println!("{} is on {to}.", printable(&app.name));
    Ok(())
}

/// Plans the failover of an app or of a node's apps, asks, starts it, and waits. Fails if anything stays down.
pub fn run_failover(args: &FailoverArgs, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    let (common, node) = (&args.common, args.node.as_deref().unwrap_or_default());
    let session = Session::new(common.connection.client(settings_file.clone())?)?;
    let action = [("action", "failover"), ("node", node), ("force", if args.force { "true" } else { "" })];
    let all = plan_failovers(&session, args, &action)?;
    for (app, plan, _) in &all {
        if args.app.is_none() {
            println!("{}:", printable(&app.arguments()));
        }
        plans::print(plan);
    }
    let losses = Vec::from_iter(all.iter().flat_map(|(_, plan, _)| plan.losses.clone()));
    if common.dry_run {
        prompt::show(&losses);
        return Ok(());
    }
    if all.iter().any(|(_, plan, _)| !plan.patches.is_empty()) {
        prompt::consent(Operation::Failover, &losses, common.yes)?;
    }
    // One app's failure must not keep the others down.
    let started = Vec::from_iter(all.iter().map(|(app, plan, _)| session.start(app, &action, plan)));
    let mut failures = Vec::new();
    for ((app, _, outcome), started) in all.iter().zip(started) {
        let name = printable(&app.name);
        // A service may depend on one that stays down, and then never becomes ready.
        let services = if outcome.stranded.is_empty() { outcome.services.clone() } else { Vec::new() };
        match started
            .and_then(|()| session.await_outcome(app, &Outcome { services, ..outcome.clone() }, common.timeout))
        {
            Err(error) => failures.push(format!("{error:#}")),
            Ok(()) if outcome.stranded.is_empty() => println!("{name} runs again."),
            Ok(()) => {
                failures.push(format!("these parts of {name} stay down: {}", printable(&outcome.stranded.join(", "))));
            }
        }
    }
    // A node learns of all promotions together, so one volume stands for the others.
    let mut volumes = all.iter().flat_map(|(app, _, outcome)| outcome.volumes.iter().map(move |it| (app, it)));
    if let Some((_, last)) = volumes.rfind(|(app, volume)| !session.has_returned(app, volume)) {
        let request = Request::AwaitFence { node: last.from.clone(), volume: last.volume.clone() };
        if let Err(error) = common.connection.agent(settings_file).and_then(|agent| agent.ask::<String>(request)) {
            eprintln!("warning: {error:#}. If its pods still run, clients that reach them write to the old volumes");
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

/// Returns the plans of the selected apps that an outage concerns.
fn plan_failovers(
    session: &Session,
    args: &FailoverArgs,
    action: &[(&str, &str)],
) -> anyhow::Result<Vec<(App, Plan, Outcome)>> {
    let mut apps = session.apps(args.app.as_deref(), args.common.namespace.as_deref())?;
    if let Some(node) = &args.node {
        apps.retain(|it| it.nodes.contains(node));
        if apps.is_empty() && !session.has_node(node)? {
            bail!("there is no node {node:?}; `agent status` lists them");
        }
    }
    let mut all = Vec::new();
    for summary in apps {
        let plan = session.plan(&summary.app, action)?;
        if let Some(outcome) = plan.outcome.clone().filter(|it| *it != Outcome::default()) {
            all.push((summary.app, plan, outcome));
        }
    }
    if all.is_empty() {
        println!("Nothing needs to fail over. `agent move` takes an app off a node that works.");
    }
    Ok(all)
}

/// Returns what the promotion of a claim gives up, if the server can tell. Fails if its pods could not follow.
pub fn check_promotion(client: Client, namespace: &str, claim: &str, to: Option<&str>) -> anyhow::Result<Vec<Loss>> {
    let session = Session::new(client)?;
    // An older server knows no apps. The leader checks this too, but can answer only with an Event.
    let apps = session.apps(None, Some(namespace)).unwrap_or_default();
    let Some(owner) = apps.iter().find(|app| app.volumes.iter().any(|it| it.claim == claim)) else {
        return Ok(Vec::new());
    };
    session
        .plan(&owner.app, &[("action", "check-promotion"), ("claim", claim), ("to", to.unwrap_or_default())])
        .map(|plan| plan.losses)
}
