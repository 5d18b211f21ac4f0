//! Frozen validation of object metadata, common to all kinds (`apimachinery/pkg/api/validation`).

use serde_json::Value;

use crate::validation as client;
use crate::validation::field::{Causes, Field};
use crate::{Kind, hold, kinds};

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
        causes.strict(|causes| {
            if *kind == kinds::IP_ADDRESS {
                causes.each(&name, client::names::canonical_ip);
            }
        });
    }
    namespace(kind, &meta.child("namespace"), causes);
    causes.not_negative(&meta.child("generation"));
    common(kind, &meta, causes);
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
pub(crate) fn generate_name(kind: &Kind, prefix: &Field<'_>, causes: &mut Causes) {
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

pub(crate) fn common(kind: &Kind, meta: &Field<'_>, causes: &mut Causes) {
    labels(&meta.child("labels"), causes);
    annotations(&meta.child("annotations"), causes);
    owners(&meta.child("ownerReferences"), causes);
    finalizers(kind, &meta.child("finalizers"), causes);
}

/// Checks a map of labels: keys and values.
pub(crate) fn labels(labels: &Field<'_>, causes: &mut Causes) {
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
pub(crate) fn annotations(annotations: &Field<'_>, causes: &mut Causes) {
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
pub(crate) fn partition(root: &Field<'_>, causes: &mut Causes) {
    let annotations = root.child("metadata").child("annotations");
    let annotation = annotations.key(hold::PARTITION);
    if annotation.is_set() {
        causes.one_of(&annotation, &[hold::HOLD, hold::RUN]);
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
