//! The actions of forms. Each is a request to the API as the user.

use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use skein_app::loss::{HARMLESS_ACTIONS, Loss, Operation};
use skein_app::place::Place;
use skein_app::replica_volumes::{self, Fate};
use skein_app::{Owner, at_stake};
use skein_insight::rollback::Progress;
use skein_insight::words::Glossary;
use skein_object::Key;
use skein_object::kinds::{NODE, Subresource};
use skein_object::text;
use skein_object::typed::Workload;
use skein_state::store::Entry;
use skein_update_policy::rollback::loss::{self, RESTARTED_AT};
use skein_update_policy::rollback::template_of;
use skein_update_policy::views::is_written;

use super::context::Fields;
use super::{
    app_update, apps, backups, drain, editor, files, joining, preflight, restore, rollbacks, source_variables,
    tie_breaker, trash, updates, workloads,
};
use crate::backend::{Failure, Undo, object_path};
use crate::consent::{self, Dialog};
use crate::viewer::Viewer;

/// The action of the editor. Its form is larger than the others, and its result is HTML.
pub const DEPLOY: &str = "/act/deploy";

const SHARED_DATA: &str = "Warning: All its pods write to the same files. A second database server can corrupt them.";

/// Performs the action at `path` with the URL-encoded fields `form`, and returns a sentence about the result.
///
/// # Errors
/// 400 for an invalid field, 404 for an unknown action, or the API's error.
pub async fn act(viewer: &Viewer, path: &str, form: &str) -> Result<String, Failure> {
    let name = path.strip_prefix("/act/").unwrap_or_default();
    // So no action works before somebody has said what it gives up.
    if Operation::of_action(name).is_none() && !HARMLESS_ACTIONS.contains(&name) {
        return Err(Failure::new(StatusCode::NOT_FOUND, format!("{path:?} is not an action")));
    }
    let form = Fields::parse(form);
    // A file's name must not be reworded.
    if let Some(name) = name.strip_prefix("file/") {
        return Box::pin(files::act(viewer, name, &form)).await;
    }
    // Two answers are not sentences, and the form of a Kubernetes object keeps its words.
    if [DEPLOY, "/act/join-token"].contains(&path) || !form.get("object").is_empty() {
        return dispatch(viewer, path, form).await;
    }
    let namespace = form.get("ns").to_owned();
    // The action may delete what its answer names.
    let glossary = viewer.with_scope(|scope| Glossary::of(scope, Some(namespace.as_str()).filter(|it| !it.is_empty())));
    let reword = |answer: &str| {
        // The token of a question comes after its text, and has to return unchanged.
        let (text, token) = answer.split_at(answer.find('\0').unwrap_or(answer.len()));
        glossary.text(&namespace, text) + token
    };
    match dispatch(viewer, path, form).await {
        Ok(answer) => Ok(reword(&answer)),
        Err(failure) => Err(Failure { message: reword(&failure.message), ..failure }),
    }
}

async fn dispatch(viewer: &Viewer, path: &str, form: Fields) -> Result<String, Failure> {
    match path {
        DEPLOY => Ok(editor::deploy(viewer, &form).await?.into_string()),
        "/act/delete" => editor::delete(viewer, &form).await,
        "/act/backup" => backups::run(viewer, &form).await,
        "/act/restore" => restore::act(viewer, &form).await,
        "/act/app/restart" => apps::restart(viewer, &form).await,
        "/act/update-app" => app_update::update(viewer, &form).await,
        "/act/check-apps" => app_update::check(viewer, &form).await,
        "/act/undelete" => trash::undelete(viewer, &form).await,
        "/act/purge" => trash::purge(viewer, &form).await,
        "/act/source-variables" => source_variables::act(viewer, &form).await,
        "/act/tie-breaker" => tie_breaker::set(viewer, &form).await,
        "/act/join-token" => joining::create_token(viewer, &form).await,
        _ => match path.strip_prefix("/act/app/") {
            Some(name) => apps::act(viewer, name, &form).await,
            None => on_object(viewer, path, &form).await,
        },
    }
}

async fn on_object(viewer: &Viewer, path: &str, form: &Fields) -> Result<String, Failure> {
    let key = viewer.resolve(form.get("object"), form.get("ns"))?;
    let (name, force) = (text::name(&key), form.get("force") == "true");
    match path.strip_prefix("/act/").unwrap_or_default() {
        "scale" if key.kind.has(Subresource::Scale) => {
            scale(viewer, &key, form.get("replicas"), form.get("accepted")).await
        }
        "restart" if workloads::RESTARTABLE.contains(&key.kind) => restart(viewer, &key, form.get("accepted")).await,
        "update" if workloads::RESTARTABLE.contains(&key.kind) => updates::apply(viewer, &key, form).await,
        "check-updates" if workloads::RESTARTABLE.contains(&key.kind) => updates::check(viewer, &key).await,
        action if action.starts_with("rollback-") && workloads::RESTARTABLE.contains(&key.kind) => {
            rollbacks::start(viewer, &key, action.trim_start_matches("rollback-"), form.get("seen")).await
        }
        "cordon" if *key.kind == NODE => {
            drain::cordon(viewer, &key, true).await.map(|()| format!("{name} is cordoned."))
        }
        "uncordon" if *key.kind == NODE => {
            drain::cordon(viewer, &key, false).await.map(|()| format!("{name} takes pods again."))
        }
        "drain" if *key.kind == NODE => drain::run(viewer, &key, force, form.get("accepted")).await,
        "undo" => {
            let undo = Undo { change: form.get("change"), force, accepted: form.get("accepted") };
            viewer.undo(&key, undo).await?;
            let done = format!("The change to {name} is undone.");
            Ok(Vec::from_iter([done].into_iter().chain(owner_warning(viewer, &key))).join(" "))
        }
        _ => Err(Failure::new(StatusCode::NOT_FOUND, format!("{path:?} is not an action on a {}", key.kind.kind))),
    }
}

async fn scale(viewer: &Viewer, key: &Key, replicas: &str, accepted: &str) -> Result<String, Failure> {
    let Some(replicas) = replicas.parse::<i32>().ok().filter(|replicas| *replicas >= 0) else {
        let message = format!("replicas must be a whole number from 0 to {}, not {replicas:?}", i32::MAX);
        return Err(Failure::new(StatusCode::BAD_REQUEST, message));
    };
    let (path, patch) = (format!("{}/scale", object_path(key)), json!({"spec": {"replicas": replicas}}));
    if viewer.may("patch", key.kind, "scale", &key.namespace, &key.name) {
        let entry = viewer.get(key).ok();
        let mut lines = vec![format!("Scale {} to {replicas}?", text::name(key))];
        if replicas > 1 && entry.as_ref().is_some_and(|it| shares_data(&it.value())) {
            lines.push(SHARED_DATA.into());
        }
        lines.extend(owner_warning(viewer, key));
        let losses = entry.map(|it| losses_of_scaling(&it, replicas.unsigned_abs().into())).unwrap_or_default();
        let dialog = Dialog { lines: &lines, losses: &losses, token: &replicas.to_string() };
        dialog.consent(Operation::Scale, accepted)?;
    }
    viewer.request(Method::PATCH, &path, Some(&patch)).await?;
    Ok(format!("{} is scaled to {replicas}.", text::name(key)))
}

fn losses_of_scaling(entry: &Entry, replicas: u64) -> Vec<Loss> {
    let object = entry.value();
    let workload = Workload::of(&object);
    let mut losses = Vec::from_iter(at_stake::scaling(entry, replicas));
    if replicas < workload.spec().replicas().unwrap_or(1) {
        losses.extend(replica_volumes::losses(workload, Fate::Removed));
    }
    losses
}

fn owner_warning(viewer: &Viewer, key: &Key) -> Option<String> {
    let entry = viewer.get(key).ok()?;
    let owner = viewer.with_scope(|scope| Owner::of(scope, &entry))?;
    Some(format!("Warning: {}", owner.warning()))
}

/// Returns whether a workload's pods would write to the same files.
fn shares_data(workload: &Value) -> bool {
    let spec = Workload::of(workload).pod_spec();
    let mut shared =
        spec.volumes().filter(|it| it.persistent_volume_claim().is_some() || Place::of_pod_volume(*it).is_some());
    shared.any(|volume| is_written(spec, volume))
}

async fn restart(viewer: &Viewer, key: &Key, accepted: &str) -> Result<String, Failure> {
    let (name, entry) = (text::name(key), viewer.get(key)?);
    let object = entry.value();
    if Workload::of(&object).spec().paused() {
        let message = format!(
            "{name} is paused: run kubectl rollout resume {} --field-manager=skein first",
            text::arguments(key)
        );
        return Err(Failure::new(StatusCode::CONFLICT, message));
    }
    let time = viewer.now().whole_seconds().to_string();
    let warning = viewer.with_scope(|scope| Progress::of(scope, &entry).warning);
    let losses = replica_volumes::losses(Workload::of(&object), Fate::Replaced);
    if let Some(warning) = warning.filter(|it| it.applies_to(&loss::restarted(template_of(&object), &time))) {
        let question = format!("Restart {name} anyway?");
        let lines = Vec::from_iter([question].into_iter().chain(losses.iter().map(|loss| format!("Warning: {loss}"))));
        consent::to_undo(Operation::ComposeRestart, &lines.join(" "), &warning, accepted)?;
    } else if !losses.is_empty() {
        let question = format!("Restart {name}?");
        Dialog { lines: &[question], losses: &losses, token: &name }.consent(Operation::ComposeRestart, accepted)?;
    }
    preflight::check_restart(viewer, &object).await?;
    let patch = json!({"spec": {"template": {"metadata": {"annotations": {RESTARTED_AT: time}}}}});
    viewer.request(Method::PATCH, &object_path(key), Some(&patch)).await?;
    Ok(format!("{name} is restarting."))
}
