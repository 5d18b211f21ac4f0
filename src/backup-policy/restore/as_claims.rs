//! Gives saved directories local volumes: in a copy, which must not touch the original's, and where the place is gone.

use std::path::Path;

use serde_json::{Value, json};

use skein_app::place::Place;
use skein_app::project::{RECORD, Remembered};
use skein_app::template::template_pointer;
use skein_base::ids::Uid;
use skein_object::replication::LOCAL;
use skein_object::typed::{Entries, FromJson as _, Metadata, PodVolume, VolumeMount};
use skein_object::{Key, keys, kinds};
use skein_update_policy::edit::remove;

use super::references::each_container;
use super::{Objects, each, list};
use crate::backups::directories::{Directory, State};
use crate::backups::survey::host_paths;

/// Length limit of the readable part of a claim's name.
const MAX_NAME_CHARS: usize = 40;

/// Adds to a backup's objects a claim with a local volume for each saved directory of a namespace. Of a path that
/// several nodes have, the first is taken.
pub fn add_claims(backup: &mut Objects, directories: &[Directory], namespace: &str) {
    let saved = directories.iter().filter(|it| it.state == State::Saved && it.namespace == namespace);
    saved.rev().for_each(|directory| add_claim(backup, directory));
}

/// Returns the directory whose data a volume of a backup's objects stands for.
pub fn directory_of(backup: &Objects, volume: &str) -> Option<Directory> {
    let volume = backup.get(&Key::cluster(&kinds::PERSISTENT_VOLUME, volume))?;
    serde_json::from_str(Metadata::of_object(volume).annotation(keys::DIRECTORY)?).ok()
}

pub(super) fn add_claim(backup: &mut Objects, directory: &Directory) {
    let name = directory.claim.clone().unwrap_or_else(|| claim_name(&directory.place));
    let key = Key::new(&kinds::PERSISTENT_VOLUME_CLAIM, &directory.namespace, &name);
    // No real volume's name has an `@`.
    let volume = Key::cluster(&kinds::PERSISTENT_VOLUME, format!("@{name}"));
    let written = as_written(backup, directory);
    let is_composed = backup.contains_key(&Key::new(&kinds::CONFIG_MAP, &directory.namespace, RECORD));
    let claim = backup.entry(key).or_insert_with(|| {
        let annotations = json!({keys::COMPOSE_PATH: written});
        let uid = Uid::derived(&[directory.namespace.as_bytes(), name.as_bytes()]).to_string();
        let mut metadata =
            json!({"name": name, "namespace": directory.namespace, "uid": uid, "annotations": annotations});
        if is_composed {
            // `down` sees only the project's own claims.
            metadata["labels"] = json!({"app.kubernetes.io/managed-by": "skein-compose"});
        }
        let spec = json!({"resources": {"requests": {"storage": "100Mi"}}});
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
    });
    make_local(claim);
    claim["spec"]["volumeName"] = json!(volume.name);
    let metadata = json!({
        "name": volume.name, "labels": {keys::PRIMARY_NODE: directory.node}, "annotations": {keys::DIRECTORY: json!(directory).to_string()},
    });
    let reference = json!({"namespace": directory.namespace, "name": name, "uid": Metadata::of_object(claim).uid()});
    let spec = json!({"claimRef": reference, "csi": {"driver": LOCAL}, "persistentVolumeReclaimPolicy": "Delete"});
    backup.insert(volume, json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}));
}

/// Returns a path relative to its Compose project, if the project's record has it so.
fn as_written(backup: &Objects, Directory { namespace, place, .. }: &Directory) -> String {
    let services = backup.get(&Key::new(&kinds::CONFIG_MAP, namespace, RECORD)).map(host_paths).unwrap_or_default();
    let mut mounts = Entries::<Remembered<'_>>::from_json(&services).iter().flat_map(|(_, it)| it.mounts().iter());
    let found = mounts
        .find(|(_, it)| it.written().starts_with('.') && it.path().map(Path::new) == place.host_path().map(Path::new));
    found.map_or_else(|| place.to_string(), |(_, it)| it.written().to_owned())
}

/// Makes a claim ask for a volume of the default class. Nothing has limited the size of its data so far.
pub(super) fn make_local(claim: &mut Value) {
    remove(claim, "/spec", &["storageClassName", "selector", "volumeName"]);
    claim["spec"]["accessModes"] = json!(["ReadWriteOnce"]);
    claim["metadata"]["annotations"][keys::ENFORCE_SIZE] = "false".into();
}

fn claim_name(place: &Place) -> String {
    let text = place.to_string();
    let last = text.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let word = String::from_iter(last.chars().filter(char::is_ascii_alphanumeric).take(MAX_NAME_CHARS));
    format!("path-{word}{}{:.8}", if word.is_empty() { "" } else { "-" }, Uid::derived(&[text.as_bytes()]).to_string())
}

/// Lists the directories of [`add_claims`] that had no claim.
pub(super) fn added(backup: &Objects) -> Vec<Directory> {
    let volumes = list(backup, &kinds::PERSISTENT_VOLUME, "").filter(|(key, _)| key.name.starts_with('@'));
    volumes.filter_map(|(key, _)| directory_of(backup, &key.name)).filter(|it| it.claim.is_none()).collect()
}

/// Makes a workload mount the claims of the `added` directories in their place.
pub(super) fn mount(added: &[Directory], key: &Key, mut object: Value) -> Value {
    let Some(template) = template_pointer(key).and_then(|pointer| object.pointer_mut(pointer)) else { return object };
    let mut moved = Vec::new();
    each(template, "spec/volumes/*", &mut |volume| {
        let (name, place) = (PodVolume::of(volume).name().to_owned(), Place::of_pod_volume(PodVolume::of(volume)));
        let found = added.iter().find_map(|it| Some((it, place.as_ref()?.below(&it.place)?.to_str()?.to_owned())));
        let Some((Directory { place, is_file, .. }, below)) = found else { return };
        let file = place.host_path().and_then(|path| path.rsplit('/').next()).filter(|_| *is_file).map(str::to_owned);
        *volume = json!({"name": name, "persistentVolumeClaim": {"claimName": claim_name(place)}});
        moved.push((name, file.unwrap_or(below)));
    });
    each_container(template, &mut |container| {
        each(container, "volumeMounts/*", &mut |mount| {
            let found = moved.iter().find(|(name, below)| name == VolumeMount::of(mount).name() && !below.is_empty());
            let Some((_, below)) = found else { return };
            let (field, inner) = match SubPath::of(mount).expression() {
                Some(expression) => ("subPathExpr", expression),
                None => ("subPath", VolumeMount::of(mount).sub_path()),
            };
            mount[field] = format!("{below}/{inner}").trim_end_matches('/').into();
        });
    });
    object
}

skein_object::views! {
    /// The part of a volume that a container mounts.
    pub struct SubPath in "api.core.v1.VolumeMount" {
        "subPathExpr" => expression: Option<&'a str>,
    }
}
