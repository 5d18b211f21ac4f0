//! Frozen validation of volumes: names, exactly one source each, and paths that cannot escape.

use std::collections::{BTreeMap, BTreeSet};

use crate::Quantity;
use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::names;

use super::{env, plugins};

/// The valid volumes, which mounts may refer to: the source type by name.
pub(super) type Volumes<'a> = BTreeMap<&'a str, &'static str>;

/// The source types in upstream's order. Of several, the first is checked and the others are forbidden.
const SOURCES: [&str; 30] = [
    "emptyDir",
    "hostPath",
    "gitRepo",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "secret",
    "nfs",
    "iscsi",
    "glusterfs",
    "flocker",
    "persistentVolumeClaim",
    "rbd",
    "cinder",
    "cephfs",
    "quobyte",
    "downwardAPI",
    "fc",
    "flexVolume",
    "configMap",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "storageos",
    "projected",
    "scaleIO",
    "csi",
    "ephemeral",
    "image",
];

/// Pod fields that a downward API volume can expose.
const POD_FIELDS: &[&str] =
    &["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];

/// Checks the volumes of a pod spec and returns the valid ones.
pub(super) fn volumes<'a>(volumes: &Field<'a>, causes: &mut Causes) -> Volumes<'a> {
    let mut valid = Volumes::new();
    for volume in volumes.items() {
        let before = causes.0.len();
        let (kind, name) = (one_source(&volume, causes), volume.child("name"));
        source(&volume, kind, causes);
        causes.named(&name, names::dns_label);
        if valid.contains_key(name.text()) {
            causes.duplicate(&name);
        }
        if causes.0.len() == before {
            valid.insert(name.text(), kind);
        }
    }
    valid
}

/// Checks that a volume has exactly one source. Returns its type, or `""` if it has none.
fn one_source(volume: &Field<'_>, causes: &mut Causes) -> &'static str {
    let mut given: Vec<_> = SOURCES.into_iter().filter(|name| volume.has(name)).collect();
    if causes.is_stored() {
        // Merge repair keeps the first source, which must be the same in every build.
        given.sort_unstable();
    }
    let mut given = given.into_iter();
    let first = given.next().unwrap_or_default();
    if first.is_empty() {
        causes.required(volume, "must specify a volume type");
    }
    for name in given {
        // Upstream spells two of the paths differently.
        let shown = match name {
            _ if causes.is_stored() => name,
            "cephfs" => "cephFS",
            "downwardAPI" => "downwarAPI",
            other => other,
        };
        causes.forbidden(&volume.child(shown), "may not specify more than 1 volume type");
    }
    first
}

fn source(volume: &Field<'_>, kind: &str, causes: &mut Causes) {
    let source = volume.child(kind);
    match kind {
        "emptyDir" => {
            let limit = source.child("sizeLimit");
            if Quantity::of(limit.value).is_ok_and(Quantity::is_negative) {
                causes.forbidden(&limit, "SizeLimit field must be a valid resource quantity");
            }
        }
        "configMap" => keys(&source, "name", causes),
        "secret" => keys(&source, "secretName", causes),
        "downwardAPI" => {
            mode(&source.child("defaultMode"), causes);
            for item in source.child("items").items() {
                downward_file(&item.named(&source.path), causes);
            }
        }
        "projected" => projected(&source, causes),
        "persistentVolumeClaim" => require_fields(&source, &["claimName"], causes),
        "ephemeral" if !source.has("volumeClaimTemplate") => causes.required(&source.child("volumeClaimTemplate"), ""),
        "ephemeral" => {
            causes.strict(|causes| client::pod::volume::claim_template(&source.child("volumeClaimTemplate"), causes));
        }
        "image" => causes.strict(|causes| {
            require_fields(&source, &["reference"], causes);
            causes.one_of(&source.child("pullPolicy"), &["Always", "IfNotPresent", "Never"]);
        }),
        "gcePersistentDisk" => plugins::plugin_source(kind, &source.named(volume.child("persistentDisk").path), causes),
        _ => plugins::plugin_source(kind, &source, causes),
    }
    causes.strict(|causes| client::pod::volume::iscsi_interface(volume, causes));
}

/// Checks that the fields `names` of `source` are not empty.
pub(crate) fn require_fields(source: &Field<'_>, names: &[&str], causes: &mut Causes) {
    for field in names.iter().map(|name| source.child(name)) {
        if field.text().is_empty() && field.len() == 0 {
            causes.required(&field, "");
        }
    }
}

/// Checks a `configMap` or `secret` volume.
fn keys(source: &Field<'_>, name: &str, causes: &mut Causes) {
    require_fields(source, &[name], causes);
    mode(&source.child("defaultMode"), causes);
    for item in source.child("items").items() {
        key_to_path(&item, causes);
    }
}

fn key_to_path(item: &Field<'_>, causes: &mut Causes) {
    require_fields(item, &["key", "path"], causes);
    not_reserved(&item.child("path"), causes);
    mode(&item.child("mode"), causes);
}

fn mode(mode: &Field<'_>, causes: &mut Causes) {
    if mode.number().is_some_and(|m| !(0..=0o777).contains(&m)) {
        causes.invalid(mode, "must be a number between 0 and 0777 (octal), both inclusive");
    }
}

fn downward_file(file: &Field<'_>, causes: &mut Causes) {
    require_fields(file, &["path"], causes);
    not_reserved(&file.child("path"), causes);
    if file.has("fieldRef") {
        env::field_ref(&file.child("fieldRef"), POD_FIELDS, causes);
        if file.has("resourceFieldRef") {
            let why = "fieldRef and resourceFieldRef can not be specified simultaneously";
            causes.invalid_as(file, "\"resource\"", why);
        }
    } else if file.has("resourceFieldRef") {
        env::resource_ref(&file.child("resourceFieldRef"), true, causes);
    } else {
        causes.required(file, "one of fieldRef and resourceFieldRef is required");
    }
    mode(&file.child("mode"), causes);
}

fn projected(source: &Field<'_>, causes: &mut Causes) {
    mode(&source.child("defaultMode"), causes);
    let mut used = BTreeSet::new();
    for projection in source.child("sources").items() {
        for inner in ["secret", "configMap"].map(|name| projection.child(name)).into_iter().filter(Field::is_set) {
            require_fields(&inner, &["name"], causes);
            for item in inner.child("items").items() {
                key_to_path(&item, causes);
                unique_path(source, item.child("path").text(), inner.child("name").text(), &mut used, causes);
            }
        }
        let downward = projection.child("downwardAPI");
        for file in downward.child("items").items() {
            downward_file(&file.named(&downward.path), causes);
            let path = file.child("path").text();
            unique_path(source, path, path, &mut used, causes);
        }
        let token = projection.child("serviceAccountToken");
        if token.is_set() {
            service_account_token(&token, &source.child("path").path, causes);
        }
        causes.strict(|causes| client::pod::volume::certificate_sources(source, &projection, &mut used, causes));
        if projection.value.as_object().is_some_and(|o| o.values().filter(|v| !v.is_null()).count() > 1) {
            causes.forbidden(&projection, "may not specify more than 1 volume type per source");
        }
    }
}

pub(crate) fn unique_path<'a>(
    source: &Field<'_>,
    path: &'a str,
    shown: &str,
    used: &mut BTreeSet<&'a str>,
    causes: &mut Causes,
) {
    if !path.is_empty() && !used.insert(path) {
        causes.invalid_as(source, &quoted(shown), "conflicting duplicate paths");
    }
}

fn service_account_token(token: &Field<'_>, path: &str, causes: &mut Causes) {
    let seconds = token.child("expirationSeconds");
    match seconds.number() {
        Some(n) if n < 600 => causes.invalid(&seconds, "may not specify a duration less than 10 minutes"),
        Some(n) if n > 1 << 32 => causes.invalid(&seconds, "may not specify a duration larger than 2^32 seconds"),
        _ => {}
    }
    let path = token.child("path").named(path);
    if path.text().is_empty() {
        causes.required(&path, "");
    } else {
        not_reserved(&path, causes);
    }
}

/// Checks that a path is relative and has no `..` component.
pub(crate) fn descending(path: &Field<'_>, causes: &mut Causes) {
    if path.text().starts_with('/') {
        causes.invalid(path, "must be a relative path");
    }
    no_backsteps(path, causes);
}

/// Checks that a path has no `..` component.
pub(super) fn no_backsteps(path: &Field<'_>, causes: &mut Causes) {
    if path.text().split('/').any(|step| step == "..") {
        causes.invalid(path, "must not contain '..'");
    }
}

/// Like [`descending`], but also rejects a leading `..`, which is reserved for the directories used in atomic volume
/// updates.
pub(crate) fn not_reserved(path: &Field<'_>, causes: &mut Causes) {
    descending(path, causes);
    if path.text().starts_with("..") && !path.text().starts_with("../") {
        causes.invalid(path, "must not start with '..'");
    }
}
