//! The part of `up` without `-d`: follows the logs until the services end or the user interrupts.

use tokio::signal::unix::{Signal, SignalKind, signal};

use skein_app::replica_volumes::Fate;
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::selection::Selection;
use skein_deploy::compose::snapshot::Snapshot;
use skein_deploy::compose::wait::{self, Goal};
use skein_deploy::compose::{lifecycle, replica_volumes, report};

use super::args::Up;
use super::logs::{self, View};

/// The exit code after an interrupt, as in a shell.
pub const INTERRUPTED: u8 = 130;

/// The signals that stop an attached project.
pub struct Interrupts([Signal; 2]);

impl Interrupts {
    /// Starts to catch SIGINT and SIGTERM.
    ///
    /// # Errors
    /// Fails if a handler cannot be installed.
    pub fn listen() -> std::io::Result<Self> {
        Ok(Self([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?]))
    }

    /// Waits for a signal.
    pub async fn next(&mut self) {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

/// Follows the selected services, and returns the command's exit code. `before` is their state before the `up`.
pub async fn run(
    namespace: &Namespace<'_>,
    selection: &Selection,
    before: &Snapshot,
    args: &Up,
    colour: bool,
) -> anyhow::Result<u8> {
    let (services, view) = (&selection.services, view(selection, before, args, colour));
    let (mut interrupts, mut abort) = (Interrupts::listen()?, None);
    let mut is_done = |snapshot: &Snapshot| {
        abort = abort_code(snapshot, services, args);
        abort.is_some() || logs::have_ended(snapshot, services)
    };
    let goals = wait::goals(Some(&selection.project), services, Goal::Started);
    let awaits_exit = args.exit_code_from.is_some() || args.abort_on_container_exit || args.abort_on_container_failure;
    let followed = async {
        let mut has_ended = false;
        let mut note_end = |snapshot: &Snapshot| {
            has_ended = is_done(snapshot);
            has_ended
        };
        logs::follow(namespace, &view, &mut note_end).await?;
        // The output is closed, but the exit code and the stop are still due.
        if awaits_exit && !has_ended {
            logs::follow(namespace, &View::default(), &mut is_done).await?;
        }
        anyhow::Ok(())
    };
    let attached = async { tokio::try_join!(wait::until(namespace, &goals, None), followed).map(drop) };
    let is_interrupted = tokio::select! {
        result = attached => result.map(|()| false)?,
        () = interrupts.next() => true,
    };
    let Some(code) = abort.or(is_interrupted.then_some(INTERRUPTED)) else { return Ok(0) };
    report::progress("stopping; press Ctrl-C again to leave that to the cluster");
    let snapshot = Snapshot::read(namespace).await?;
    super::commands::mention_stopped_containers(&snapshot, &snapshot.workloads_of(services));
    crate::prompt::show(&replica_volumes::losses(&snapshot.workloads_of(services), &snapshot.pods, Fate::Stopped));
    tokio::select! {
        stopped = lifecycle::stop(namespace, snapshot.workloads_of(services), args.timeout) => stopped?,
        () = interrupts.next() => lifecycle::request_stop(namespace, &snapshot.workloads_of(services)).await?,
    }
    Ok(code)
}

fn view(selection: &Selection, before: &Snapshot, args: &Up, colour: bool) -> View {
    let named = if args.attach.is_empty() && !args.attach_dependencies { &args.services } else { &args.attach };
    let is_attached = |service: &&String| {
        (named.is_empty() || named.contains(service))
            && !args.no_attach.contains(service)
            && (selection.project.view().service(service).attach() != Some(false) || args.attach.contains(service))
    };
    let earlier = before.containers_of(&selection.services);
    let ids = earlier
        .iter()
        .flat_map(|container| [container.status.container_id(), container.exited_id().unwrap_or_default()]);
    View {
        services: selection.services.iter().filter(is_attached).cloned().collect(),
        prefix: !args.prefix.no_log_prefix,
        colour: colour && !args.prefix.no_color,
        timestamps: args.timestamps,
        skip_past: ids.map(str::to_owned).collect(),
        ..View::default()
    }
}

/// Returns the exit code if a container's exit ends the project. With `--exit-code-from`, that is the named service's
/// exit or another's failure.
fn abort_code(snapshot: &Snapshot, services: &[String], args: &Up) -> Option<u8> {
    let workloads = snapshot.workloads_of(services).into_iter();
    let current =
        |workload| snapshot.containers(workload).into_iter().filter(move |it| snapshot.is_current(it.pod, workload));
    let exits = workloads.flat_map(current).filter_map(|it| Some((it.last_exit_code()?, it.service)));
    let mut exits: Vec<_> = exits.collect();
    exits.retain(|(code, service)| match &args.exit_code_from {
        Some(named) => named == service || *code != 0,
        None => args.abort_on_container_exit || (args.abort_on_container_failure && *code != 0),
    });
    let named = exits.iter().find(|(_, service)| args.exit_code_from.as_ref() == Some(service));
    let (code, service) = named.or(exits.first())?;
    report::progress(&format!("{service} exited with code {code}"));
    Some(u8::try_from(*code).unwrap_or(u8::MAX))
}
