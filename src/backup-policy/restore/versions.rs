//! Keeps a workload's code and its data together, and warns where a restore cannot.
//!
//! A backup has no Leases, and so no rollback [`Record`]. The controllers roll out only the template that the record
//! allows, so the latest revision is the one that the data belongs to.

use std::sync::Arc;

use serde_json::Value;

use skein_base::ids;
use skein_base::image::Reference;
use skein_object::typed::{Container, Metadata, Object, Pod, has_rollouts};
use skein_object::{Key, keys, kinds};
use skein_state::store::Entry;
use skein_update_policy::annotation;
use skein_update_policy::images::updated_images;
use skein_update_policy::rollback::images::{self, Ids, Images};
use skein_update_policy::rollback::retained::{self, Retained};
use skein_update_policy::rollback::{
    self, History, Phase, Policy, REVISION_HASH, Record, Revision, UPDATE_BLOCKED, loss, template_of,
};

use super::holds::{self, Hold, Restored, has_held_record};
use super::references::Workload;
use super::{Action, Objects, Plan, Step};

/// The relation of the template in a workload's spec to its data.
pub enum Fit {
    /// The data belongs to it, or the object does not roll back.
    Spec,
    /// The data belongs to another revision.
    Earlier(Revision),
    /// It was not allowed to start, and there is no other.
    Unknown,
}

impl Fit {
    /// Compares a saved object's template with its newest revision among `objects`.
    pub fn of(objects: &Objects, key: &Key, object: &Value) -> Self {
        if !rolls_back(key, object) {
            return Self::Spec;
        }
        match history(objects, key, object).0.into_iter().max_by_key(|revision| revision.number) {
            Some(latest) if latest.version != rollback::version(template_of(object)) => Self::Earlier(latest),
            None if Object::of(object).status().conditions().is_true(UPDATE_BLOCKED) => Self::Unknown,
            _ => Self::Spec,
        }
    }

    /// Returns the object as it is restored, and a note on the difference. Fails with the reason if it cannot be.
    pub fn apply(self, object: &Value) -> Result<(Value, String), &'static str> {
        const UNKNOWN: &str = "its template was blocked, and the backup lacks the one that its data belongs to";
        let mut object = object.clone();
        let note = match self {
            Self::Spec => String::new(),
            Self::Earlier(Revision { number, template, .. }) => {
                let (ran, held) = (names(&template), names(template_of(&object)));
                object["spec"]["template"] = template;
                format!(
                    "with revision {number} ({ran}), which its data belongs to; the saved template ({held}) had been \
                     rolled back or had not started"
                )
            }
            Self::Unknown => {
                *object.pointer_mut("/spec/replicas").ok_or(UNKNOWN)? = 0.into();
                skein_update_policy::edit::remove_annotations(&mut object, &[keys::REPLICAS_AWAKE]);
                format!("with 0 replicas: {UNKNOWN}. Set that template, then scale it up")
            }
        };
        Ok((object, note))
    }
}

/// Does [`Fit::apply`], and names the retained images in the template, from which a new workload could not derive them.
pub fn fitted(backup: &Objects, key: &Key, saved: &Value) -> Result<(Value, String), &'static str> {
    let (mut object, note) = Fit::of(backup, key, saved).apply(saved)?;
    let mut notes = Vec::from_iter(Some(note).filter(|note| !note.is_empty()));
    for image in retained_images(backup, key, saved, template_of(&object)) {
        image.apply(&mut object["spec"]["template"]);
        notes.push(format!(
            "with the image that it ran, {}, in place of {}, which your files would deploy again",
            image.name, image.declared
        ));
    }
    notes.dedup();
    Ok((object, notes.join("; ")))
}

/// Lists the retained images of a workload's template that the catalog among `objects` has.
fn retained_images(objects: &Objects, key: &Key, workload: &Value, template: &Value) -> Vec<Retained> {
    let is_listed = |image: &Retained| {
        let hash = retained::name_hash(&image.name);
        let mut system = objects.iter().filter(|(key, _)| key.namespace == retained::NAMESPACE);
        system.any(|(_, object)| Metadata::of_object(object).label(keys::IMAGE_NAME) == Some(&hash))
    };
    let uid = Metadata::of_object(workload).uid().parse().ok().filter(|_| rolls_back(key, workload));
    uid.into_iter().flat_map(|uid| Retained::all(uid, template)).filter(is_listed).collect()
}

/// Describes each way in which `steps` may bring code and data of different versions together.
pub fn warnings(steps: &[Step], backup: &Objects, live: &Objects) -> Vec<String> {
    warnings_except(steps, backup, live, &|_| false)
}

/// Whether a canonical name stands for the image that the backup has under it.
type IsExact<'a> = &'a dyn Fn(&str) -> bool;

impl Plan {
    /// Drops the warnings that a name may have moved, for the names that the restore gives their saved images.
    pub fn trust_images(&mut self, is_exact: IsExact<'_>, backup: &Objects, live: &Objects) {
        let (all, left) = (warnings(&self.steps, backup, live), warnings_except(&self.steps, backup, live, is_exact));
        self.warnings.retain(|warning| !all.contains(warning) || left.contains(warning));
        self.warnings.extend(left.into_iter().filter(|warning| !all.contains(warning)));
    }
}

fn warnings_except(steps: &[Step], backup: &Objects, live: &Objects, is_exact: IsExact<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for step @ Step { item, action, .. } in steps.iter().filter(|step| has_rollouts(step.item.key.kind)) {
        let Some(saved) = Version::of(backup, &item.source) else { continue };
        let present = Version::of(live, &item.key);
        let gets_data = claims(steps, &item.key, &item.manifest, true).next().is_some();
        // Its data may be in the database of another workload.
        let is_new = matches!(action, Action::Create | Action::Replace) && steps.iter().any(|it| it.transfer.is_some());
        let moved = saved.moved_images(present.as_ref(), is_exact).filter(|_| gets_data);
        let lost = saved.lost_hold(is_held(live, &item.key), is_exact).filter(|_| gets_data || is_new);
        let held = hold(step, steps, backup, live).and_then(|hold| Some((saved.kept_hold(&hold, is_exact)?, hold)));
        let why = match held {
            // A hold is worth a question only if the name may lead to another image, so that a pod could wait.
            Some((text, hold)) => (moved.is_some() || hold.has_failed_image()).then_some(text),
            None => moved.or(lost),
        };
        found.extend(why.map(|why| format!("{}: {why}", item.key)));
        let kept = claims(steps, &item.key, &item.manifest, false).next();
        if let Some((claim, present)) = kept.zip(present).filter(|(_, present)| saved.has_other_images(present)) {
            let (key, old, new) = (&item.key, names(&saved.template), names(&present.template));
            found.push(format!("{key} returns to {old}, but claim {} keeps the data that {new} wrote", claim.name));
        }
    }
    for (key, object) in live.iter().filter(|(key, _)| has_rollouts(key.kind)) {
        let action = steps.iter().find(|step| step.item.key == *key).map(|step| step.action);
        found.extend(open_update(steps, live, key, object, action));
        let restored = claims(steps, key, object, true).next().filter(|_| action.is_none());
        let Some((claim, present)) = restored.zip(Version::of(live, key)) else { continue };
        if let Some(saved) = Version::of(backup, key).filter(|saved| saved.has_other_images(&present)) {
            let (old, new, name) = (names(&saved.template), names(&present.template), &claim.name);
            found.push(format!(
                "{key} was updated since the backup: {new} will start on the data that {old} wrote to claim {name}. \
                 To bring back both, restore {}/{} instead",
                key.kind.singular, key.name
            ));
        }
    }
    found
}

/// Warns of the workloads that a new cluster starts by their images' names, although they roll back with their data.
pub fn unheld_in_new_cluster(backup: &Objects) -> Option<String> {
    let is_unheld = |key: &Key, object: &Value| {
        let has_data = has_rollouts(key.kind) && Policy::of(object).ok().flatten().is_some_and(|it| it.with_data);
        let Some(saved) = has_data.then(|| Version::of(backup, key)).flatten() else { return false };
        Pod::of(&saved.template).spec().containers().any(|it| !saved.is_fixed(it, &|_| false))
    };
    let all = Vec::from_iter(backup.iter().filter(|(key, it)| is_unheld(key, it)).map(|(key, _)| key.to_string()));
    (!all.is_empty()).then(|| {
        format!(
            "if an image's tag has moved since the backup, the new image starts on the restored data without a \
             checkpoint. Before you start the agent, give such a tag back to the earlier image on this machine. This \
             concerns {}",
            all.join(", ")
        )
    })
}

/// Lists the workloads that `steps` create, and that stay held to the images that wrote their data.
pub fn holds(steps: &[Step], backup: &Objects, live: &Objects) -> Vec<Hold> {
    steps.iter().filter_map(|step| hold(step, steps, backup, live)).collect()
}

/// Describes each workload that rolls back with restored data, but whose images the backup does not know, because it
/// was stopped or deleted at the time.
pub fn unheld(steps: &[Step], holds: &[Hold], backup: &Objects, live: &Objects) -> Vec<String> {
    let was_stopped = |Step { item, .. }: &&Step| {
        let Some(saved) = Version::of(backup, &item.source) else { return false };
        let has_tag = Pod::of(&saved.template).spec().containers().any(|it| !saved.is_fixed(it, &|_| false));
        saved.pods.is_empty()
            && has_tag
            && holds.iter().all(|hold| hold.workload != item.key)
            && !holds::restored_data(item, steps, backup).is_empty()
    };
    let workloads = steps.iter().filter(|step| has_rollouts(step.item.key.kind));
    let stopped = workloads.filter(was_stopped).map(|step| step.item.key.to_string());
    let describe = |workload| {
        format!(
            "{workload} did not run at the time of the backup, so the image that wrote its data is unknown. The image \
             that has its name now will start on that data without a checkpoint. If that damages it, restore again"
        )
    };
    stopped.chain(holds::of_unsaved_workloads(steps, backup, live)).map(describe).collect()
}

fn hold(Step { item, action, .. }: &Step, steps: &[Step], backup: &Objects, live: &Objects) -> Option<Hold> {
    if !matches!(action, Action::Create | Action::Replace) || !rolls_back(&item.key, &item.manifest) {
        return None;
    }
    let saved = Version::of(backup, &item.source)?;
    let history = history(backup, &item.source, backup.get(&item.source)?);
    let version = rollback::version(&saved.template);
    // During a rollout, some pods have the images of another template.
    let has_version = |pod: &Pod<'_>| {
        let controller = pod.metadata().controller().and_then(|it| it.uid().parse().ok());
        history.source_of(controller, pod.metadata().label(REVISION_HASH)).is_none_or(|it| it.version == version)
    };
    // An image that the restore brings back is held too, since the backup has saved whatever had the name.
    let containers = Pod::of(&saved.template).spec().all_containers().filter(|it| !saved.is_fixed(*it, &|_| false));
    let restored = Restored {
        item,
        pods: saved.pods.iter().copied().filter(has_version).collect(),
        previous: history.latest(&[&version]).map(|it| &it.template),
        containers: containers.map(|it| it.name()).collect(),
        is_pinned: saved.is_held() || is_held(live, &item.key),
    };
    Hold::new(&restored, steps, backup, live)
}

/// Returns whether a rollback holds one of the cluster's workloads to its images.
fn is_held(live: &Objects, workload: &Key) -> bool {
    Version::of(live, workload).is_some_and(|present| present.is_held()) || has_held_record(live, workload)
}

/// Warns if the restore interferes with an update that has checkpoints and no verdict.
fn open_update(steps: &[Step], live: &Objects, key: &Key, object: &Value, action: Option<Action>) -> Option<String> {
    let (lease, stored) = live.get_key_value(&Record::key(Metadata::of_object(object).uid().parse().ok()?))?;
    let record = Record::read(&entry(lease, stored)).filter(|record| record.phase() != Phase::Idle)?;
    let is_restored = |name: &str| steps.iter().any(|step| step.transfer.is_some() && step.item.key.name == name);
    let (restored, kept): (Vec<_>, Vec<_>) =
        record.claims().iter().map(|claim| claim.name.as_str()).partition(|name| is_restored(name));
    let risk = match action {
        Some(Action::Update | Action::Replace) if !kept.is_empty() => {
            format!(
                "if the restore takes it back, the writes to claim {} since its start are given up",
                kept.join(", ")
            )
        }
        Some(Action::Replace) => return None,
        _ if restored.is_empty() => return None,
        _ => format!("a rollback would start the old version on the restored data of claim {}", restored.join(", ")),
    };
    Some(format!("the update of {key} has no verdict yet, and {risk}. To end it first: {} --keep", loss::command(key)))
}

/// The template that a workload's data belongs to, and the workload's pods.
struct Version<'a> {
    template: Value,
    pods: Vec<Pod<'a>>,
    retained: Vec<Retained>,
    rolls_back: bool,
}

impl<'a> Version<'a> {
    fn of(objects: &'a Objects, key: &Key) -> Option<Self> {
        let (key, object) = objects.get_key_value(key)?;
        let template = match Fit::of(objects, key, object) {
            Fit::Earlier(revision) => revision.template,
            Fit::Spec | Fit::Unknown => template_of(object).clone(),
        };
        let own = || dependents(objects, key, object);
        let all = own().chain(own().flat_map(|(key, set)| dependents(objects, key, set)));
        let pods = all.filter(|(key, _)| *key.kind == kinds::POD).map(|(_, pod)| Pod::of(pod)).collect();
        let retained = retained_images(objects, key, object, &template);
        Some(Self { template, pods, retained, rolls_back: rolls_back(key, object) })
    }

    fn has_other_images(&self, later: &Version<'_>) -> bool {
        let images =
            Images { good: ids_of(self.pods.iter()), candidate: ids_of(later.pods.iter()), ..Images::default() };
        images.have_changed(&self.template, &later.template)
    }

    /// Describes a container whose image's name may stand for another image than the one that wrote the data.
    fn moved_images(&self, present: Option<&Version<'_>>, is_exact: IsExact<'_>) -> Option<String> {
        let is_built = annotation::get(&self.template, keys::COMPOSE_IMAGES);
        Pod::of(&self.template).spec().containers().find_map(|container| {
            let (image, ran) = (container.image(), self.ids(container));
            let has_moved =
                present.is_some_and(|it| it.ids(container).unknown_to(&ran, container.name()).next().is_some());
            let may_move = self.rolls_back && (container.image_pull_policy() == "Always" || is_built.is_some());
            let id = ran
                .of(container.name())
                .next()
                .filter(|_| !self.is_fixed(container, is_exact) && (has_moved || may_move))?;
            let verb = if has_moved { "stands" } else { "may stand" };
            Some(format!("its data was written by the image {id}, and the name {image} {verb} for another by now"))
        })
    }

    /// Describes a container that a rollback held to its image when this version was saved, or that `is_held_now`.
    /// Without a [`Hold`], the restored workload starts whatever has the name.
    fn lost_hold(&self, is_held_now: bool, is_exact: IsExact<'_>) -> Option<String> {
        let containers = Pod::of(&self.template).spec().containers().filter(|_| is_held_now || self.is_held());
        let is_loose = |container: &Container<'_>| !self.is_fixed(*container, is_exact);
        let loose = Vec::from_iter(containers.filter(is_loose));
        let container = self.first_failed(&loose)?;
        let (image, ran) = (container.image(), self.ids(container));
        let wanted = ran.of(container.name()).next().map_or(String::new(), |id| format!(", {id}"));
        Some(format!(
            "a rollback has held it to its image, but the restore ends that: whatever the name {image} stands for by \
             now will start on the restored data, without a checkpoint. First give that name, on the app's nodes, to \
             the image that wrote the data{wanted}"
        ))
    }

    /// Describes `hold`, if it covers each container whose image's name may have moved.
    fn kept_hold(&self, hold: &Hold, is_exact: IsExact<'_>) -> Option<String> {
        let containers = Pod::of(&self.template).spec().containers();
        let loose = Vec::from_iter(containers.filter(|it| !self.is_fixed(*it, is_exact)));
        let container = self.first_failed(&loose).filter(|_| loose.iter().all(|it| hold.image(it.name()).is_some()))?;
        let image = container.image();
        let id = hold.image(container.name())?;
        Some(format!(
            "it stays held to the image that wrote its data, {id}, whatever the name {image} stands for by now. If its \
             node cannot get that image, it starts no other before an update, such as a restart"
        ))
    }

    /// Returns the first of `containers` that had an image rolled back, or else the first of all.
    fn first_failed<'c>(&self, containers: &[Container<'c>]) -> Option<Container<'c>> {
        let has_failed = |container: &&Container<'_>| {
            self.pins().filter_map(|pin| images::ran(pin, container.name())).any(|ran| !ran.failed.is_empty())
        };
        containers.iter().find(has_failed).or(containers.first()).copied()
    }

    /// Returns whether a restored container gets the saved image, wherever its name has moved.
    fn is_fixed(&self, container: Container<'_>, is_exact: IsExact<'_>) -> bool {
        let image = container.image();
        image.contains('@')
            || updated_images(&self.template).iter().any(|(declared, _)| *declared == image)
            || self.retained.iter().any(|it| it.container == container.name())
            || is_exact(&Reference::parse(image).canonical())
    }

    fn is_held(&self) -> bool {
        let spec = Pod::of(&self.template).spec();
        let mut held = self.pins().flat_map(|pin| spec.all_containers().filter_map(|it| images::ran(pin, it.name())));
        held.any(|ran| !ran.is_routine)
    }

    /// Iterates over the pods' values of [`keys::RAN_IMAGES`].
    fn pins(&self) -> impl Iterator<Item = &str> {
        self.pods.iter().filter_map(|pod| pod.metadata().annotation(keys::RAN_IMAGES))
    }

    /// Returns the images of the pods that have a container with this name and image.
    fn ids(&self, container: Container<'_>) -> Ids {
        let is_same = |other: Container<'_>| {
            other.name() == container.name() && other.image().split('@').next() == Some(container.image())
        };
        ids_of(self.pods.iter().filter(|pod| pod.spec().containers().any(is_same)))
    }
}

fn ids_of<'a>(pods: impl Iterator<Item = &'a Pod<'a>>) -> Ids {
    let mut ids = Ids::default();
    pods.for_each(|pod| ids.add(*pod));
    ids
}

/// Lists the claims of a workload that get their data from the backup, or else those that keep their present data.
fn claims<'a>(steps: &'a [Step], key: &'a Key, object: &'a Value, restored: bool) -> impl Iterator<Item = &'a Key> {
    let workload = Workload::of(key, object);
    let is_wanted = move |step: &&Step| {
        *step.item.key.kind == kinds::PERSISTENT_VOLUME_CLAIM
            && if restored { step.transfer.is_some() } else { step.action == Action::Keep }
            && workload.as_ref().is_some_and(|it| it.uses(&step.item.key, &step.item.manifest))
    };
    steps.iter().filter(is_wanted).map(|step| &step.item.key)
}

fn history(objects: &Objects, key: &Key, workload: &Value) -> History {
    let revisions = dependents(objects, key, workload).filter(|(key, _)| *key.kind != kinds::POD);
    History(revisions.filter_map(|(key, revision)| Revision::read(&entry(key, revision))).collect())
}

/// Lists the pods and revisions that `owner` controls.
fn dependents<'a>(objects: &'a Objects, key: &'a Key, owner: &'a Value) -> impl Iterator<Item = (&'a Key, &'a Value)> {
    let uid = Metadata::of_object(owner).uid();
    objects.iter().filter(move |(other, object)| {
        [&kinds::POD, &kinds::REPLICA_SET, &kinds::CONTROLLER_REVISION].contains(&other.kind)
            && other.namespace == key.namespace
            && Metadata::of_object(object).controller().is_some_and(|it| it.uid() == uid)
    })
}

fn rolls_back(key: &Key, object: &Value) -> bool {
    has_rollouts(key.kind) && !matches!(Policy::of(object), Ok(None))
}

/// Lists the images of a template, as image updates have chosen them.
fn names(template: &Value) -> String {
    let pinned = updated_images(template);
    let name = |image| pinned.iter().find(|(declared, _)| *declared == image).map_or(image, |(_, it)| it.as_str());
    Pod::of(template).spec().containers().map(Container::image).map(name).collect::<Vec<_>>().join(", ")
}

fn entry(key: &Key, object: &Value) -> Arc<Entry> {
    Arc::new(Entry::of(key.clone(), ids::Revision(0), object))
}
