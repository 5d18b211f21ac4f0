//! The answers of `/skein.dev/rollback`: how far a workload's update is, and what a manual rollback would do.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_app::at_stake;
use skein_app::candidates::candidates;
use skein_app::loss::Loss;
use skein_app::replica_volumes::{self, Fate};
use skein_app::{Owner, Scope, displaced_image, volume_name};
use skein_base::time::Wall;
use skein_object::Kind;
use skein_object::keys;
use skein_object::kinds::{CONTROLLER_REVISION, DEPLOYMENT, PERSISTENT_VOLUME_CLAIM, REPLICA_SET};
use skein_object::managed;
use skein_object::text;
use skein_object::typed::{Container, Metadata, Pod, Workload};
use skein_state::storage::{Claim, VolumeBinding};
use skein_state::store::Entry;
use skein_update_policy::checkpoint::replicas::{Unprepared, was_restored};
use skein_update_policy::images::pin_pod;
use skein_update_policy::rollback::loss::{self, Warning, WayBack};
use skein_update_policy::rollback::{self, Failure, History, Phase, Policy, Record, UPDATE_BLOCKED, UnixTime};

use crate::ObjectRef;

/// Maximum time between the revisions that count as one update of an app.
const MAX_UPDATE_SPREAD: Duration = Duration::from_secs(2);

/// The state of a workload's update. Whoever may read the workload may know it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// The current step.
    pub phase: Phase,
    /// A number that rises with each update and rollback.
    pub serial: i64,
    /// The version of the template in the spec.
    pub wanted: String,
    /// The version that pods are created from. Empty until the controller has seen a workload that opts in.
    pub running: String,
    /// The number of pods that the workload wants.
    pub replicas: u64,
    /// The number of ready pods of the running version.
    pub ready: u64,
    /// The reason why the update cannot proceed.
    pub blocked: Option<String>,
    /// The last rollback, once it is over.
    pub failure: Option<Failure>,
    /// The cost of taking the watched update back.
    #[serde(default)]
    pub warning: Option<Warning>,
    /// The writable data that the checkpoints of the watched update lack.
    #[serde(default)]
    pub uncovered: Vec<String>,
    /// The warning that the failed image has kept the name of the good one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub displaced_image: Option<String>,
    /// The warning that volumes have had no usable replica since a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreplicated: Option<String>,
}

/// Looks at the whole namespace, since a rollback also restores the volumes of other workloads.
fn describe_unreplicated(scope: &Scope<'_>, namespace: &str) -> Option<String> {
    let view = scope.snapshot;
    let unreplicated = |entry: &Arc<Entry>| {
        let binding = VolumeBinding::of_claim(view, entry.uid).filter(was_restored)?;
        let claim = Claim::by_uid(view, entry.uid).filter(|it| it.replica_policy(view).replicas > 0)?;
        candidates(view, &binding, &claim, None).is_empty().then(|| volume_name(entry))
    };
    let claims = scope.list(&PERSISTENT_VOLUME_CLAIM, Some(namespace));
    let names = Vec::from_iter(claims.into_iter().filter_map(unreplicated)).join(", ");
    (!names.is_empty()).then(|| {
        format!("{names} cannot fail over until a replica has the restored data; `agent apps -n {namespace}` says when")
    })
}

impl Progress {
    /// Reads the progress of a Deployment, StatefulSet or DaemonSet.
    pub fn of(scope: &Scope<'_>, workload: &Entry) -> Self {
        let (view, object) = (scope.snapshot, workload.value());
        let typed = Workload::of(&object);
        let wanted = rollback::version(typed.spec().template().json());
        let record = Record::of(view, workload.uid).unwrap_or_else(|| match Policy::of(&object) {
            Ok(None) => Record::new(wanted.clone()),
            _ => Record::default(),
        });
        let (history, mut pods) = (History::of(view, workload), rollback::pods(view, workload));
        pods.retain(|pod| {
            Pod::of(&pod.value()).is_ready() && !pod.terminating && history.version_of(pod) == Some(record.running())
        });
        let replicas = typed.spec().replicas().or(typed.status().desired_number_scheduled());
        let watched = history.find(&record.candidate).filter(|_| record.phase() == Phase::Watching);
        let uncovered = watched.zip(record.checkpoints());
        Self {
            uncovered: uncovered
                .map_or_else(Vec::new, |(it, saved)| loss::uncovered(view, workload, &it.template, saved)),
            displaced_image: displaced_image::describe(scope, workload),
            unreplicated: record.failure().and_then(|_| describe_unreplicated(scope, &workload.key.namespace)),
            phase: record.phase(),
            serial: record.serial,
            wanted,
            running: record.running().to_owned(),
            replicas: replicas.unwrap_or(0),
            ready: pods.len() as u64,
            blocked: typed.condition(UPDATE_BLOCKED).map(|it| it.message().to_owned()),
            warning: Warning::of(view, workload, scope.now),
            failure: record.outcome().cloned(),
        }
    }

    /// Returns the rollback that has ended since `before`.
    pub fn failure_since(&self, before: &Self) -> Option<&Failure> {
        self.failure.as_ref().filter(|_| self.failure != before.failure)
    }

    /// Returns whether the spec's template is the good version, or is watched with no pod that could fail.
    pub fn is_settled(&self) -> bool {
        self.wanted == self.running && (self.phase == Phase::Idle || self.is_on_trial() && self.replicas == 0)
    }

    /// Returns whether the spec's template is being watched, with all its pods ready.
    pub fn is_on_trial(&self) -> bool {
        self.phase == Phase::Watching && self.wanted == self.running && self.ready >= self.replicas
    }

    /// Describes the current step, as the predicate of a sentence about the workload.
    pub fn activity(&self) -> String {
        match self.phase {
            Phase::Idle if self.wanted != self.running => "waits for its update to start".into(),
            Phase::Preparing => "is copying its volumes before the update".into(),
            Phase::Stopping => "is stopping its pods for a checkpoint of its volumes".into(),
            Phase::Reverting => "is rolling back".into(),
            Phase::Watching if self.ready >= self.replicas => {
                "runs a new version, which is rolled back if it fails within its watch period".into()
            }
            Phase::Idle | Phase::Watching => format!("has {} of {} pods ready", self.ready, self.replicas),
        }
    }
}

/// Says which writes a failure of the watched update would give up without a question.
pub fn stake(scope: &Scope<'_>, workload: &Entry, record: &Record) -> Option<String> {
    let saved = record.checkpoints().filter(|_| record.phase() == Phase::Watching)?;
    let until = record.watch.until?;
    let (history, now) = (History::of(scope.snapshot, workload), UnixTime::of(scope.now));
    Some(match loss::way_back(record, &history, now) {
        WayBack::WithData => {
            let writes = loss::writes(saved, loss::taken_at(scope.snapshot, saved)?);
            format!("Until {}, a rollback gives up {writes}. Later it asks.", until.wall())
        }
        WayBack::WithoutData => "No image has changed, so a rollback gives up no writes.".into(),
        WayBack::Ask => format!("A rollback asks first, since {}.", loss::objection(record, now)?),
    })
}

/// A manual rollback or retry that awaits the user's confirmation.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Proposal {
    /// Sentences about what it does, and which writes it gives up.
    pub effects: Vec<String>,
    /// The writes that it gives up. Each is also among the `effects`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<Loss>,
    /// The workload's path in the API.
    pub path: String,
    /// The JSON Patch that starts it. It has no effect once the workload has moved on.
    pub patch: Value,
    /// Whether the rollback controller carries it out, and answers with a [`Progress::failure`].
    pub is_request: bool,
    /// The state from which it starts.
    pub before: Progress,
    /// The workloads that go back with it, as `KIND/NAME`.
    #[serde(default)]
    pub others: Vec<String>,
    /// The warning that the workload's [`Owner`] will bring the newer template back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undone_by: Option<String>,
}

/// Returns the kind that has a workload's earlier templates. A [`Proposal`] is only for users who may list it.
pub fn history_kind(workload: &Kind) -> &'static Kind {
    if *workload == DEPLOYMENT { &REPLICA_SET } else { &CONTROLLER_REVISION }
}

/// Returns those of an app's workloads that its last update changed, or none if that is uncertain.
pub(crate) fn last_updated(scope: &Scope<'_>, workloads: &[&Arc<Entry>]) -> Vec<ObjectRef> {
    let created = |entry: &Entry| Metadata::of_object(&entry.value()).creation_timestamp().unwrap_or(scope.now);
    let (mut fresh, mut unclear) = (Vec::new(), Vec::new());
    for workload in workloads.iter().filter(|it| scope.may_list(history_kind(it.key.kind), Some(&it.key.namespace))) {
        let history = History::of(scope.snapshot, workload);
        let Some(current) = history.latest(&[]) else { continue };
        let (time, content) = (created(&current.entry), without_restart(&current.template));
        let pods = scope.pods_of(workload);
        if history.0.iter().all(|it| created(&it.entry) <= time) {
            let changed =
                history.0.iter().filter(|it| without_restart(&it.template) != content).map(|it| it.number).max();
            let first = history.0.iter().filter(|it| Some(it.number) > changed).min_by_key(|it| it.number);
            match first.filter(|first| first.number != current.number) {
                // A rollback would take back only the restart.
                Some(first) => unclear.push(created(&first.entry)),
                // A service that has done its work, such as a migration, is not run again.
                None => {
                    fresh.push((time, &workload.key, changed.is_some() && !pods.iter().any(|pod| has_completed(pod))));
                }
            }
        } else {
            // A revision that is used again keeps its age. It came back before its pods did.
            unclear.push(pods.iter().map(|pod| created(pod)).max().unwrap_or(scope.now));
        }
    }
    let Some(newest) = fresh.iter().map(|(time, ..)| *time).max() else { return Vec::new() };
    let is_last = |time: Wall| time + MAX_UPDATE_SPREAD >= newest;
    if unclear.into_iter().any(is_last) {
        return Vec::new();
    }
    fresh
        .into_iter()
        .filter(|(time, _, goes_back)| *goes_back && is_last(*time))
        .map(|(_, key, _)| key.into())
        .collect()
}

/// Returns the version of a template, apart from the time of its last restart.
fn without_restart(template: &Value) -> String {
    rollback::version(&loss::restarted(template, "any"))
}

fn has_completed(pod: &Entry) -> bool {
    let object = pod.value();
    let mut statuses = Pod::of(&object).status().container_statuses();
    !pod.terminating
        && !statuses.is_empty()
        && statuses.all(|it| it.state().terminated().is_some_and(|exit| exit.exit_code() == Some(0)))
}

/// Plans the `action` `spec`, `data`, `keep` or `retry`.
///
/// # Errors
/// A message that names the workload and says why the action is impossible.
pub fn propose(scope: &Scope<'_>, workload: &Entry, action: &str) -> Result<Proposal, String> {
    let (key, name) = (&workload.key, text::name(&workload.key));
    let path = format!("/apis/apps/v1/namespaces/{}/{}/{}", key.namespace, key.kind.plural, key.name);
    let before = Progress::of(scope, workload);
    let mut proposal = Proposal {
        effects: Vec::new(),
        losses: Vec::new(),
        path,
        patch: Value::Null,
        is_request: false,
        before,
        others: Vec::new(),
        undone_by: None,
    };
    match action {
        "spec" | "data" => {
            proposal
                .undo(scope, workload, action == "data")
                .map_err(|why| format!("cannot roll back {name}: {why}"))?;
        }
        "retry" => proposal.retry(scope, workload).ok_or(format!("{name} has no failed update to try again"))?,
        "keep" if proposal.before.phase != Phase::Watching => {
            return Err(format!("{name} has no new version that is being watched"));
        }
        "keep" => {
            proposal.keep(scope, workload).ok_or(format!("the new template of {name} is gone; apply it again"))?;
        }
        _ => return Err(format!("the action must be spec, data, keep or retry, not {action:?}")),
    }
    Ok(proposal)
}

impl Proposal {
    /// Returns the path and the query of the request that sends [`Self::patch`].
    pub fn url(&self) -> String {
        format!("{}?fieldManager={}", self.path, managed::ROLLBACK)
    }

    fn undo(&mut self, scope: &Scope<'_>, workload: &Entry, with_data: bool) -> Result<(), String> {
        let manual = rollback::manual(scope.snapshot, workload, with_data)?;
        let (name, images) = (text::name(&workload.key), images(scope, manual.template));
        let revision = manual.revision.map_or("the template in its spec".into(), |it| format!("revision {it}"));
        self.effects.push(format!("{name} returns to {revision} ({images})."));
        if !manual.others.is_empty() {
            self.effects.push(format!("The rest of that update is taken back too: {}.", manual.others.join(", ")));
        }
        let claims = format!("claim{} {}", if manual.claims.len() == 1 { "" } else { "s" }, manual.claims.join(", "));
        let since = manual.since.map(Wall::from_secs);
        let since = since.map(|since| format!("{since} ({} ago)", text::duration(scope.now.since(since))));
        let of_replicas = replica_volumes::losses(Workload::of(&workload.value()), Fate::Replaced);
        let no_writes = if of_replicas.is_empty() { "No writes" } else { "No writes to named volumes" };
        self.effects.extend(match (with_data, since) {
            (true, None) => return Err("its checkpoint is gone".into()),
            (true, Some(since)) => {
                vec![format!("It returns {claims} to {since}. All pods that use that data stop meanwhile.")]
            }
            (false, Some(since)) => vec![
                format!("{no_writes} are given up, so that revision has to cope with the present data."),
                format!("A rollback with the data would return {claims} to {since}."),
            ],
            (false, None) if !of_replicas.is_empty() => vec![format!("{no_writes} are given up.")],
            (false, None) => vec!["No writes are given up: any volumes stay as they are.".into()],
        });
        self.effects.extend(of_replicas.iter().map(Loss::to_string));
        self.losses.extend(of_replicas);
        if let Some(since) = manual.since.filter(|_| with_data) {
            let loss = at_stake::rollback(&manual.claims, Wall::from_secs(since));
            self.effects.push(loss.to_string());
            self.losses.push(loss);
        }
        if with_data && !manual.uncovered.is_empty() {
            self.effects.push(format!("This is not restored: {}.", manual.uncovered.join(", ")));
        }
        for (claim, unprepared) in manual.unprepared.iter().filter(|_| with_data) {
            self.effects.push(match unprepared {
                Unprepared::Primary => format!(
                    "The pods stay stopped while all of claim {claim} is copied, and it cannot fail over until its replica \
                     has that too."
                ),
                Unprepared::Replica => format!(
                    "The replica of claim {claim} is not ready for this, so it cannot fail over until that has caught up."
                ),
            });
        }
        // The controller holds a version that it has taken back, whoever applies it again.
        if !manual.is_request {
            self.undone_by = Owner::of(scope, workload).map(|owner| owner.warning());
        }
        (self.patch, self.is_request, self.others) = (manual.patch, manual.is_request, manual.others);
        Ok(())
    }

    fn keep(&mut self, scope: &Scope<'_>, workload: &Entry) -> Option<()> {
        let record = Record::of(scope.snapshot, workload.uid).filter(|it| it.phase() == Phase::Watching)?;
        let (history, object) = (History::of(scope.snapshot, workload), workload.value());
        let (current, new) = (rollback::template_of(&object), &history.find(&record.candidate)?.template);
        // The old template would be rolled out next, on the new data.
        let is_taken_back = loss::Undo::of(&record, &history).is_some_and(|it| it.is_done_by(current));
        self.patch = json!([
            {"op": "test", "path": "/spec/template", "value": current},
            {"op": "replace", "path": "/spec/template", "value": if is_taken_back { new } else { current }},
            rollback::annotation_patch(&object, keys::ROLLBACK_REQUEST, &record.request_to_keep()),
        ]);
        let (name, images) = (text::name(&workload.key), images(scope, new.clone()));
        self.effects.push(format!("{name} keeps its new version ({images}), which is not watched any longer."));
        if record.group.is_some() {
            self.effects.push("So do the other workloads of that update.".into());
        }
        self.effects.push("No writes are given up. Any checkpoint is kept for 24 hours.".into());
        Some(())
    }

    fn retry(&mut self, scope: &Scope<'_>, workload: &Entry) -> Option<()> {
        let record = Record::of(scope.snapshot, workload.uid).filter(|it| it.phase() == Phase::Idle)?;
        let (hold, current) = (record.hold.as_ref()?, Workload::of(&workload.value()).spec().template().json().clone());
        let template = if hold.version == self.before.wanted {
            current.clone()
        } else {
            record.failure().filter(|it| it.version == hold.version)?;
            History::of(scope.snapshot, workload).find(&hold.version)?.template.clone()
        };
        self.patch = json!([
            {"op": "test", "path": "/spec/template", "value": current},
            {"op": "replace", "path": "/spec/template", "value": template},
            rollback::annotation_patch(&workload.value(), keys::ROLLBACK_RETRY, &record.serial.to_string()),
        ]);
        let (name, images) = (text::name(&workload.key), images(scope, template));
        self.effects.push(format!("{name} tries the template with {images}, although {}.", hold.reason));
        if hold.group.is_some() {
            self.effects
                .push("To retry the other workloads of that update too, apply their new templates first.".into());
        }
        self.effects.push("No writes are given up: it starts on the present data.".into());
        Some(())
    }
}

/// Lists the images that pods of `template` run.
fn images(scope: &Scope<'_>, mut template: Value) -> String {
    pin_pod(scope.snapshot, "", &mut template);
    Pod::of(&template).spec().containers().map(Container::image).collect::<Vec<_>>().join(", ")
}
