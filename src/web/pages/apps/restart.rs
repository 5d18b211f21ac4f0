//! Restarts an app or one of its services, with the order and the checks of `agent compose restart`.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::CONTENT_TYPE;
use hyper::{Method, Request, StatusCode};
use maud::{Markup, html};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use skein_api::Access;
use skein_app::loss::{Loss, Operation};
use skein_app::replica_volumes::Fate;
use skein_app::{App, Scope, Source, at_stake, join_names};
use skein_base::ids::Uid;
use skein_compose::convert::names::MANAGER;
use skein_deploy::compose::namespace::COMMAND_MANAGER;
use skein_deploy::compose::snapshot::Snapshot;
use skein_deploy::compose::{lifecycle, objects, preflight::starting_in_restart, replica_volumes};
use skein_git_policy::summary::of_app;
use skein_insight::rollback::Progress;
use skein_object::kinds::{JOB, PERSISTENT_VOLUME_CLAIM, POD};
use skein_object::typed::Workload;
use skein_object::{Key, keys};
use skein_state::store::Entry;

use super::services::unknown;
use crate::backend::Failure;
use crate::consent::Dialog;
use crate::pages::context::{Context, Fields};
use crate::pages::parts::form;
use crate::pages::{preflight, workloads};
use crate::services::members;
use crate::viewer::Viewer;

/// The time that the containers of a one-shot service get to stop, beyond their grace period.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest grace period of a running one-shot service that fits into the time of an action.
const MAX_GRACE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether the user gets a button for a workload of `app`.
pub fn is_offered(context: &Context<'_>, app: &App, workload: &Entry) -> bool {
    is_restartable(app, workload) && context.may("patch", &workload.key, "")
}

/// Renders the button for one service, or for all if `service` is empty.
pub fn button(app: &App, service: &str) -> Markup {
    let label = format!("Restart {}", if service.is_empty() { app.name.as_str() } else { service });
    let fields = [("app", app.name.as_str()), ("ns", app.namespace.as_str()), ("service", service)];
    form("app/restart", &fields, html! { button aria-label=(label) { "Restart" } })
}

fn is_restartable(app: &App, workload: &Entry) -> bool {
    let is_one_shot = app.source == Source::Compose && *workload.key.kind == JOB;
    // An operator would take the change back.
    workload.controller.is_none() && (is_one_shot || workloads::RESTARTABLE.contains(&workload.key.kind))
}

/// Asks, checks that the new containers can start, and then restarts the field `service`, or else all.
///
/// # Errors
/// 428 with the question, 409 if a container could not start, 404 for an unknown app or service, or the API's error.
pub async fn act(viewer: &Viewer, fields: &Fields) -> Result<String, Failure> {
    let app = viewer.app(fields.get("app"), fields.get("ns"))?;
    let (snapshot, entries) = viewer.with_scope(|scope| read(scope, &app));
    let workloads = select(&app, &snapshot, fields.get("service"))?;
    let mut restarts = Vec::new();
    for workload in &workloads {
        let entry = entries.iter().find(|it| it.uid.to_string() == objects::uid(workload));
        let entry = entry.ok_or_else(|| Failure::internal("a workload has no uid"))?;
        restarts.push(Restart { entry, workload });
    }
    for restart in &restarts {
        restart.authorize(viewer)?;
    }
    ask(viewer, &app, &snapshot, &restarts, fields.get("accepted"))?;
    // A refusal of one write must not leave the others done.
    for restart in &restarts {
        restart.try_out(viewer, &snapshot).await?;
    }
    if app.source == Source::Compose {
        preflight::check(viewer, &app.namespace, starting_in_restart(&snapshot, &workloads)).await?;
    }
    for restart in &restarts {
        restart.apply(viewer).await?;
    }
    Ok(format!("Restarting {}.", join_names(&names(&restarts))))
}

/// Returns the workloads that can restart, with the app's pods, and their entries.
fn read(scope: &Scope<'_>, app: &App) -> (Snapshot, Vec<Arc<Entry>>) {
    let entries = Vec::from_iter(app.workloads(scope).into_iter().filter(|it| is_restartable(app, it)).cloned());
    let workloads = entries.iter().map(|it| it.value()).collect();
    let pods = app.pods(scope).iter().map(|it| it.value()).collect();
    (Snapshot { workloads, pods, ..Snapshot::default() }, entries)
}

/// Returns the workloads that restart for `service`, dependencies first.
fn select<'a>(app: &App, snapshot: &'a Snapshot, service: &str) -> Result<Vec<&'a Value>, Failure> {
    let is_named = |workload: &&Value| service.is_empty() || members(workload).iter().any(|it| it.service == service);
    let mut chosen = Vec::from_iter(snapshot.workloads.iter().filter(is_named));
    if chosen.is_empty() {
        let nothing = Failure::new(StatusCode::CONFLICT, format!("{} has nothing to restart.", app.name));
        return Err(if service.is_empty() { nothing } else { unknown(app, service) });
    }
    let mut next = 0;
    while let Some(&restarted) = chosen.get(next) {
        for other in &snapshot.workloads {
            // The cluster knows that a service has `depends_on.restart`, but not for which of its dependencies.
            let follows = objects::annotation(objects::template(other), keys::COMPOSE_DEPENDENCIES).is_some();
            if follows && objects::waits_for(other, restarted) && !chosen.contains(&other) {
                chosen.push(other);
            }
        }
        next += 1;
    }
    lifecycle::start_order(snapshot, chosen).map_err(|error| Failure::new(StatusCode::CONFLICT, error.to_string()))
}

fn names(restarts: &[Restart<'_>]) -> Vec<String> {
    restarts.iter().flat_map(|it| members(it.workload)).map(|it| it.service).collect()
}

/// Fails with the question, unless the user has `accepted` a restart of the same workloads with the same cost.
fn ask(
    viewer: &Viewer,
    app: &App,
    snapshot: &Snapshot,
    restarts: &[Restart<'_>],
    accepted: &str,
) -> Result<(), Failure> {
    let workloads = Vec::from_iter(restarts.iter().map(|it| it.workload));
    let mut losses = replica_volumes::losses(&workloads, &snapshot.pods, Fate::Replaced);
    let volumes = if losses.is_empty() { "Volumes" } else { "Named volumes" };
    let mut lines = vec![
        format!("Restart {}?", names(restarts).join(", ")),
        format!("Each gets a new container. {volumes} and folders stay; files that were written elsewhere are lost."),
    ];
    for restart in restarts {
        if restart.is_replacement() {
            lines.push(format!("{} runs again from its start.", restart.name()));
        } else if objects::is_stopped(restart.workload) {
            lines.push(format!("{} is stopped, and starts.", restart.name()));
        }
    }
    let is_from_git = !of_app(&viewer.backend().handle.snapshot(), app).is_empty();
    if app.source == Source::Compose && !is_from_git && restarts.iter().any(|it| it.mounts_copies(viewer)) {
        lines.push(
            "Mounted files stay as the cluster has them. To send edits from the project's folder, run \
             `agent compose restart` there."
                .to_owned(),
        );
    }
    let mut identity = lines.concat();
    identity.extend(losses.iter().map(Loss::to_string));
    for restart in restarts {
        let Some(template) = lifecycle::restarted_template(restart.workload) else { continue };
        let warning = viewer.with_scope(|scope| Progress::of(scope, restart.entry).warning);
        let Some(warning) = warning.filter(|it| it.applies_to(&template)) else { continue };
        identity.push_str(&warning.message);
        match at_stake::undo(&warning) {
            Some(loss) => losses.push(loss),
            None => lines.push(format!("Warning: {}.", warning.message)),
        }
    }
    let token = Uid::derived(&[identity.as_bytes()]).to_string();
    Dialog { lines: &lines, losses: &losses, token: &token }.consent(Operation::ComposeRestart, accepted).map(drop)
}

/// The restart of one workload.
struct Restart<'a> {
    entry: &'a Entry,
    workload: &'a Value,
}

impl Restart<'_> {
    /// Returns whether it is a Job, whose template cannot change, so that another takes its place.
    fn is_replacement(&self) -> bool {
        *self.entry.key.kind == JOB
    }

    fn name(&self) -> String {
        skein_app::service_name(self.entry)
    }

    /// Returns whether it mounts the cluster's copy of a file or a folder of its project.
    fn mounts_copies(&self, viewer: &Viewer) -> bool {
        let spec = Workload::of(self.workload).pod_spec();
        let stands_for_folder = |claim: &str| {
            let key = Key::new(&PERSISTENT_VOLUME_CLAIM, self.entry.key.namespace.as_str(), claim);
            viewer.with_scope(|scope| scope.get(&key).found().is_some_and(|it| objects::is_restored_path(&it.value())))
        };
        spec.volumes().any(|it| it.config_map().is_some() || it.secret().is_some())
            || spec.claims().any(|it| stands_for_folder(it.claim_name()))
    }

    fn authorize(&self, viewer: &Viewer) -> Result<(), Failure> {
        let verbs: &[&str] = if self.is_replacement() { &["patch", "delete", "create"] } else { &["patch"] };
        verbs.iter().try_for_each(|verb| viewer.authorize(&Access::of_key(verb, &self.entry.key)))
    }

    /// Fails if [`Self::apply`] would. Nothing is written.
    async fn try_out(&self, viewer: &Viewer, snapshot: &Snapshot) -> Result<(), Failure> {
        let refuse = |reason: &str| Err(Failure::new(StatusCode::CONFLICT, format!("{} {reason}.", self.name())));
        if Workload::of(self.workload).spec().paused() {
            return refuse("is paused, so a restart would not take effect");
        }
        if !self.is_replacement() {
            return self.patch(viewer, &lifecycle::restart_patch(self.workload), "&dryRun=All").await;
        }
        if self.grace() > MAX_GRACE && snapshot.containers(self.workload).iter().any(|it| it.is_running()) {
            return refuse("may take too long to stop for the browser: use `agent compose restart`");
        }
        // The name is taken until the old Job is gone, and then it is too late to learn of a refusal.
        let mut trial = lifecycle::fresh_job(self.workload);
        trial["metadata"]["name"] = "restart-trial".into();
        let jobs = objects::collection("batch/v1", &self.entry.key.namespace, "jobs");
        viewer.request(Method::POST, &format!("{jobs}?dryRun=All"), Some(&trial)).await.map(drop)
    }

    async fn apply(&self, viewer: &Viewer) -> Result<(), Failure> {
        if !self.is_replacement() {
            return self.patch(viewer, &lifecycle::restart_patch(self.workload), "").await;
        }
        let path = objects::path(self.workload);
        let options = json!({"propagationPolicy": "Background", "preconditions": {"uid": objects::uid(self.workload)}});
        viewer.request(Method::DELETE, &path, Some(&options)).await?;
        self.await_removal(viewer).await?;
        let head = Request::patch(format!("{path}?fieldManager={MANAGER}&force=true"))
            .header(CONTENT_TYPE, "application/apply-patch+yaml");
        viewer.backend().send(viewer.caller(), head, lifecycle::fresh_job(self.workload).to_string().into()).await?;
        self.patch(viewer, &lifecycle::succession_patch(self.workload), "").await
    }

    async fn patch(&self, viewer: &Viewer, patch: &Value, query: &str) -> Result<(), Failure> {
        let path = format!("{}?fieldManager={COMMAND_MANAGER}{query}", objects::path(self.workload));
        viewer.request(Method::PATCH, &path, Some(patch)).await.map(drop)
    }

    fn grace(&self) -> Duration {
        let spec = Workload::of(self.workload).pod_spec();
        Duration::from_secs(spec.termination_grace_period_seconds().unwrap_or_default().unsigned_abs())
    }

    /// Waits until a deleted Job is gone, and none of its containers can write beside those of its successor.
    async fn await_removal(&self, viewer: &Viewer) -> Result<(), Failure> {
        let deadline = Instant::now() + self.grace().min(MAX_GRACE) + REMOVAL_TIMEOUT;
        while self.is_present(viewer) {
            if Instant::now() > deadline {
                let text = format!("{} does not stop, and is removed. Deploy the app to get it back.", self.name());
                return Err(Failure::new(StatusCode::GATEWAY_TIMEOUT, text));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn is_present(&self, viewer: &Viewer) -> bool {
        let view = viewer.backend().handle.snapshot();
        let may_run = |pod: &Entry| !pod.is_finished() && !objects::is_lost(&pod.value());
        view.by_uid(self.entry.uid).is_some() || view.controlled_by(self.entry.uid, &POD).any(|pod| may_run(pod))
    }
}
