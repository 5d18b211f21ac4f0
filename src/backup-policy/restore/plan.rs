//! Compares a selection with the cluster, and decides what happens to each object.

use serde_json::Value;

use skein_app::App;
use skein_app::template::template_pointer;
use skein_object::typed::{Data, Metadata};
use skein_object::{Key, kinds};

use super::claims::{ClaimPlanner, Transfer};
use super::directories::DirectoryStep;
use super::holds::Hold;
use super::references::Workload;
use super::select::Policy;
use super::{Item, Objects, Request, RestoreError, built_in, list, manifest, namespace_key, neighbours, versions};

/// The type of the Secrets in which Helm records the revisions of a release.
pub const HELM_RELEASE: &str = "helm.sh/release.v1";

/// The change to one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// It does not exist.
    Create,
    /// It stays as it is.
    Keep,
    /// It is overwritten.
    Update,
    /// It is deleted and created again. For a workload, this keeps the pods of its present version off the restored
    /// data, and leaves no revision that a rollback could return to.
    Replace,
    /// It is deleted.
    Delete,
}

/// One object and its change.
#[derive(Clone, Debug)]
pub struct Step {
    /// The object.
    pub item: Item,
    /// The change.
    pub action: Action,
    /// The data, if the object is a claim that gets them from the backup.
    pub transfer: Option<Transfer>,
}

impl Step {
    /// Returns whether pods may start only once this object exists. The other objects do not depend on each other.
    pub fn is_prerequisite(&self) -> bool {
        rank(&self.item.key) < WORKLOAD_RANK
    }
}

/// The changes of a restore.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The steps, in the order in which the objects are written.
    pub steps: Vec<Step>,
    /// The steps for the data outside local volumes.
    pub directories: Vec<DirectoryStep>,
    /// The pods that stop because their claim is replaced.
    pub stopped: Vec<Key>,
    /// The workloads that stay held to the images that wrote their data.
    pub holds: Vec<Hold>,
    /// The ways in which code may meet the data of another version, or data may be lost. The user has to accept them.
    pub warnings: Vec<String>,
    /// The workloads that may start another image on the restored data. They need no answer: the backup has that data.
    pub remarks: Vec<String>,
}

const WORKLOAD_RANK: u8 = 4;
const LAST_RANK: u8 = 6;

fn rank(key: &Key) -> u8 {
    match built_in(key) {
        _ if !key.kind.namespaced => 0,
        "PersistentVolumeClaim" => 1,
        "ServiceAccount" | "Role" => 2,
        _ if template_pointer(key).is_some() => WORKLOAD_RANK,
        // An operator must find its dependents, and its webhook may be one of the workloads.
        "" | "Ingress" | "HorizontalPodAutoscaler" => 5,
        // A quota may have been lowered after the objects were admitted.
        "ResourceQuota" => LAST_RANK,
        _ => 3,
    }
}

/// Plans a restore. `saved` lists the claims whose data the backup has. `live` must hold the cluster's version of each
/// item, its Nodes and PersistentVolumes, the rollback records, and the workloads, revisions, Pods, claims and Secrets
/// of the namespace.
///
/// # Errors
/// Fails if data is missing, or a claim cannot be replaced now.
pub fn plan(
    request: &Request,
    items: &[Item],
    backup: &Objects,
    saved: &[Key],
    live: &Objects,
) -> Result<Plan, RestoreError> {
    let namespace = live.get(&namespace_key(&request.to));
    if namespace.is_some_and(|it| Metadata::of_object(it).is_terminating()) {
        let why = format!("namespace {} is being deleted: wait until it is gone", request.to);
        return Err(RestoreError::Refused(why));
    }
    let (claims, mut steps) = (ClaimPlanner { request, items, backup, saved, live }, Vec::new());
    for item in items.iter().filter(|item| item.policy != Policy::IfNamespaceMissing || namespace.is_none()) {
        if *item.key.kind == kinds::PERSISTENT_VOLUME_CLAIM {
            steps.extend(claims.steps(item)?);
        } else if let Some(live) = namespace.filter(|live| is_recreated_target(request, item, backup, live)) {
            steps.push(complete_namespace(item, live));
        } else {
            steps.push(Step { item: item.clone(), action: action(item, live.get(&item.key)), transfer: None });
        }
    }
    replace_dependents_of_claims(&mut steps, live);
    let restores_data = steps.iter().any(|step| step.transfer.is_some());
    for index in 0..steps.len() {
        // During a rolling update, the present version of an app could migrate the restored database again.
        if has_stale_pods(&steps[index].item, &steps, live) || restores_data && changes_template(&steps[index], live) {
            steps[index].action = Action::Replace;
        }
    }
    if !request.target.kind.namespaced {
        steps.extend(later_releases(items, live, &request.to));
    }
    let mut warnings = versions::warnings(&steps, backup, live);
    if request.app.is_none() && !request.target.kind.namespaced {
        warnings.extend(neighbours::newcomer_warnings(&steps, live));
    }
    let holds = versions::holds(&steps, backup, live);
    let remarks = versions::unheld(&steps, &holds, backup, live);
    let mut plan = Plan { stopped: claims.stopped_pods(&steps)?, holds, warnings, remarks, ..Plan::default() };
    for next in 0..=LAST_RANK {
        plan.steps.extend(steps.extract_if(.., |step| rank(&step.item.key) == next));
    }
    Ok(plan)
}

fn action(Item { key, manifest, policy, .. }: &Item, live: Option<&Value>) -> Action {
    match live {
        None => Action::Create,
        Some(live) if Metadata::of_object(live).is_terminating() && key.kind.namespaced => Action::Replace,
        // A Job that exists has run, or is running.
        Some(_) if *policy != Policy::Always || *key.kind == kinds::JOB => Action::Keep,
        Some(live) if manifest::of(key, &manifest::as_update(key, manifest, live)) == manifest::of(key, live) => {
            Action::Keep
        }
        Some(_) => Action::Update,
    }
}

/// The garbage collector deletes what a replaced claim owns, so the restore has to create that again.
fn replace_dependents_of_claims(steps: &mut [Step], live: &Objects) {
    let metadata = |step: &Step| live.get(&step.item.key).map(Metadata::of_object);
    let replaced =
        Vec::from_iter(steps.iter().filter(|it| it.transfer.is_some()).filter_map(metadata).map(Metadata::uid));
    let kinds = [&kinds::CONFIG_MAP, &kinds::SECRET];
    for step in steps.iter_mut().filter(|it| kinds.contains(&it.item.key.kind)) {
        if metadata(step).is_some_and(|it| it.owner_references().any(|owner| replaced.contains(&owner.uid()))) {
            step.action = Action::Replace;
        }
    }
}

/// Returns whether the item is the requested namespace, and `live` is a later one with its name.
fn is_recreated_target(request: &Request, item: &Item, backup: &Objects, live: &Value) -> bool {
    // A namespace is no part of the releases in it.
    let is_requested = item.key == request.target && request.app.as_ref().is_none_or(App::has_rest);
    let saved = backup.get(&item.key).filter(|_| is_requested && !item.key.kind.namespaced);
    saved.is_some_and(|saved| Metadata::of_object(saved).uid() != Metadata::of_object(live).uid())
}

/// Adds the saved labels and annotations that a namespace lacks. Otherwise its users would get their roles back without
/// its Pod Security level.
fn complete_namespace(item: &Item, live: &Value) -> Step {
    let (mut manifest, mut action) = (manifest::of(&item.key, live), Action::Keep);
    let both = [&item.manifest, live].map(Metadata::of_object);
    for (field, [saved, present]) in
        [("labels", both.map(Metadata::labels)), ("annotations", both.map(Metadata::annotations))]
    {
        for (name, value) in saved.iter().filter(|(name, _)| !present.contains(name)) {
            manifest["metadata"][field][name] = value.into();
            action = Action::Update;
        }
    }
    Step { item: Item { manifest, ..item.clone() }, action, transfer: None }
}

/// Returns whether the step updates the pod template of a workload.
pub(super) fn changes_template(Step { item, action, .. }: &Step, live: &Objects) -> bool {
    let workload = template_pointer(&item.key).zip(live.get(&item.key)).filter(|_| *action == Action::Update);
    workload.is_some_and(|(pointer, running)| running.pointer(pointer) != item.manifest.pointer(pointer))
}

/// Returns whether the item is a running workload that uses a claim, ConfigMap or Secret which changes.
fn has_stale_pods(item: &Item, steps: &[Step], live: &Objects) -> bool {
    let Some(running) = live.get(&item.key).filter(|_| *item.key.kind != kinds::JOB) else { return false };
    let changes = |step: &&Step| step.transfer.is_some() || matches!(step.action, Action::Update | Action::Replace);
    [running, &item.manifest]
        .into_iter()
        .filter_map(|version| Workload::of(&item.key, version))
        .any(|workload| steps.iter().filter(changes).any(|step| workload.uses(&step.item.key, &step.item.manifest)))
}

/// Deletes the revisions of restored Helm releases that the backup lacks. Helm would take the last for the deployed one.
fn later_releases(items: &[Item], live: &Objects, namespace: &str) -> Vec<Step> {
    fn release(secret: &Value) -> Option<&str> {
        let secret = Data::of(secret);
        (secret.kind() == HELM_RELEASE).then(|| secret.metadata().label("name").unwrap_or_default())
    }
    let is_later = |(key, secret): &(&Key, &Value)| {
        release(secret).is_some_and(|name| items.iter().any(|item| release(&item.manifest) == Some(name)))
            && items.iter().all(|item| item.key != **key)
    };
    let step = |(key, secret): (&Key, &Value)| Step {
        item: Item { note: "a later revision of a Helm release".into(), ..Item::new(key, secret, Policy::Always) },
        action: Action::Delete,
        transfer: None,
    };
    list(live, &kinds::SECRET, namespace).filter(is_later).map(step).collect()
}

impl Plan {
    /// Returns the manifests of the cluster's objects that the plan deletes, unless it creates the same again.
    pub fn discarded(&self, live: &Objects) -> Vec<Value> {
        let discarded = |Step { item, action, transfer }: &Step| {
            let present = manifest::of(&item.key, live.get(&item.key).filter(|_| transfer.is_none())?);
            (*action == Action::Delete || *action == Action::Replace && present != item.manifest).then_some(present)
        };
        self.steps.iter().filter_map(discarded).collect()
    }
}
