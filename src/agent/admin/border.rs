//! Keeps the guards of adopted projects on this node's Docker, and reports other containers that can write to the
//! folders of its pods or have lost such a project from their network. Docker is left alone while there are neither.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{sleep, timeout};

use skein_app::border::{self, Duties, Folder, Writer};
use skein_base::features::Feature;
use skein_base::image::Reference;
use skein_base::order::Order as _;
use skein_compose::convert::names;
use skein_node_handle::Handle;
use skein_object::Key;
use skein_object::kinds::{CONFIG_MAP, DAEMON_SET, DEPLOYMENT, JOB, NAMESPACE, POD};
use skein_runtime::docker::local::others::{self, Listed, Other, PROJECT, SERVICE};
use skein_runtime::docker::local::{LocalDocker, guard};
use skein_state::store::Snapshot;

/// Minimum interval between two readings of the duties.
const READ_INTERVAL: Duration = Duration::from_millis(500);
/// Shortest and longest wait after a failure.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(60));
/// Maximum number of attempts to write one report.
const MAX_ATTEMPTS: usize = 3;
/// Timeout for one pass, since a hung Docker or file system answers nothing.
const PASS_TIMEOUT: Duration = Duration::from_secs(120);

/// Docker's events, while there are duties.
type Changes = Option<BoxStream<'static, ()>>;

struct Border {
    handle: Handle,
    node: String,
    docker: LocalDocker,
    /// The projects whose guards this process has raised. A prune may have removed the holders that show them.
    raised: BTreeSet<String>,
}

/// Runs until the event loop stops.
pub async fn watch(handle: Handle, node: String, socket: PathBuf) -> Option<()> {
    let docker = LocalDocker::at(&socket);
    let mut border = Border { handle: handle.clone(), node, docker, raised: BTreeSet::new() };
    let mut changes = None;
    let mut backoff = BACKOFF.0;
    loop {
        let duties = Duties::of(&handle.snapshot(), &border.node, names::namespace);
        let done =
            timeout(PASS_TIMEOUT, border.pass(&duties, &mut changes)).await.unwrap_or_else(|late| Err(late.into()));
        let retry =
            done.inspect_err(|error| tracing::debug!(%error, "failed to guard the border with Docker")).is_err();
        let pause = backoff;
        backoff = if retry { (backoff * 2).min(BACKOFF.1) } else { BACKOFF.0 };
        tokio::select! {
            changed = await_other_duties(&handle, &border.node, &duties) => changed?,
            () = await_change(&mut changes) => {}
            () = sleep(pause), if retry => {}
        }
    }
}

impl Border {
    async fn pass(&mut self, duties: &Duties, changes: &mut Changes) -> io::Result<()> {
        if duties.is_empty() {
            *changes = None;
        } else if changes.is_none() {
            *changes = Some(others::changes(&self.docker).await?);
        }
        // The report comes first, since a container may be gone in a moment.
        let reported = self.report(duties).await;
        self.keep_guards(duties).await.and(reported)
    }

    async fn keep_guards(&mut self, duties: &Duties) -> io::Result<()> {
        let mut outcome = Ok(());
        for (project, held) in &duties.guards {
            let namespace = &names::namespace(project);
            let guard = guard::Guard { project, namespace, node: &self.node, names: held };
            self.raised.insert(project.clone());
            outcome = outcome.and(guard.raise(&self.docker).await);
        }
        self.raised.extend(guard::projects(&self.docker, Some(&self.node)).await?);
        // A node that may lack records keeps the guards of the projects that it does not know.
        let is_known = |project: &str| {
            duties.is_complete
                || self.handle.snapshot().get(&Key::cluster(&NAMESPACE, names::namespace(project))).is_some()
        };
        let ended =
            Vec::from_iter(self.raised.iter().filter(|it| !duties.guards.contains_key(*it) && is_known(it)).cloned());
        for project in &ended {
            guard::lift(&self.docker, project).await?;
            self.raised.remove(project);
            tracing::info!(project, "Docker can start the project again");
        }
        outcome
    }

    async fn report(&self, duties: &Duties) -> io::Result<()> {
        let trust = self.handle.trust_state();
        let is_worker = trust.members.workers().any(|worker| worker.name == self.node);
        if is_worker && !Feature::OtherWriters.is_enabled(trust.level) {
            return Ok(());
        }
        let is_idle = duties.folders.is_empty() && duties.networks.is_empty();
        let others = if is_idle { Vec::new() } else { others::running(&self.docker).await? };
        let neighbours = cut_off(&duties.networks, &others);
        let folders = duties.folders.clone();
        let mut found = skein_io::task::blocking(move || writers(&folders, &others)).await.map_err(io::Error::other)?;
        found.extend(neighbours);
        // Others write to the Node too, and the container may be gone by the next pass.
        let mut outcome = Ok(());
        for _ in 0..MAX_ATTEMPTS {
            let Some(change) = border::report(&self.handle.snapshot(), &self.node, &found) else { return Ok(()) };
            outcome = self.handle.commit(change, false).await.map(drop).map_err(io::Error::other);
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }
}

/// Pairs the folders with the containers that can write to them, whichever symbolic links lead there.
fn writers(folders: &BTreeSet<Folder>, others: &[Other]) -> Vec<Writer> {
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mut found = Vec::new();
    for other in others {
        let listed = Listed::of(&other.listed);
        let paths = Vec::from_iter(other.paths.iter().map(|path| real(path)));
        let is_shared = |it: &&Folder| paths.iter().any(|path| border::overlap(path, &real(Path::new(&it.path))));
        let shared = folders.iter().filter(is_shared);
        found.extend(shared.map(|folder| Writer::new(folder, listed.name(), &identity(listed, &folder.project))));
    }
    found
}

/// Pairs the networks that projects have left with the containers that are still on them.
fn cut_off(networks: &BTreeSet<(String, String)>, others: &[Other]) -> Vec<Writer> {
    let mut found = Vec::new();
    for listed in others.iter().map(|it| Listed::of(&it.listed)) {
        let shared = networks.iter().filter(|(_, network)| listed.is_on(network));
        let identity = identity(listed, "");
        found.extend(shared.map(|(namespace, network)| Writer::cut_off(namespace, network, listed.name(), &identity)));
    }
    // Docker lists the newest container first, and a mere change of order must not cause a write.
    found.order_by(|a, b| a.container.cmp(&b.container));
    found
}

/// Returns what an acknowledgement covers. A file server keeps it through updates, and a cron job through its random
/// names. A second instance of the project itself is news each time.
fn identity(container: Listed<'_>, project: &str) -> String {
    match (container.labels().get(PROJECT), container.labels().get(SERVICE)) {
        (Some(own), _) if own == project => format!("{:.12}", container.id()),
        (Some(other), Some(service)) => format!("{other}/{service}"),
        _ => Reference::parse(container.image()).repository.to_owned(),
    }
}

async fn await_other_duties(handle: &Handle, node: &str, duties: &Duties) -> Option<()> {
    let kinds = [&NAMESPACE, &DEPLOYMENT, &DAEMON_SET, &JOB, &POD, &CONFIG_MAP];
    let revisions = |view: &Snapshot| (view.is_complete(), kinds.map(|kind| view.last_change(kind)));
    let mut seen = None;
    loop {
        let view = handle.wait_until(|view| Some(revisions(view)) != seen).await?;
        if Duties::of(&view, node, names::namespace) != *duties {
            return Some(());
        }
        seen = Some(revisions(&view));
        drop(view);
        sleep(READ_INTERVAL).await;
    }
}

/// Waits for an event, and takes those that have piled up with it. Forgets a stream that has ended.
async fn await_change(changes: &mut Changes) {
    let Some(stream) = changes else { return std::future::pending().await };
    let mut next = Some(stream.next().await);
    while next == Some(Some(())) {
        next = stream.next().now_or_never();
    }
    if next.is_some() {
        *changes = None;
        sleep(BACKOFF.0).await;
    }
}
