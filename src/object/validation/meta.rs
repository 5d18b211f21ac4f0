//! Validation of object metadata, common to all kinds (`apimachinery/pkg/api/validation`).

use serde_json::Value;

use crate::{Kind, hold, kinds};

use super::field::{Causes, Field};
use super::names;

/// Maximum total size of an object's annotations, in bytes.
const MAX_ANNOTATIONS_BYTES: usize = 256 << 10;

/// Checks the metadata of a new object.
pub(super) fn on_create(kind: &'static Kind, root: &Field<'_>, causes: &mut Causes) {
    let meta = root.child("metadata");
    generate_name(kind, &meta.child("generateName"), causes);
    let name = meta.child("name");
    if name.text().is_empty() {
        causes.required(&name, "name or generateName is required");
    } else {
        causes.invalid_each(&name, name_errors(kind, name.text()));
    }
    namespace(kind, &meta.child("namespace"), causes);
    causes.not_negative(&meta.child("generation"));
    common(kind, &meta, causes);
}

/// Checks a metadata update.
pub(super) fn on_update(kind: &Kind, new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (new, old) = (new.child("metadata"), old.child("metadata"));
    if old.has("deletionTimestamp") {
        no_new_finalizers(&new.child("finalizers"), &old.child("finalizers"), causes);
    }
    for name in ["name", "namespace", "uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        causes.immutable(&new.child(name), &old.child(name));
    }
    common(kind, &new, causes);
}

/// Returns the errors in `name` under the naming rule of `kind`.
fn name_errors(kind: &'static Kind, name: &str) -> Vec<String> {
    if *kind == kinds::NAMESPACE {
        names::dns_label(name)
    } else if *kind == kinds::SERVICE {
        names::dns1035_label(name)
    } else if kind.group == kinds::ROLE.group {
        names::path_segment(name)
    } else if *kind == kinds::IP_ADDRESS {
        names::ip_address(name)
    } else {
        names::dns_subdomain(name)
    }
}

/// Checks `generateName`. It may end in a dash, because a suffix is appended to it.
fn generate_name(kind: &'static Kind, prefix: &Field<'_>, causes: &mut Causes) {
    let text = prefix.text();
    if !text.is_empty() {
        let masked = text.strip_suffix('-').map_or_else(|| text.to_owned(), |stem| format!("{stem}a"));
        causes.invalid_each(prefix, name_errors(kind, &masked));
    }
}

fn namespace(kind: &'static Kind, namespace: &Field<'_>, causes: &mut Causes) {
    match (kind.namespaced, namespace.text()) {
        (true, "") => causes.required(namespace, ""),
        (true, text) => causes.invalid_each(namespace, names::dns_label(text)),
        (false, "") => {}
        (false, _) => causes.forbidden(namespace, "not allowed on this type"),
    }
}

fn common(kind: &Kind, meta: &Field<'_>, causes: &mut Causes) {
    labels(&meta.child("labels"), causes);
    annotations(&meta.child("annotations"), causes);
    owners(&meta.child("ownerReferences"), causes);
    finalizers(kind, &meta.child("finalizers"), causes);
}

/// Checks a map of labels: keys and values.
pub(super) fn labels(labels: &Field<'_>, causes: &mut Causes) {
    for (key, value) in labels.entries() {
        label_key(&labels.named(&labels.path), key, causes);
        causes.invalid_each(&value.named(&labels.path), names::label_value(value.text()));
    }
}

/// Checks a label key, and reports `key` as the invalid value.
pub(super) fn label_key(field: &Field<'_>, key: &str, causes: &mut Causes) {
    let key_value = Value::from(key);
    causes.invalid_each(&Field { value: &key_value, path: field.path.clone() }, names::qualified_name(key));
}

/// Checks a map of annotations: keys and total size.
pub(super) fn annotations(annotations: &Field<'_>, causes: &mut Causes) {
    let mut size = 0;
    for (key, value) in annotations.entries() {
        let key_value = Value::from(key);
        let field = Field { value: &key_value, path: annotations.path.clone() };
        causes.invalid_each(&field, names::qualified_name(&key.to_lowercase()));
        size += key.len() + value.text().len();
    }
    if size > MAX_ANNOTATIONS_BYTES {
        causes.too_long(annotations, MAX_ANNOTATIONS_BYTES);
    }
}

/// Checks a workload's `skein.dev/partition` annotation.
pub(super) fn partition(root: &Field<'_>, causes: &mut Causes) {
    let annotations = root.child("metadata").child("annotations");
    let annotation = annotations.key(hold::PARTITION);
    if annotation.is_set() {
        causes.one_of(&annotation, &[hold::HOLD, hold::RUN]);
    }
}

/// Checks that a pod's slot is unchanged, so that a running pod is never attributed to another slot.
pub(super) fn slot_is_immutable(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let (new, old) = (new.child("metadata").child("annotations"), old.child("metadata").child("annotations"));
    let holds = |annotations: &Field<'_>| annotations.key(hold::PARTITION).text() == hold::HOLD;
    let immutable: &[&str] = if holds(&old) { &[hold::PARTITION, hold::SLOT, hold::SLOT_OF] } else { &[] };
    for name in immutable {
        causes.immutable(&new.key(name), &old.key(name));
    }
    if holds(&new) && !holds(&old) {
        causes.forbidden(&new.key(hold::PARTITION), "cannot be set to hold on an existing pod");
    }
}

fn owners(owners: &Field<'_>, causes: &mut Causes) {
    let mut controller: Option<String> = None;
    for owner in owners.items().map(|o| o.named(&owners.path)) {
        for (name, error) in [
            ("apiVersion", "version must not be empty"),
            ("kind", "must not be empty"),
            ("name", "must not be empty"),
            ("uid", "must not be empty"),
        ] {
            let field = owner.child(name);
            if field.text().is_empty() {
                causes.invalid_as(&field, "\"\"", error);
            }
        }
        if (owner.child("apiVersion").text(), owner.child("kind").text()) == ("v1", "Event") {
            causes.invalid(&owner, "/v1, Kind=Event is disallowed from being an owner");
        }
        if owner.child("controller").is_true() {
            let this = format!("{}/{}", owner.child("kind").text(), owner.child("name").text());
            match &controller {
                Some(first) => causes.invalid(
                    owners,
                    &format!(
                        "Only one reference can have Controller set to true. Found \"true\" in references for {first} \
                         and {this}"
                    ),
                ),
                None => controller = Some(this),
            }
        }
    }
}

/// Checks finalizer names. Those of custom objects and CRDs need not be domain-qualified.
fn finalizers(kind: &Kind, finalizers: &Field<'_>, causes: &mut Causes) {
    let strict = !kind.is_custom() && *kind != kinds::CUSTOM_RESOURCE_DEFINITION;
    for finalizer in finalizers.items() {
        causes.invalid_each(&finalizer.named(&finalizers.path), names::qualified_name(finalizer.text()));
        let standard = ["kubernetes", "orphan", "foregroundDeletion"].contains(&finalizer.text());
        if strict && !standard && !finalizer.text().contains('/') {
            causes.invalid(&finalizer, "name is neither a standard finalizer name nor is it fully qualified");
        }
    }
    let has = |name: &str| finalizers.items().any(|f| f.text() == name);
    if has("orphan") && has("foregroundDeletion") {
        causes.invalid(finalizers, "finalizer orphan and foregroundDeletion cannot be both set");
    }
}

fn no_new_finalizers(new: &Field<'_>, old: &Field<'_>, causes: &mut Causes) {
    let mut added: Vec<_> = new.items().filter(|n| old.items().all(|o| o.value != n.value)).map(|n| n.text()).collect();
    added.sort_unstable();
    if !added.is_empty() {
        let added: Vec<_> = added.into_iter().map(super::field::quoted).collect();
        let why = "no new finalizers can be added if the object is being deleted, found new finalizers";
        causes.forbidden(new, &format!("{why} []string{{{}}}", added.join(", ")));
    }
}
