//! `agent compose logs`, and the logs of an attached `up`.

mod earlier;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::body::Incoming;
use jiff::Timestamp;

use skein_client::{self as client, JSON};
use skein_compose::Project;
use skein_compose::load::units;
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::snapshot::{Container, Snapshot};
use skein_deploy::compose::watch::Watch;
use skein_deploy::compose::{objects, report};
use skein_object::text::printable;
use skein_object::typed::{Metadata, Workload};

use super::args::Logs;

/// The longest line that is buffered. A longer one is printed in pieces.
const MAX_LINE_BYTES: usize = 1 << 20;

/// The time that logs get to arrive after the last container has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The ANSI colours of the prefixes.
const COLOURS: [u8; 6] = [36, 33, 32, 35, 34, 96];

/// The choice of logs, and their format.
#[derive(Default)]
pub struct View {
    /// The services.
    pub services: Vec<String>,
    /// The only replica to show.
    pub index: Option<usize>,
    /// Whether lines start with the container's name.
    pub prefix: bool,
    /// Whether the prefix is coloured.
    pub colour: bool,
    /// Whether lines show their time.
    pub timestamps: bool,
    /// The number of earlier lines of each replica.
    pub tail: Option<u64>,
    /// The time of the first line.
    pub since: Option<Timestamp>,
    /// The time after the last line.
    pub until: Option<Timestamp>,
    /// The IDs of containers whose earlier lines are not shown.
    pub skip_past: Vec<String>,
    /// The IDs of ended containers whose logs have been printed.
    pub printed: Vec<String>,
}

/// The log of a container, with all of its runs.
struct Source {
    id: String,
    path: String,
    /// The path once the container is removed, which its pod's status may not say yet.
    ended_path: Option<String>,
    prefix: String,
    /// The position of its service in the view, and the number of its replica.
    replica: (usize, usize),
    is_running: bool,
    /// The number of restarts before its latest run, and that run's start.
    restarts: u64,
    started: Option<Timestamp>,
    /// Whether its pod has been replaced.
    is_outdated: bool,
}

/// The logs of one replica.
#[derive(Default)]
struct History {
    /// Those of ended containers, oldest first.
    earlier: Vec<Source>,
    /// That of the container that the replica has now.
    present: Option<Source>,
}

/// The progress in one log.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// The time of the last line that was printed.
    last: Option<Timestamp>,
    is_being_read: bool,
    /// The run that was the latest at the last read, by its restart count.
    restarts: Option<u64>,
    /// Whether that run has been read to its end.
    is_complete: bool,
}

impl Cursor {
    /// Claims the next read of the log, if it can have new lines.
    fn take(&mut self, source: &Source) -> bool {
        let is_exhausted = self.is_complete && self.restarts == Some(source.restarts);
        !is_exhausted && !std::mem::replace(&mut self.is_being_read, true)
    }
}

/// Runs `logs`.
pub async fn run(
    namespace: &Namespace<'_>,
    project: Option<&Project>,
    args: &Logs,
    colour: bool,
) -> anyhow::Result<()> {
    let snapshot = Snapshot::read(namespace).await?;
    let view = View {
        services: snapshot.select(&args.services, project)?,
        index: args.index,
        prefix: !args.prefix.no_log_prefix,
        colour: colour && !args.prefix.no_color,
        timestamps: args.timestamps,
        tail: parse_tail(&args.tail)?,
        since: args.since.as_deref().map(parse_time).transpose()?,
        until: args.until.as_deref().map(parse_time).transpose()?,
        ..View::default()
    };
    let histories = view.histories(namespace, &snapshot).await;
    let Some(mut failed) = print(namespace, &view, &histories, !args.follow).await else { return Ok(()) };
    if args.follow {
        let earlier = histories.iter().flat_map(|history| &history.earlier);
        let view = View { printed: earlier.map(|source| source.id.clone()).collect(), ..view };
        let is_over = || view.until.is_some_and(|until| until < Timestamp::now());
        return follow(namespace, &view, &mut |snapshot| is_over() || have_ended(snapshot, &view.services)).await;
    }
    if !failed.is_empty() {
        // A log that has gone since it was listed is no failure: a moment later, it would not have been listed.
        let now = view.histories(namespace, &Snapshot::read(namespace).await?).await;
        failed.retain(|id| now.iter().flat_map(|it| it.earlier.iter().chain(&it.present)).any(|it| it.id == *id));
    }
    ensure!(failed.is_empty(), "{} of the logs could not be read", failed.len());
    Ok(())
}

/// Prints the logs as they are, one replica after the other. Returns the IDs of those that could not be read, or `None`
/// if standard output is closed.
async fn print(
    namespace: &Namespace<'_>,
    view: &View,
    histories: &[History],
    with_present: bool,
) -> Option<Vec<String>> {
    let mut failed = Vec::new();
    for history in histories {
        let present = history.present.iter().filter(|_| with_present).map(|source| (source, view.tail));
        for (source, tail) in view.share_tail(namespace, history).await.into_iter().chain(present) {
            match view.copy(namespace, source, tail, false, &mut None).await {
                Err(error) if is_broken_pipe(&error) => return None,
                Err(error) => {
                    report::warn(&format!("failed to read a log: {error:#}"));
                    failed.push(source.id.clone());
                }
                Ok(()) => {}
            }
        }
    }
    Some(failed)
}

/// Counts the lines of a log, up to `limit`. A log that cannot be read has none, and is reported when it is printed.
async fn count_lines(namespace: &Namespace<'_>, source: &Source, limit: u64) -> u64 {
    let Ok(mut body) = source.open(namespace, &format!("tailLines={limit}")).await else { return 0 };
    let mut count = 0;
    while let Some(Ok(frame)) = body.frame().await {
        count += frame.data_ref().map_or(0, |data| data.split(|&byte| byte == b'\n').count() as u64 - 1);
    }
    count.min(limit)
}

/// Whether none of `services` runs or is going to.
pub fn have_ended(snapshot: &Snapshot, services: &[String]) -> bool {
    snapshot.workloads_of(services).into_iter().all(|workload| {
        let mut containers = snapshot.containers(workload);
        containers.retain(|container| services.contains(&container.service));
        let is_idle = objects::is_idle(workload);
        let is_over = |it: &Container<'_>| it.has_exited() && snapshot.is_current(it.pod, workload);
        match objects::kind(workload) {
            _ if is_idle => !containers.iter().any(Container::is_running),
            "Job" => Workload::of(workload).is_finished(),
            _ => !containers.is_empty() && containers.iter().all(is_over),
        }
    })
}

/// Follows logs, also across restarts and new pods, until `is_done` or standard output is closed.
pub async fn follow(
    namespace: &Namespace<'_>,
    view: &View,
    is_done: &mut dyn FnMut(&Snapshot) -> bool,
) -> anyhow::Result<()> {
    let mut watch = Watch::new(namespace, &Snapshot::KINDS);
    let cursors = RefCell::new(BTreeMap::<String, Cursor>::new());
    let mut streams = FuturesUnordered::new();
    loop {
        // The API may be away for a while, as when its node restarts.
        let snapshot = watch.read().await.ok().map(Snapshot::of);
        for source in snapshot.iter().flat_map(|snapshot| view.sources(snapshot)) {
            if cursors.borrow_mut().entry(source.id.clone()).or_default().take(&source) {
                streams.push(view.stream(namespace, source, &cursors));
            }
        }
        let is_last = snapshot.is_some_and(|snapshot| is_done(&snapshot));
        let mut is_open = true;
        let pump = async {
            while is_open && let Some(open) = streams.next().await {
                is_open = open;
            }
        };
        if is_last {
            tokio::time::timeout(DRAIN_TIMEOUT, pump).await.ok();
            return Ok(());
        }
        tokio::select! {
            () = watch.changed() => {}
            () = pump.then(|()| std::future::pending()) => {}
        }
        if !is_open {
            return Ok(());
        }
    }
}

/// Strips the runtime's prefix from a container's ID.
fn bare_id(id: &str) -> &str {
    id.rsplit('/').next().unwrap_or(id)
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

impl Source {
    async fn open(&self, namespace: &Namespace<'_>, query: &str) -> anyhow::Result<Incoming> {
        let get = async |path: &str| {
            let path = format!("{path}&{query}");
            namespace.client.open(Method::GET, &path, JSON, client::full(bytes::Bytes::new())).await
        };
        let response = match (get(&self.path).await, &self.ended_path) {
            (Err(error), Some(path)) if client::refused_with(&error).is_some() => get(path).await.map_err(|_| error),
            (opened, _) => opened,
        };
        Ok(response?.into_body())
    }
}

impl View {
    fn sources(&self, snapshot: &Snapshot) -> Vec<Source> {
        let source = |container: Container<'_>| {
            let id = if container.is_running() { Some(container.status.container_id()) } else { container.exited_id() };
            let id = bare_id(id.filter(|id| !id.is_empty())?);
            let (pod, name) = (objects::path(container.pod), container.spec.name());
            let path = format!("{pod}/log?container={name}&timestamps=true");
            let is_current = |workload| snapshot.is_current(container.pod, workload);
            let is_outdated = !snapshot.workloads.iter().any(is_current);
            let source = self.source(&container.service, container.index, id, path)?;
            let namespace = Metadata::of_object(container.pod).namespace();
            let ended_path = objects::node_of(container.pod).map(|node| earlier::path_of(namespace, node, id));
            let restarts = container.status.restart_count();
            let started = match container.status.state().running() {
                Some(running) => running.started_at(),
                None => container.status.last_exit().and_then(|exit| exit.started_at()),
            };
            let started = started.and_then(|time| Timestamp::from_microsecond(time.0).ok());
            Some(Source { is_running: container.is_running(), restarts, started, is_outdated, ended_path, ..source })
        };
        let sources = snapshot.containers_of(&self.services).into_iter().filter_map(source);
        sources.filter(|source| self.shows(source) && !self.printed.contains(&source.id)).collect()
    }

    fn source(&self, service: &str, index: usize, id: &str, path: String) -> Option<Source> {
        let width = self.services.iter().map(|service| service.len() + 2).max().unwrap_or_default();
        let position = self.services.iter().position(|it| it == service)?;
        let name = format!("{:width$}  | ", printable(&format!("{service}-{index}")));
        let prefix = match COLOURS[position % COLOURS.len()] {
            _ if !self.prefix => String::new(),
            colour if self.colour => format!("\x1b[{colour}m{name}\x1b[0m"),
            _ => name,
        };
        Some(Source {
            id: id.to_owned(),
            path,
            ended_path: None,
            prefix,
            replica: (position, index),
            is_running: false,
            restarts: 0,
            started: None,
            is_outdated: false,
        })
    }

    fn shows(&self, source: &Source) -> bool {
        self.index.is_none_or(|index| index == source.replica.1)
    }

    /// Finds the present and the earlier logs of each replica.
    async fn histories(&self, namespace: &Namespace<'_>, snapshot: &Snapshot) -> Vec<History> {
        let present = View { services: self.services.clone(), ..View::default() }.sources(snapshot);
        // The log of a pod that has been replaced goes before its successor's, even while the pod still exists.
        let shown = present.iter().filter(|source| source.is_running || !source.is_outdated);
        let shown = Vec::from_iter(shown.map(|source| source.id.as_str()));
        let earlier = earlier::list(namespace, snapshot, &shown).await;
        let mut histories = BTreeMap::<_, History>::new();
        for source in self.sources(snapshot).into_iter().filter(|source| earlier.iter().all(|it| it.id != source.id)) {
            let history = histories.entry(source.replica).or_default();
            history.earlier.extend(history.present.replace(source));
        }
        let earlier = earlier.into_iter().filter_map(|it| self.source(&it.service, it.index, &it.id, it.path));
        for source in earlier.filter(|source| self.shows(source)) {
            histories.entry(source.replica).or_default().earlier.push(source);
        }
        histories.into_values().collect()
    }

    /// Returns the earlier logs that `--tail` reaches back to, each with its number of lines.
    async fn share_tail<'a>(&self, namespace: &Namespace<'_>, history: &'a History) -> Vec<(&'a Source, Option<u64>)> {
        let Some(mut left) = self.tail else { return history.earlier.iter().map(|source| (source, None)).collect() };
        if let Some(present) = history.present.as_ref().filter(|_| left > 0 && !history.earlier.is_empty()) {
            left -= count_lines(namespace, present, left).await;
        }
        let mut shares = Vec::new();
        for source in history.earlier.iter().rev() {
            if left == 0 {
                break;
            }
            shares.push((source, Some(left)));
            left -= count_lines(namespace, source, left).await;
        }
        shares.reverse();
        shares
    }

    /// Follows one log from its cursor until the stream ends. Returns whether standard output is still open.
    async fn stream(
        &self,
        namespace: &Namespace<'_>,
        source: Source,
        cursors: &RefCell<BTreeMap<String, Cursor>>,
    ) -> bool {
        let cursor = cursors.borrow().get(&source.id).copied().unwrap_or_default();
        // A tail applies only to the lines from before the command began.
        let has_restarted = cursor.restarts.is_some_and(|restarts| restarts != source.restarts);
        let mut last = cursor.last.or(source.started.filter(|_| has_restarted));
        let is_skipped = self.skip_past.iter().any(|id| bare_id(id) == source.id);
        let tail = if is_skipped { Some(0) } else { self.tail };
        let result = self.copy(namespace, &source, tail, true, &mut last).await;
        let cursor =
            Cursor { last, is_being_read: false, restarts: Some(source.restarts), is_complete: !source.is_running };
        cursors.borrow_mut().insert(source.id, cursor);
        !result.is_err_and(|error| is_broken_pipe(&error))
    }

    /// Prints the lines after `last`, which it advances.
    async fn copy(
        &self,
        namespace: &Namespace<'_>,
        source: &Source,
        tail: Option<u64>,
        follow: bool,
        last: &mut Option<Timestamp>,
    ) -> anyhow::Result<()> {
        let tail = tail.filter(|_| last.is_none()).map(|lines| format!("&tailLines={lines}")).unwrap_or_default();
        let since = last.or(self.since).map(|time| format!("&sinceTime={time:.0}")).unwrap_or_default();
        let mut body = source.open(namespace, &format!("follow={follow}{tail}{since}")).await?;
        let (mut pending, printed) = (Vec::new(), *last);
        loop {
            let frame = body.frame().await.transpose()?;
            let chunk = frame.as_ref().and_then(|frame| frame.data_ref()).map_or(&[][..], |data| data);
            let newline = chunk.iter().rposition(|&byte| byte == b'\n').map(|at| pending.len() + at + 1);
            pending.extend_from_slice(chunk);
            let is_flushed = frame.is_none() || pending.len() > MAX_LINE_BYTES;
            let complete = if is_flushed { pending.len() } else { newline.unwrap_or_default() };
            io::stdout().write_all(&self.format(&source.prefix, &pending[..complete], printed, last))?;
            pending.drain(..complete);
            if frame.is_none() {
                return Ok(());
            }
        }
    }

    /// Formats the timestamped lines that are newer than `printed`, and sets `last` to the time of the last one.
    fn format(&self, prefix: &str, lines: &[u8], printed: Option<Timestamp>, last: &mut Option<Timestamp>) -> Vec<u8> {
        let mut text = Vec::with_capacity(lines.len());
        for line in lines.split_inclusive(|&byte| byte == b'\n') {
            let stamp = line.split(|&byte| byte == b' ').next().unwrap_or_default();
            let time = std::str::from_utf8(stamp).ok().and_then(|stamp| stamp.parse::<Timestamp>().ok());
            if time.is_some()
                && (time <= printed || time < self.since || time.zip(self.until).is_some_and(|(a, b)| a >= b))
            {
                continue;
            }
            *last = time.or(*last);
            let skipped = if time.is_some() && !self.timestamps { stamp.len() + 1 } else { 0 };
            text.extend_from_slice(prefix.as_bytes());
            text.extend_from_slice(line.get(skipped..).unwrap_or_default());
            text.extend((!line.ends_with(b"\n")).then_some(b'\n'));
        }
        text
    }
}

fn parse_tail(text: &str) -> anyhow::Result<Option<u64>> {
    let lines = if text == "all" { Ok(-1) } else { text.parse::<i64>() };
    Ok(lines.ok().with_context(|| format!("--tail is {text:?}: expected a number or all"))?.try_into().ok())
}

/// Parses a time in RFC 3339, a date or a time in UTC, seconds since 1970, or a duration before now.
fn parse_time(text: &str) -> anyhow::Result<Timestamp> {
    let completed = ["", "Z", "T00:00:00Z"].iter().find_map(|suffix| format!("{text}{suffix}").parse().ok());
    let unix = || Timestamp::from_second(text.parse().ok()?).ok();
    let ago = || Timestamp::now().checked_sub(units::duration(text)?).ok();
    let time = completed.or_else(unix).or_else(ago);
    time.with_context(|| {
        format!("{text:?} is neither a time, such as 2026-01-02T13:23:37Z, nor a duration, such as 42m")
    })
}
