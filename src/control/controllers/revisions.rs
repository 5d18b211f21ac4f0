//! ControllerRevisions: the pod template history of controllers that replace pods without a ReplicaSet.
//!
//! Each revision stores a template as the patch that restores it, which is what `kubectl rollout history` and `undo`
//! read. The highest number belongs to the current template. A restored template reuses its old revision under a new
//! number.
//!
//! The name is derived from the template, so both sides of a partition create the same revision for the same rollout.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::ControllerRevision;
use serde_json::{Value, json};

use skein_base::order::Order as _;
use skein_base::time::Wall;
use skein_object::decode::zeros::normalized_template;
use skein_object::time::KubeTime;
use skein_object::{Key, Selector, kinds};
use skein_state::store::{Change, DeleteOptions, Entry, Precondition, Snapshot};

use super::{MAX_DEPENDENTS_PER_PLAN, edit, names, owner};

/// Label on a pod that identifies the revision it was created from.
pub const POD_LABEL: &str = "controller-revision-hash";

/// An owner annotation that is not copied to revisions: it is irrelevant there and as large as the whole object.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Maximum length of a revision name.
const MAX_NAME_LEN: usize = 253;

/// A current or former pod template of an owner.
#[derive(Clone, Debug)]
pub struct Revision {
    /// Name of the ControllerRevision.
    pub name: String,
    /// Template hash, unique within the owner.
    pub hash: String,
    /// Revision number.
    pub number: i64,
    /// The pod template.
    pub template: Value,
    created: Wall,
    /// The stored object, or `None` if the revision is only planned.
    entry: Option<Arc<Entry>>,
}

/// All revisions of one owner, and the changes needed to bring them up to date.
#[derive(Debug)]
pub struct Revisions {
    /// Adoptions, and the creation or renumbering of the current revision.
    pub changes: Vec<Change>,
    /// Number of name collisions, for the owner's `status.collisionCount`.
    pub collisions: i32,
    /// Sorted by number. The last is the current revision.
    all: Vec<Revision>,
}

impl Revisions {
    /// Claims the revisions of `owner` and plans the one for its current template. `label` is the label that holds the
    /// hash, and `collisions` is the owner's `status.collisionCount`.
    pub fn of(view: &Snapshot, owner: &Entry, selector: &Selector, label: &str, collisions: i32) -> Self {
        let claimed = owner::claim(view, owner, selector, &kinds::CONTROLLER_REVISION, |_| true);
        let all = claimed.objects.iter().map(|entry| Revision::of(entry, label)).collect();
        let mut revisions = Self { changes: claimed.changes, collisions, all };
        revisions.all.order_by(|a, b| a.order().cmp(&b.order()));
        revisions.put_current_last(view, owner, label);
        revisions
    }

    /// Returns the revision of the current template.
    pub fn current(&self) -> &Revision {
        self.all.last().expect("the current template has a revision")
    }

    /// Finds a revision by name.
    pub fn named(&self, name: &str) -> Option<&Revision> {
        self.all.iter().find(|revision| revision.name == name)
    }

    /// Plans the deletion of the oldest revisions beyond `limit`. The current revision and `live` ones do not count.
    pub fn surplus(&self, limit: usize, live: impl Fn(&Revision) -> bool) -> Vec<Change> {
        let (_, older) = self.all.split_last().expect("the current template has a revision");
        let idle: Vec<&Arc<Entry>> = older.iter().filter(|r| !live(r)).filter_map(|r| r.entry.as_ref()).collect();
        let surplus = idle.len().saturating_sub(limit).min(MAX_DEPENDENTS_PER_PLAN);
        let delete = |entry: &&Arc<Entry>| {
            let options = DeleteOptions { when: Precondition::unchanged(entry), ..DeleteOptions::default() };
            Change::Delete { key: entry.key.clone(), options }
        };
        idle.iter().take(surplus).map(delete).collect()
    }

    /// Gives the current template's revision the highest number. If several revisions match, the newest is used.
    fn put_current_last(&mut self, view: &Snapshot, owner: &Entry, label: &str) {
        let object = owner.value();
        let template = normalized(&object["spec"]["template"]);
        let known = self.all.iter().rposition(|revision| normalized(&revision.template) == template).or_else(|| {
            // Released builds made a revision for each spelling of zero values, so an exact match comes first.
            let template = normalized_template(template);
            self.all.iter().rposition(|revision| normalized_template(normalized(&revision.template)) == template)
        });
        let known = known.map(|at| self.all.remove(at));
        let above = self.all.last().map_or(0, |last| last.number).saturating_add(1);
        let current = match known {
            Some(revision) if revision.number >= above => revision,
            Some(revision) => self.renumber(revision, above),
            None => self.create(view, owner, &object, label, above),
        };
        self.all.push(current);
    }

    fn renumber(&mut self, mut revision: Revision, number: i64) -> Revision {
        revision.number = number;
        // Renumber an adopted revision only once the snapshot shows the adoption: two updates of one object cannot both
        // pass the `unchanged` precondition.
        if let Some(entry) = &revision.entry
            && !self.changes.iter().any(|change| *change.key() == entry.key)
        {
            let mut object = entry.value();
            object["revision"] = number.into();
            self.changes.push(edit::update(entry, object));
        }
        revision
    }

    fn create(&mut self, view: &Snapshot, owner: &Entry, object: &Value, label: &str, number: i64) -> Revision {
        let template = object["spec"]["template"].clone();
        let (hash, key) = loop {
            let hash = hash(&template, self.collisions);
            let prefix: String = owner.key.name.chars().take(MAX_NAME_LEN - 1 - hash.len()).collect();
            let key = Key::new(&kinds::CONTROLLER_REVISION, owner.key.namespace.clone(), format!("{prefix}-{hash}"));
            if view.get(&key).is_none() {
                break (hash, key);
            }
            self.collisions = self.collisions.wrapping_add(1);
        };
        let mut annotations = edit::map(&object["metadata"]["annotations"]);
        annotations.remove(LAST_APPLIED);
        let mut labels = edit::map(&template["metadata"]["labels"]);
        labels.insert(label.to_owned(), hash.clone().into());
        let mut patch = template.clone();
        patch["$patch"] = "replace".into();
        let revision = json!({
            "apiVersion": "apps/v1",
            "kind": "ControllerRevision",
            "metadata": {
                "name": key.name,
                "namespace": key.namespace,
                "labels": labels,
                "annotations": annotations,
                "ownerReferences": [owner::reference(owner)],
            },
            "data": {"spec": {"template": patch}},
            "revision": number,
        });
        let name = key.name.clone();
        self.changes.push(Change::Create { key, object: revision });
        Revision { name, hash, number, template, created: Wall(i64::MAX), entry: None }
    }
}

impl Revision {
    fn of(entry: &Arc<Entry>, label: &str) -> Self {
        let mut object: ControllerRevision = entry.typed().unwrap_or_default();
        let template = object.data.0.pointer_mut("/spec/template").map(Value::take);
        let mut template = template.unwrap_or_default();
        if let Some(template) = template.as_object_mut() {
            template.remove("$patch");
        }
        if let Some(metadata) = template.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("creationTimestamp");
        }
        Self {
            name: entry.key.name.clone(),
            hash: entry.labels.get(label).cloned().unwrap_or_default(),
            number: object.revision.unwrap_or_default(),
            template,
            created: object.metadata.creation_timestamp.as_ref().map(Wall::of).unwrap_or_default(),
            entry: Some(Arc::clone(entry)),
        }
    }

    fn order(&self) -> (i64, Wall, &str) {
        (self.number, self.created, &self.name)
    }
}

fn hash(template: &Value, collisions: i32) -> String {
    names::of_template(&normalized(template), collisions)
}

/// Returns the template without nulls and empty lists.
fn normalized(template: &Value) -> Value {
    let mut plain = template.clone();
    edit::prune(&mut plain);
    plain
}
