//! Plans a rollback that a user asks for.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_object::keys;
use skein_object::keys::ROLLBACK;
use skein_object::typed::Workload;
use skein_state::storage::{Claim, VolumeBinding, synchronous};
use skein_state::store::{Entry, Snapshot};

use crate::checkpoint::replicas::Unprepared;
use crate::checkpoint::{self, Outcome, Step};

use super::{Checkpoints, History, Phase, Record, claims, group, loss, template_of, version};

/// A manual rollback that awaits the user's confirmation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manual {
    /// The JSON Patch of the workload that starts it.
    pub patch: Value,
    /// The template that it returns to.
    pub template: Value,
    /// That template's revision number, unless only the spec has it.
    pub revision: Option<i64>,
    /// The other workloads that return to their earlier versions with it, as `kind/name`.
    pub others: Vec<String>,
    /// The claims that have a checkpoint.
    pub claims: Vec<String>,
    /// The time of the checkpoints in Unix seconds. Restoring them gives up later writes.
    pub since: Option<i64>,
    /// The writable data that has no checkpoint.
    pub uncovered: Vec<String>,
    /// The synchronous claims for which a restore is more than two renames.
    #[serde(default)]
    pub unprepared: Vec<(String, Unprepared)>,
    /// Whether the patch asks the rollback controller, instead of replacing the template itself.
    pub is_request: bool,
}

/// Plans the return of `workload` to its previous version.
///
/// # Errors
/// A message if there is no such version, its data cannot be restored, or the workload is switching versions.
pub fn manual(view: &Snapshot, workload: &Entry, with_data: bool) -> Result<Manual, String> {
    let (object, history) = (workload.value(), History::of(view, workload));
    let (record, spec) = (Record::of(view, workload.uid).unwrap_or_default(), Workload::of(&object).spec());
    match record.phase() {
        Phase::Reverting => return Err("a rollback is already in progress".into()),
        Phase::Preparing | Phase::Stopping => return Err("an update is starting; try again once its pods run".into()),
        _ if spec.paused() => {
            return Err("it is paused; run `kubectl rollout resume --field-manager=skein` first".into());
        }
        Phase::Idle | Phase::Watching => {}
    }
    let (target, current) = (record.target(), spec.template().json());
    let revision = match &target {
        Some(target) => history.find(&target.version).filter(|it| with_data || it.version != record.running()),
        None => history.latest(&[&version(current), record.hold.as_ref().map_or("", |hold| &hold.version)]),
    };
    let applied = target.as_ref().filter(|it| it.version != record.running() && it.version == version(current));
    let template = revision.map(|it| &it.template).or(applied.map(|_| current)).cloned().ok_or(match target {
        Some(_) if record.phase() == Phase::Watching => "its earlier template is gone; apply that first",
        _ => "it has no earlier revision to return to",
    })?;
    let checkpoints = target.as_ref().and_then(|it| it.checkpoints.as_ref());
    if with_data {
        let none = || format!("it has no checkpoint; an update takes one of local volumes if {ROLLBACK} is \"true\"");
        check_restore(view, workload, &template, checkpoints.ok_or_else(none)?)?;
    }
    let since = checkpoints.and_then(|saved| loss::taken_at(view, saved));
    let uncovered = checkpoints.map(|saved| loss::uncovered(view, workload, current, saved)).unwrap_or_default();
    let claims = checkpoints.filter(|_| since.is_some()).into_iter().flat_map(|it| &it.claims);
    let write = if target.is_some() {
        annotation_patch(&object, keys::ROLLBACK_REQUEST, &record.request(with_data))
    } else {
        json!({"op": "replace", "path": "/spec/template", "value": template})
    };
    Ok(Manual {
        patch: json!([{"op": "test", "path": "/spec/template", "value": current}, write]),
        template,
        revision: revision.map(|it| it.number),
        others: others(view, workload, &record, checkpoints.filter(|_| with_data)),
        claims: claims.map(|claim| claim.name.clone()).collect(),
        since,
        uncovered,
        unprepared: checkpoints.map(|saved| unprepared(view, saved)).unwrap_or_default(),
        is_request: target.is_some(),
    })
}

/// Returns the operation of a JSON Patch that gives `workload` an annotation.
pub fn annotation_patch(workload: &Value, name: &str, value: &str) -> Value {
    match Workload::of(workload).metadata().annotations().is_empty() {
        true => json!({"op": "add", "path": "/metadata/annotations", "value": {name: value}}),
        false => {
            json!({"op": "add", "path": format!("/metadata/annotations/{}", name.replace('/', "~1")), "value": value})
        }
    }
}

fn unprepared(view: &Snapshot, saved: &Checkpoints) -> Vec<(String, Unprepared)> {
    let describe = |binding: VolumeBinding| {
        let claim = Claim::by_uid(view, binding.claim?).filter(|claim| synchronous::is_wanted(view, claim))?;
        Some((claim.entry.key.name.clone(), checkpoint::replicas::unprepared(&binding, &saved.id)?))
    };
    saved.bindings(view).into_iter().filter_map(describe).collect()
}

fn check_restore(view: &Snapshot, workload: &Entry, template: &Value, saved: &Checkpoints) -> Result<(), String> {
    for binding in saved.bindings(view) {
        if let Outcome::Lost(why) | Outcome::Failed(why) = checkpoint::outcome(&binding, &saved.id, Step::Restore) {
            return Err(why);
        }
    }
    let written = claims::of(view, workload, template_of(&workload.value()), &[])?;
    let needed = claims::of(view, workload, template, &[])?;
    let mut changed = needed.iter().filter(|claim| written.contains(claim));
    if let Some(claim) = changed.find(|claim| saved.claims.iter().all(|it| it.uid != claim.uid)) {
        return Err(format!("claim {} was added after the update and has no checkpoint", claim.name));
    }
    let namespace = &workload.key.namespace;
    let sharing: Vec<_> = group::sharing(view, namespace, &saved.id).iter().map(|(it, _)| it.uid).collect();
    claims::conflict(view, namespace, &sharing, &saved.claims).map_or(Ok(()), Err)
}

fn others(view: &Snapshot, workload: &Entry, record: &Record, restored: Option<&Checkpoints>) -> Vec<String> {
    let namespace = &workload.key.namespace;
    let all: Vec<_> = match (restored, &record.group) {
        (Some(saved), _) => group::sharing(view, namespace, &saved.id),
        (None, Some(_)) => group::enrolled(view, namespace).filter(|(_, it)| it.group == record.group).collect(),
        (None, None) => Vec::new(),
    };
    let others = all.iter().filter(|(it, _)| it.uid != workload.uid);
    others.map(|(it, _)| format!("{}/{}", it.key.kind.singular, it.key.name)).collect()
}
