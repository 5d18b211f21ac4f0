//! Validation of object metadata, common to all kinds (`apimachinery/pkg/api/validation`).

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{Kind, hold, kinds};

use super::field::{Causes, Field};
use super::names;

/// Maximum total size of an object's annotations, in bytes.
const MAX_ANNOTATIONS_BYTES: usize = 256 << 10;

/// The kinds whose naming rule upstream also applies to the `generateName` of an update.
const RECHECKED: &[&str] = &[
    "configmaps",
    "controllerrevisions",
    "csinodes",
    "csistoragecapacities",
    "deviceclasses",
    "endpoints",
    "endpointslices",
    "ingressclasses",
    "ingresses",
    "ipaddresses",
    "jobs",
    "limitranges",
    "namespaces",
    "networkpolicies",
    "nodes",
    "persistentvolumeclaims",
    "persistentvolumes",
    "replicationcontrollers",
    "resourceclaims",
    "resourceclaimtemplates",
    "runtimeclasses",
    "secrets",
    "serviceaccounts",
    "services",
    "storageclasses",
    "volumeattributesclasses",
];

/// The groups in which that holds for every kind.
const RECHECKED_GROUPS: [&str; 2] = ["admissionregistration.k8s.io", "flowcontrol.apiserver.k8s.io"];

/// Checks the metadata of a new object.
pub(super) fn on_create(kind: &'static Kind, root: &Field<'_>, causes: &mut Causes) {
    let meta = root.child("metadata");
    generate_name(kind, &meta.child("generateName"), causes);
    let name = meta.child("name");
    if name.text().is_empty() {
        causes.required(&name, "name or generateName is required");
    } else {
        causes.invalid_each(&name, name_errors(kind, name.text()));
        causes.strict(|causes| {
            if *kind == kinds::IP_ADDRESS {
                causes.each(&name, names::canonical_ip);
            }
        });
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
    let prefix = new.child("generateName");
    if prefix.value != old.child("generateName").value {
        if (RECHECKED.contains(&kind.plural) || RECHECKED_GROUPS.contains(&kind.group)) && !kind.is_custom() {
            generate_name(kind, &prefix, causes);
        }
        causes.each(&prefix, names::path_segment);
    }
    common(kind, &new, causes);
}

/// Returns the errors in `name` under the naming rule of `kind`.
fn name_errors(kind: &Kind, name: &str) -> Vec<String> {
    match (kind.group, kind.plural) {
        _ if kind.is_custom() => names::dns_subdomain(name),
        ("", "namespaces" | "services") => names::dns_label(name),
        ("", "events")
        | ("policy" | "rbac.authorization.k8s.io" | "apiregistration.k8s.io", _)
        | ("certificates.k8s.io", "certificatesigningrequests" | "clustertrustbundles") => names::path_segment(name),
        ("networking.k8s.io", "ipaddresses") => names::ip_address(name),
        _ => names::dns_subdomain(name),
    }
}

/// Checks `generateName`. It may end in a dash, because a suffix is appended to it.
fn generate_name(kind: &Kind, prefix: &Field<'_>, causes: &mut Causes) {
    let text = prefix.text();
    if !text.is_empty() {
        // Released builds accepted a lone dash.
        let stem = text.strip_suffix('-').filter(|stem| !stem.is_empty() || causes.is_stored());
        // Upstream also masks the character before the dash.
        let stem = stem
            .map(|stem| stem.strip_suffix(|last: char| last.is_ascii() && last != '/' && last != '%').unwrap_or(stem));
        let masked = stem.map_or_else(|| text.to_owned(), |stem| format!("{stem}a"));
        let is_label = *kind == kinds::STATEFUL_SET && !causes.is_stored();
        causes.invalid_each(prefix, if is_label { names::dns_label(&masked) } else { name_errors(kind, &masked) });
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
        let version = owner.child("apiVersion");
        if version.text().ends_with('/') || version.text().matches('/').count() > 1 {
            causes.strict(|causes| causes.invalid(&version, "version must not be empty"));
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

/// Checks finalizer names. Only some built-in kinds require them to be domain-qualified.
fn finalizers(kind: &Kind, finalizers: &Field<'_>, causes: &mut Causes) {
    let is_lenient = [
        "apiextensions.k8s.io",
        "apiregistration.k8s.io",
        "admissionregistration.k8s.io",
        "coordination.k8s.io",
        "node.k8s.io",
        "policy",
    ]
    .contains(&kind.group);
    let is_lenient = is_lenient || (kind.plural == "events" && (!kind.is_view() || causes.is_stored()));
    let strict = !kind.is_custom() && !is_lenient;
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
    let known: BTreeSet<_> = old.texts().collect();
    let added: BTreeSet<_> = new.texts().filter(|name| !known.contains(name)).collect();
    if !added.is_empty() {
        let added: Vec<_> = added.into_iter().map(super::field::quoted).collect();
        let why = "no new finalizers can be added if the object is being deleted, found new finalizers";
        causes.forbidden(new, &format!("{why} []string{{{}}}", added.join(", ")));
    }
}

/// Maximum lengths of a condition's reason and message, in bytes.
const MAX_REASON_BYTES: usize = 1_024;
const MAX_MESSAGE_BYTES: usize = 32 << 10;

/// Checks a list of standard conditions.
pub(super) fn conditions(conditions: &Field<'_>, causes: &mut Causes) {
    let mut seen = BTreeSet::new();
    for condition in conditions.items() {
        let (name, reason) = (condition.child("type"), condition.child("reason"));
        if !seen.insert(name.text()) {
            causes.duplicate_as(&name, &super::field::quoted(name.text()), "");
        }
        causes.each(&name, names::qualified_name);
        let status = condition.child("status");
        if !["False", "True", "Unknown"].contains(&status.text()) {
            causes.not_supported(&status, &["False", "True", "Unknown"]);
        }
        let generation = condition.child("observedGeneration");
        if generation.number().is_some_and(|n| n < 0) {
            causes.invalid(&generation, "must be greater than or equal to zero");
        }
        if !condition.has("lastTransitionTime") {
            causes.required(&condition.child("lastTransitionTime"), "");
        }
        causes.named(&reason, names::condition_reason);
        causes.max_bytes(&reason, MAX_REASON_BYTES);
        causes.max_bytes(&condition.child("message"), MAX_MESSAGE_BYTES);
    }
}
