//! `agent updates`: lists images, and asks for checks and updates by annotating workloads as the user.

mod apps;
mod rehearsals;

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use hyper::{Method, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use skein_app::App;
use skein_app::replica_volumes::{self, Fate};
use skein_client::{Client, JSON};
use skein_host::clock;
use skein_insight::reference;
use skein_object::Key;
use skein_object::custom::Catalog;
use skein_object::keys;
use skein_object::text::{self, items, printable, string};
use skein_object::typed::Workload;
use skein_update_policy::annotation;
use skein_update_policy::images::{self, KINDS, Reference, Rehearse, Release, Row, State, survey};

use super::connection::ConnectionArgs;
use super::status::Format;
use super::what_if::table;

/// Timeout for one request to the API.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time to wait for the leader's check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(150);
/// Maximum time to wait for an update to start. After that it is reported as queued.
const APPLY_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The characters to escape in a segment of a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');

/// The arguments of `agent updates`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// The workload's namespace [default: the context's]. Without a workload: look only there [default: everywhere]
    #[arg(short, long, global = true)]
    namespace: Option<String>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t)]
    output: Format,
    /// Also list the Compose services that have not opted in, as at a terminal or for a named app
    #[arg(long, global = true)]
    all_apps: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Ask the registries now, and list the result
    ///
    /// For a Compose service without `update` this only reports: it changes neither the service nor the exit code.
    Check {
        /// An app, or a workload as KIND/NAME, such as deploy/web [default: all]
        #[arg(value_name = "APP")]
        workload: Option<String>,
    },
    /// Update to the newest release, whatever its age, the window and the mode
    ///
    /// For an app it checks, pulls, deploys and waits. It offers rollbacks to a Compose app that has none.
    Apply {
        /// An app, or a workload as KIND/NAME. This also retries a release that was rolled back
        #[arg(value_name = "APP", required_unless_present = "all")]
        workload: Option<String>,
        /// Update every outdated workload that has opted in, one at a time, except those that were rolled back or failed a rehearsal
        #[arg(long, conflicts_with = "workload")]
        all: bool,
        /// Turn the app's rollbacks on first, without asking
        #[arg(long, conflicts_with = "all")]
        rollback: bool,
        /// Leave the app's rollbacks off, without asking
        #[arg(long, conflicts_with_all = ["all", "rollback"])]
        no_rollback: bool,
        #[command(flatten)]
        rehearsal: rehearsals::Flags,
    },
}

type Workloads = Vec<(Key, Value)>;

/// Runs the command.
pub fn run(args: &Args, settings_file: Option<PathBuf>) -> anyhow::Result<()> {
    let client = args.connection.client(settings_file)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let workloads = runtime.block_on(async {
        let name = match &args.command {
            Some(Command::Check { workload } | Command::Apply { workload, .. }) => workload.as_deref(),
            None => None,
        };
        let app = match name.filter(|name| !name.contains('/')) {
            Some(name) => Some(apps::find(&client, name, args.namespace.as_deref()).await?),
            None => None,
        };
        let found = find(&client, args, name, app.as_ref()).await?;
        match (&args.command, &app) {
            (None, _) => Ok(found),
            (Some(Command::Check { .. }), _) => check(&client, found).await,
            (Some(Command::Apply { all, rollback, no_rollback, rehearsal, .. }), None) => {
                ensure!(!rollback && !no_rollback, "--rollback and --no-rollback are for an app, not for KIND/NAME");
                apply(&client, found, *all, rehearsal.choice()).await
            }
            (Some(Command::Apply { rollback, no_rollback, rehearsal, .. }), Some(app)) => {
                let found = check(&client, found).await?;
                let rollback = (*rollback || *no_rollback).then_some(*rollback);
                let requested = Box::pin(apps::update(&client, app, rollback, rehearsal.choice())).await?;
                for (key, _) in found.iter().filter(|(key, _)| requested.contains(&skein_app::api_path(key))) {
                    rehearsals::follow(&client, key, rehearsal.choice()).await?;
                }
                find(&client, args, name, Some(app)).await
            }
        }
    })?;
    let is_named =
        matches!(args.command, Some(Command::Check { workload: Some(_) } | Command::Apply { workload: Some(_), .. }));
    // A script that was written for the followed workloads must not meet rows that `apply --all` never clears.
    let lines = lines(&workloads, args.all_apps || is_named || io::stdout().is_terminal());
    print(&lines, args.output);
    if !matches!(args.command, Some(Command::Apply { workload: Some(_), .. })) && matches!(args.output, Format::Text) {
        apps::advise(&lines);
    }
    let has_unfollowed = workloads.iter().any(|(_, object)| !survey::subjects(object).is_empty());
    if has_unfollowed && matches!(args.command, Some(Command::Apply { all: true, .. })) {
        eprintln!("note: --all skips the services without `x-skein: {{update: ...}}`; name their app to update them");
    }
    let failed = lines.iter().filter(|it| args.command.is_some() && it.is_followed && it.row.state == State::Failed);
    let failed = failed.count();
    ensure!(failed == 0, "failed to check or pull {}", text::count(failed, "image"));
    Ok(())
}

/// The state of one container.
struct Line<'a> {
    key: &'a Key,
    /// The Compose service that it runs.
    service: Option<String>,
    /// Whether it has opted in to image updates.
    is_followed: bool,
    row: Row,
}

fn lines(workloads: &Workloads, has_unfollowed: bool) -> Vec<Line<'_>> {
    let now = clock::now().wall;
    let mut lines = Vec::new();
    for (key, object) in workloads {
        for row in images::rows(object, now) {
            lines.push(Line { key, service: survey::service_of(object, &row.container), is_followed: true, row });
        }
        if has_unfollowed {
            for (subject, row) in survey::rows(object) {
                lines.push(Line { key, service: Some(subject.service), is_followed: false, row });
            }
        }
    }
    lines
}

/// Reads the workloads of `app`, or else the one that `name` stands for, or else all that have images to list.
async fn find(client: &Client, args: &Args, name: Option<&str>, app: Option<&App>) -> anyhow::Result<Workloads> {
    let namespace = app.map(|it| it.namespace.as_str()).or(args.namespace.as_deref());
    let own = namespace.or(client.namespace.as_deref()).unwrap_or("default");
    if let Some(name) = name.filter(|_| app.is_none()) {
        let catalog = Catalog::of([]);
        if let Some((first, _)) = name.split_once('/').filter(|(first, _)| reference::kind(first, &catalog).is_none()) {
            bail!("{name:?} is not KIND/NAME. An app is checked and updated as a whole: name only {first:?}");
        }
        let key = reference::key(name, own, &catalog)?;
        ensure!(KINDS.contains(&key.kind), "{name:?} is not a Deployment, StatefulSet or DaemonSet");
        let object = request(client, &key, None).await?;
        ensure!(
            images::is_followed(&object) || survey::subjects(&object).is_empty(),
            "{name:?} follows no image: name its app instead, {}",
            key.namespace
        );
        ensure!(
            images::is_followed(&object),
            "{} follows no image: annotate it with {}",
            text::name(&key),
            keys::UPDATE
        );
        return Ok(vec![(key, object)]);
    }
    let (mut found, mut refusals) = (Vec::new(), Vec::new());
    for kind in KINDS {
        // A user who may not list everywhere sees the context's namespace.
        let mut answer = send(client, &Key::new(kind, namespace.unwrap_or_default(), ""), None).await?;
        if answer.0 == StatusCode::FORBIDDEN && namespace.is_none() {
            answer = send(client, &Key::new(kind, own, ""), None).await?;
        }
        if answer.0 == StatusCode::FORBIDDEN {
            refusals.push(client.refusal(answer.0, &answer.1));
            continue;
        }
        let is_listed = |object: &&Value| {
            (images::is_followed(object) || !survey::subjects(object).is_empty())
                && app.is_none_or(|app| apps::has(app, object))
        };
        for object in items(&parse(client, answer)?["items"]).iter().filter(is_listed) {
            let metadata = &object["metadata"];
            found.push((Key::new(kind, string(&metadata["namespace"]), string(&metadata["name"])), object.clone()));
        }
    }
    if refusals.len() == KINDS.len() { Err(refusals.remove(0).into()) } else { Ok(found) }
}

async fn check(client: &Client, mut workloads: Workloads) -> anyhow::Result<Workloads> {
    let patch = images::check_request(clock::now().wall);
    for (key, object) in &mut workloads {
        if images::is_followed(object) && images::validate(key.kind, object).is_ok() {
            *object = request(client, key, Some(&patch)).await?;
        }
    }
    if let Err(error) = apps::check(client, &mut workloads).await {
        eprintln!("warning: not all Compose apps were checked: {}", printable(&format!("{error:#}")));
    }
    let is_answered = wait(client, &mut workloads, keys::UPDATE_CHECK, CHECK_TIMEOUT).await?;
    ensure!(is_answered, "the check did not finish within {CHECK_TIMEOUT:?}; it needs a leader: see `agent status`");
    Ok(workloads)
}

async fn apply(
    client: &Client,
    mut workloads: Workloads,
    is_all: bool,
    rehearse: Rehearse,
) -> anyhow::Result<Workloads> {
    let mut requested = Vec::new();
    for (key, object) in &mut workloads {
        let (name, now) = (text::arguments(key), clock::now().wall);
        let mut rows = images::rows(object, now);
        let has_failed = |row: &Row| row.was_tried || row.state == State::RehearsalFailed;
        rows.retain(|row| row.available.is_some() && !(is_all && has_failed(row)));
        if rows.is_empty() {
            continue;
        }
        match images::apply_request(object, &images::available_digests(&rows), now) {
            Ok(mut patch) => {
                crate::prompt::show(&replica_volumes::losses(Workload::of(object), Fate::Replaced));
                rehearse.amend(&mut patch);
                requested.push(key.clone());
                *object = request(client, key, Some(&patch)).await?;
                match annotation::get(object, keys::COMPOSE_SERVICES).filter(|_| io::stderr().is_terminal()) {
                    Some(_) => eprintln!("The update is queued. Follow it with: agent apps {}", key.namespace),
                    None => eprintln!("The update is queued. Follow it with: kubectl rollout status {name}"),
                }
            }
            Err(why) if is_all => eprintln!("Skipping {name}: {}", printable(&why)),
            Err(why) => return Err(anyhow!("failed to update {name}: {}", printable(&why))),
        }
    }
    // One stopped update does not hide the verdicts on the others.
    let mut stopped = Vec::new();
    for key in &requested {
        stopped.extend(rehearsals::follow(client, key, rehearse).await.err().map(|error| format!("{error:#}")));
    }
    ensure!(stopped.is_empty(), "{}", stopped.join("; "));
    wait(client, &mut workloads, keys::UPDATE_APPLY, APPLY_TIMEOUT).await?;
    Ok(workloads)
}

/// Reads the workloads again until the leader has removed the annotation `name`. Returns false after `limit`.
async fn wait(client: &Client, workloads: &mut Workloads, name: &str, limit: Duration) -> anyhow::Result<bool> {
    let (started, mut is_answered) = (Instant::now(), true);
    for (key, object) in workloads {
        while annotation::get(object, name).is_some() {
            *object = request(client, key, None).await?;
            if started.elapsed() > limit {
                is_answered = false;
                break;
            } else if annotation::get(object, name).is_some() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
    Ok(is_answered)
}

async fn request(client: &Client, key: &Key, patch: Option<&Value>) -> anyhow::Result<Value> {
    parse(client, send(client, key, patch).await?)
}

fn parse(client: &Client, (status, body): (StatusCode, Bytes)) -> anyhow::Result<Value> {
    if status.is_success() { Ok(serde_json::from_slice(&body)?) } else { Err(client.refusal(status, &body).into()) }
}

/// Gets or patches `key`, in which an empty name or namespace stands for all.
async fn send(client: &Client, key: &Key, patch: Option<&Value>) -> anyhow::Result<(StatusCode, Bytes)> {
    let part = |prefix: &str, name: &str| match name {
        "" => String::new(),
        name => format!("{prefix}/{}", utf8_percent_encode(name, ESCAPED)),
    };
    let path =
        format!("/apis/apps/v1{}/{}{}", part("/namespaces", &key.namespace), key.kind.plural, part("", &key.name));
    let answer = match patch {
        Some(patch) => client.raw(Method::PATCH, &path, "application/merge-patch+json", patch.to_string().into()),
        None => client.raw(Method::GET, &path, JSON, Bytes::new()),
    };
    tokio::time::timeout(REQUEST_TIMEOUT, answer).await.context("the agent did not answer")?
}

fn print(lines: &[Line<'_>], format: Format) {
    let item = |Line { key, service, is_followed, row }: &Line<'_>| {
        let mut item = json!(row);
        item["workload"] = json!({"kind": key.kind.kind, "namespace": key.namespace, "name": key.name});
        if !is_followed {
            item["service"] = json!(service);
            item["followed"] = false.into();
        }
        item
    };
    match format {
        Format::Json => println!("{:#}", lines.iter().map(item).collect::<Value>()),
        Format::Text if lines.is_empty() => println!("No workload has the annotation {}.", keys::UPDATE),
        Format::Text => print_tables(lines),
    }
}

/// Prints the followed workloads, and then the Compose services. A script finds those that follow among the former.
fn print_tables(lines: &[Line<'_>]) {
    let mut workloads = Vec::new();
    let mut services = Vec::new();
    let glossary = crate::words::glossary();
    for Line { key, service, is_followed, row } in lines {
        let status = format!("{}{}{}", row.state.label(), if row.detail.is_empty() { "" } else { ": " }, row.detail);
        let repository = Reference::parse(&row.image).repository;
        if let Some(service) = service.as_ref().filter(|_| !is_followed || io::stdout().is_terminal()) {
            let image = row.current.as_ref().map_or_else(|| row.image.clone(), |it| format!("{repository}:{}", it.tag));
            let image = image.split('@').next().unwrap_or_default().to_owned();
            let tag = row.available.as_ref().map(|it| it.tag.clone());
            let other_tag = tag.filter(|tag| Reference::parse(&image).tag != Some(tag.as_str())).unwrap_or_default();
            let app = glossary.project(&key.namespace).unwrap_or(key.namespace.as_str()).to_owned();
            services.push(vec![app, service.clone(), image, other_tag, status]);
        } else {
            let release = |release: &Option<Release>| release.as_ref().map(Release::to_string).unwrap_or_default();
            let workload = format!("{}/{}", key.kind.kind.to_lowercase(), key.name);
            let [running, available] = [&row.current, &row.available].map(release);
            workloads.push(vec![key.namespace.clone(), workload, repository.to_owned(), running, available, status]);
        }
    }
    let gap = if workloads.is_empty() || services.is_empty() { "" } else { "\n" };
    let workloads = table(&["NAMESPACE", "WORKLOAD", "IMAGE", "RUNNING", "AVAILABLE", "STATUS"], workloads);
    print!("{workloads}{gap}{}", table(&["APP", "SERVICE", "IMAGE", "NEW TAG", "STATUS"], services));
}
