//! Frozen validation of environment variables and their sources.

use crate::Quantity;
use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::{meta, names};

/// Pod fields that an environment variable can expose.
const POD_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// Container resources that the downward API can expose.
const RESOURCES: &[&str] = &[
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];

/// Checks `env`.
pub(super) fn env(env: &Field<'_>, causes: &mut Causes) {
    for variable in env.items() {
        let name = variable.child("name");
        if name.text().is_empty() {
            causes.required(&name, "");
        } else {
            causes.invalid_each(&name, names::env_name(name.text()));
        }
        if variable.has("valueFrom") {
            value_from(&variable.child("valueFrom"), !variable.child("value").text().is_empty(), causes);
        }
    }
}

fn value_from(source: &Field<'_>, has_value: bool, causes: &mut Causes) {
    let sources = ["fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef", "fileKeyRef"];
    if source.has("fieldRef") {
        field_ref(&source.child("fieldRef"), POD_FIELDS, causes);
    }
    if source.has("resourceFieldRef") {
        resource_ref(&source.child("resourceFieldRef"), false, causes);
    }
    for name in ["configMapKeyRef", "secretKeyRef"] {
        if source.has(name) {
            key_ref(&source.child(name), causes);
        }
    }
    let file = source.child("fileKeyRef");
    if file.is_set() {
        causes.named(&file.child("key"), names::env_name);
        causes.named(&file.child("volumeName"), names::dns_label);
        super::volume::require_fields(&file, &["path"], causes);
        super::volume::no_backsteps(&file.child("path"), causes);
    }
    let why = match sources.iter().filter(|name| source.has(name)).count() {
        0 => "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`",
        _ if has_value => "may not be specified when `value` is not empty",
        1 => return,
        _ => "may not have more than one field specified at a time",
    };
    causes.invalid_as(source, "\"\"", why);
}

fn key_ref(reference: &Field<'_>, causes: &mut Causes) {
    let (name, key) = (reference.child("name"), reference.child("key"));
    causes.invalid_each(&name, names::dns_subdomain(name.text()));
    if key.text().is_empty() {
        causes.required(&key, "");
    } else {
        causes.invalid_each(&key, names::config_key(key.text()));
    }
}

/// Checks a `fieldRef`. `fields` lists the pod fields allowed in this context.
pub(super) fn field_ref(reference: &Field<'_>, fields: &[&str], causes: &mut Causes) {
    let path = reference.child("fieldPath");
    if reference.child("apiVersion").text().is_empty() {
        return causes.required(&reference.child("apiVersion"), "");
    }
    if path.text().is_empty() {
        return causes.required(&path, "");
    }
    let version = reference.child("apiVersion").text();
    if version != "v1" {
        let why = format!("error converting fieldPath: unsupported pod version: {version}");
        return causes.strict(|causes| causes.invalid(&path, &why));
    }
    let subscript = path.text().strip_suffix("']").and_then(|p| p.split_once("['"));
    match subscript {
        Some(("metadata.annotations", key)) => meta::label_key(reference, &key.to_lowercase(), causes),
        Some(("metadata.labels", key)) => meta::label_key(reference, key, causes),
        Some(_) => {
            let why = format!("error converting fieldPath: field label does not support subscript: {}", path.text());
            causes.invalid(&path, &why);
        }
        None if fields.contains(&path.text()) => {}
        None if path.text() == "spec.host" && fields.contains(&"spec.nodeName") => {}
        None if known(path.text()) => causes.not_supported(&path, fields),
        None => {
            let why = format!("error converting fieldPath: field label not supported: {}", path.text());
            causes.invalid(&path, &why);
        }
    }
}

/// Returns whether the downward API knows the field `path`, in any context.
fn known(path: &str) -> bool {
    POD_FIELDS.contains(&path)
        || ["metadata.annotations", "metadata.labels", "spec.restartPolicy", "spec.schedulerName", "status.phase"]
            .contains(&path)
}

/// Checks a `resourceFieldRef`. In a volume, it must name the container.
pub(super) fn resource_ref(reference: &Field<'_>, volume: bool, causes: &mut Causes) {
    let resource = reference.child("resource");
    let name = resource.text();
    let huge = name.starts_with("limits.hugepages-") || name.starts_with("requests.hugepages-");
    if volume && reference.child("containerName").text().is_empty() {
        causes.required(&reference.child("containerName"), "");
    } else if name.is_empty() {
        causes.required(&resource, "");
    } else if !RESOURCES.contains(&name) && !huge {
        causes.not_supported(&resource, RESOURCES);
    }
    divisor(name, &reference.child("divisor"), causes);
}

fn divisor(resource: &str, divisor: &Field<'_>, causes: &mut Causes) {
    let Ok(quantity) = Quantity::of(divisor.value) else { return };
    let canonical = quantity.to_string();
    let sizes = ["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];
    let (allowed, of): (&[&str], _) = match resource.split_once('.').map_or("", |(_, r)| r) {
        "cpu" => (&["1m", "1"], "values 1m and 1 are supported with the cpu resource".to_owned()),
        "memory" => (&sizes, format!("values {} are supported with the memory resource", sizes.join(", "))),
        "ephemeral-storage" => {
            (&sizes, format!("values {} are supported with the local ephemeral storage resource", sizes.join(", ")))
        }
        name if name.starts_with("hugepages-") => {
            (&sizes, format!("values {} are supported with the hugepages resource", sizes.join(", ")))
        }
        _ => return,
    };
    if !quantity.is_zero() && !allowed.contains(&canonical.as_str()) {
        let reject =
            |causes: &mut Causes| causes.invalid_as(divisor, &quoted(resource), &format!("only divisor's {of}"));
        if resource.contains(".hugepages-") { causes.strict(reject) } else { reject(causes) }
    }
}

/// Checks `envFrom`.
pub(super) fn env_from(sources: &Field<'_>, causes: &mut Causes) {
    for source in sources.items() {
        let prefix = source.child("prefix");
        if !prefix.text().is_empty() {
            causes.invalid_each(&prefix, names::env_name(prefix.text()));
        }
        let mut count = 0;
        for reference in ["configMapRef", "secretRef"].map(|n| source.child(n)).into_iter().filter(Field::is_set) {
            count += 1;
            let name = reference.child("name");
            if name.text().is_empty() {
                causes.required(&name, "");
            } else {
                // Upstream checks this name as a prefix, which may end in a dash.
                let masked =
                    name.text().strip_suffix('-').filter(|stem| !stem.is_empty()).map(|stem| format!("{stem}a"));
                causes.invalid_each(&name, names::dns_subdomain(masked.as_deref().unwrap_or(name.text())));
            }
        }
        match count {
            0 => causes.invalid_as(sources, "\"\"", "must specify one of: `configMapRef` or `secretRef`"),
            1 => {}
            _ => causes.invalid_as(sources, "\"\"", "may not have more than one field specified at a time"),
        }
    }
}
