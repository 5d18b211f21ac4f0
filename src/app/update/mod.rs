//! Plans the update of an app to the images that its last check has found.
//!
//! A service that follows its image gets a request for the leader. For the others an [`Update`] does what `pull` and `up`
//! would, so that nothing is pinned, and `down`, `run` and a restore mean the new image by its name.

mod decision;
mod rollback;
mod users;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use skein_base::features::Feature;
use skein_object::kinds;
use skein_object::text::operand;
use skein_object::typed::{Container, Pod, has_rollouts};
use skein_update_policy::images::adopted::{self, Pushed};
use skein_update_policy::images::survey::{self, Subject};
use skein_update_policy::images::{self, Reference, Release, Row, State};
use skein_update_policy::rollback::{Policy, template_of, version};

use crate::parts::{Parts, Service};
use crate::replica_volumes::Fate;
use crate::{App, Patch, Plan, Scope, api_path, join_names, sources};

pub use decision::Decision;

/// The pulls and the new containers of an update. The caller makes them with the user's rights.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Update {
    /// The app's namespace.
    pub namespace: String,
    /// The images to pull.
    pub images: Vec<NewImage>,
    /// The workloads that get them, and the Jobs that run again with them.
    pub targets: Vec<Target>,
    /// Whether some service that gets a new image has no rollback.
    pub lacks_rollback: bool,
    /// The rollbacks that the app can be given.
    pub offer: Option<Offer>,
}

/// An image whose name comes to stand for another release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NewImage {
    /// Its name in the Compose file.
    pub name: String,
    /// The release that the check has found.
    pub release: Release,
    /// The nodes that run or have it.
    pub nodes: Vec<String>,
    /// Whether an adoption has pushed the old image under that name.
    pub is_adopted: bool,
}

/// A workload that gets a new template.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The service's name.
    pub service: String,
    /// The workload as `KIND/NAME`.
    pub object: String,
    /// Its API path.
    pub path: String,
    /// The version of its template. The plan holds only for that.
    pub version: String,
    /// Whether its containers end when their work is done.
    pub runs_once: bool,
    /// Whether its failure would wait for the user's decision, and not be rolled back unasked.
    #[serde(default)]
    pub asks: bool,
}

/// The offer to turn rollbacks on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// The sentences that say what that does.
    pub text: String,
    /// The writes that do it.
    pub patches: Vec<Patch>,
}

/// Returns the line of a Compose file that names `release` of the image `declared`.
pub fn image_line(declared: &str, release: &Release) -> String {
    format!("image: {}", release.image(declared))
}

/// Plans a check of the Compose services that follow no image.
pub(crate) fn check(scope: &Scope<'_>, app: &App) -> Plan {
    if !Feature::ImageSurveys.is_enabled(scope.trust.level) {
        return Plan::refused("checking an app without `update` needs a newer Skein on every machine");
    }
    let mut plan = Plan::default();
    for service in long_running(scope, app) {
        if survey::subjects(&service.object).iter().any(|it| it.exemption.is_none()) {
            plan.patch(service.entry, survey::request(scope.now));
        }
    }
    plan
}

/// Plans the update. With neither patches nor an [`Update`], the effects say why there is none.
pub(crate) fn plan(scope: &Scope<'_>, app: &App) -> Plan {
    let services = long_running(scope, app);
    let source = sources::of_namespace(scope, &app.namespace);
    let mut plan = Plan::default();
    let mut update = Update { namespace: app.namespace.clone(), ..Update::default() };
    let mut updated = Vec::new();
    let mut obstacles = Vec::new();
    for service in &services {
        obstacles.extend(request_followed(scope, service, &mut plan));
        let mut is_updated = false;
        for (subject, row) in survey::rows(&service.object) {
            obstacles.extend(failure(&subject.service, &row));
            let Some(release) = row.available.filter(|_| !service.is_stopped()) else { continue };
            if let Some(obstacle) = obstacle(scope, source.as_deref(), &subject, &release) {
                obstacles.push(obstacle);
                continue;
            }
            plan.effects.push(format!("{} gets the newer {}.", subject.service, subject.declared));
            if row.was_tried {
                plan.warnings.push(format!("This version of {} has been rolled back before.", subject.service));
            }
            add_image(scope, app, &subject, release, &mut update, &mut plan);
            is_updated = true;
        }
        updated.extend(is_updated.then_some(service));
    }
    if updated.is_empty() && plan.patches.is_empty() {
        return if obstacles.is_empty() {
            nothing_to_do(scope, app, &services)
        } else {
            Plan::refused(obstacles.join(" "))
        };
    }
    plan.warnings.append(&mut obstacles);
    if updated.is_empty() {
        return plan;
    }
    updated.iter().flat_map(|it| it.replica_losses(Fate::Replaced)).for_each(|loss| plan.give_up(loss));
    let jobs = jobs_with(scope, app, &update.images);
    if let Some(refusal) = updated.iter().copied().chain(&jobs).find_map(|it| refusal(scope, app, it)) {
        return Plan::refused(refusal);
    }
    if !jobs.is_empty() {
        let names = Vec::from_iter(jobs.iter().map(|it| &it.name));
        plan.effects.push(format!("Runs {} again, with the new image.", join_names(&names)));
    }
    let parts = Parts::of(scope, app);
    let uids = Vec::from_iter(updated.iter().map(|it| it.entry.uid));
    let decision = |service: &Service<'_>| Decision::of(scope, &parts, service, &uids).filter(|_| !runs_once(service));
    update.targets = updated.iter().copied().chain(&jobs).map(|it| target(it, decision(it).is_some())).collect();
    update.lacks_rollback = updated.iter().any(|it| !runs_once(it) && !matches!(Policy::of(&it.object), Ok(Some(_))));
    update.offer = rollback::describe(scope, app, &services, &updated, &decision, &mut plan);
    plan.update = Some(update);
    plan
}

fn long_running<'a>(scope: &Scope<'a>, app: &App) -> Vec<Service<'a>> {
    Service::all(scope, app).into_iter().filter(|it| has_rollouts(it.entry.key.kind)).collect()
}

/// Asks the leader for the releases of the containers that follow their images. Returns what is in the way.
fn request_followed(scope: &Scope<'_>, service: &Service<'_>, plan: &mut Plan) -> Vec<String> {
    let rows = images::rows(&service.object, scope.now);
    let mut obstacles = Vec::from_iter(rows.iter().filter_map(|row| failure(&service.name, row)));
    let Some((row, release)) = rows.iter().find_map(|row| Some((row, row.available.as_ref()?))) else {
        return obstacles;
    };
    match images::apply_request(&service.object, &images::available_digests(&rows), scope.now) {
        Ok(patch) => {
            let repository = Reference::parse(&row.image).repository;
            plan.effects.push(format!("{} gets the newer {repository}:{}.", service.name, release.tag));
            if row.was_tried {
                plan.warnings.push(format!("This version of {} has been rolled back before.", service.name));
            }
            service.replica_losses(Fate::Replaced).into_iter().for_each(|loss| plan.give_up(loss));
            plan.patch(service.entry, patch);
        }
        Err(why) => obstacles.push(format!("{} is not updated: {why}.", service.name)),
    }
    obstacles
}

fn failure(service: &str, row: &Row) -> Option<String> {
    (row.state == State::Failed).then(|| format!("The check of {service} has failed: {}.", row.detail))
}

/// Says why a pull of its tag is not the way to give `release` to a service.
fn obstacle(scope: &Scope<'_>, source: Option<&str>, subject: &Subject, release: &Release) -> Option<String> {
    let service = &subject.service;
    let line = image_line(&subject.declared, release);
    if let Some(source) = source {
        return Some(format!("{service} comes from the git source {source}: commit `{line}` there."));
    }
    if Reference::parse(&subject.declared).digest.is_some() {
        return Some(format!("The Compose file gives {service} a digest: write `{line}` there."));
    }
    if adopted::pushed(scope.snapshot, &subject.declared) == Some(Pushed::Otherwise) {
        return Some(format!("{service} is not updated, since {} was built or pushed.", subject.declared));
    }
    let other = users::opted_out(scope, &subject.declared)?;
    Some(format!(
        "{service} is not updated, since {other} has `update: false`, and would get the new {} too. Give that one a \
         digest or another tag.",
        subject.declared
    ))
}

fn add_image(scope: &Scope<'_>, app: &App, subject: &Subject, release: Release, update: &mut Update, plan: &mut Plan) {
    let name = &subject.declared;
    if update.images.iter().any(|it| users::is_same(&it.name, name)) {
        return;
    }
    let (nodes, away) = users::nodes(scope, app, name);
    if !away.is_empty() {
        plan.warnings.push(format!(
            "The old {name} stays on {}, which cannot pull now. Run `agent compose pull` when that is back.",
            join_names(&away)
        ));
    }
    let others = users::other_apps(scope, app, name);
    if !others.is_empty() {
        plan.warnings.push(format!(
            "{name} is also the image of {}. As with Docker, a container there may get the new one when it next starts.",
            join_names(&others)
        ));
    }
    let is_adopted = adopted::pushed(scope.snapshot, name).is_some();
    update.images.push(NewImage { name: name.clone(), release, nodes, is_adopted });
}

/// Lists the services that run once with one of `images`, such as a migration, which the new version needs.
fn jobs_with<'a>(scope: &Scope<'a>, app: &App, images: &[NewImage]) -> Vec<Service<'a>> {
    let mut jobs = Service::all(scope, app);
    jobs.retain(|job| {
        let is_new = |container: Container<'_>| {
            survey::service_of(&job.object, container.name()).is_some()
                && images.iter().any(|it| users::is_same(&it.name, container.image()))
        };
        *job.entry.key.kind == kinds::JOB && !job.is_stopped() && job.template().spec().containers().any(is_new)
    });
    jobs
}

/// Says why a service cannot be updated now. Nothing is pulled then, since a pull already moves the name.
fn refusal(scope: &Scope<'_>, app: &App, service: &Service<'_>) -> Option<String> {
    let key = &service.entry.key;
    let name = &service.name;
    let is_job = *key.kind == kinds::JOB;
    let verbs: &[&str] = if is_job { &["patch", "delete", "create"] } else { &["patch"] };
    let is_allowed = verbs.iter().all(|verb| (scope.rights)(verb, key.kind, &key.namespace, &key.name))
        && (scope.rights)("create", &kinds::POD, &key.namespace, "");
    if !is_allowed {
        Some(format!("You may not update {name}."))
    } else if is_job && !service.is_finished() {
        Some(format!("{name} runs once, and has not finished. Wait for it, or stop it."))
    } else if skein_update_policy::rollback::state(scope.snapshot, service.entry).is_busy {
        // A third version could take the watched one back with its data.
        let operand = operand(&format!("{}/{name}", app.name));
        Some(format!("The last change to {name} has no verdict yet. Wait, or run `agent rollback {operand} --keep`."))
    } else {
        None
    }
}

fn target(service: &Service<'_>, asks: bool) -> Target {
    let key = &service.entry.key;
    Target {
        service: service.name.clone(),
        object: format!("{}/{}", key.kind.singular, key.name),
        path: api_path(key),
        version: version(template_of(&service.object)),
        runs_once: runs_once(service),
        asks,
    }
}

/// Returns whether a service is a Job, or has exited like one. Its end would count as the failure of an update.
fn runs_once(service: &Service<'_>) -> bool {
    let has_completed = |pod: &Value| {
        let mut statuses = Pod::of(pod).status().container_statuses();
        !statuses.is_empty() && statuses.all(|it| it.state().terminated().is_some_and(|end| end.exit_code() == Some(0)))
    };
    service.is_task() || !service.pods.is_empty() && service.pods.iter().all(|pod| has_completed(&pod.value()))
}

/// Calls an app up to date only as far as a check has shown that.
fn nothing_to_do(scope: &Scope<'_>, app: &App, services: &[Service<'_>]) -> Plan {
    let mut is_any_current = false;
    let mut others = Vec::new();
    for service in services {
        let followed = images::rows(&service.object, scope.now);
        let followed = followed.into_iter().map(|row| (service.name.clone(), row));
        let surveyed = survey::rows(&service.object).into_iter().map(|(subject, row)| (subject.service, row));
        for (name, row) in followed.chain(surveyed) {
            let detail = if row.detail.is_empty() { String::new() } else { format!(": {}", row.detail) };
            match row.state {
                State::UpToDate => is_any_current = true,
                _ if service.workload().is_asleep() => others.push(format!("{name} is asleep: use it, and try again.")),
                _ if service.is_stopped() => others.push(format!("{name} is stopped.")),
                State::Unchecked => others.push(format!("{name} is not checked{detail}.")),
                _ => others.push(format!("{name}{detail}.")),
            }
        }
    }
    let verdict = if is_any_current && others.is_empty() { "is up to date" } else { "has nothing to update" };
    let effects = [format!("{} {verdict}.", app.name)].into_iter().chain(others).collect();
    Plan { effects, ..Plan::default() }
}
