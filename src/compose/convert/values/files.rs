//! The secrets and configs that are made from variables, which a pod mounts from its own Secret.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use skein_object::typed::{Object, PodSpec, PodVolume, VolumeMount};

use super::{Data, UNNAMED};
use crate::convert::context::{Context, Pod};
use crate::convert::names::{MAX_LABEL_BYTES, with_digest};
use crate::convert::storage::object_name;
use crate::load::json::each;
use crate::project::Project;

/// A secret or config, and the object that storage has planned for it.
struct File<'a> {
    kind: &'static str,
    name: String,
    content: &'a str,
}

/// Points the volumes of `pod` that hold such a file at its Secret, and returns their data.
pub fn extract(cx: &Context<'_>, pod: &mut Value) -> Data {
    let (files, mut data, mut renamed) = (list(cx.project), Data::new(), Vec::new());
    each(pod, "volumes.*", &mut |volume| {
        let Some((file, source)) = files.iter().find_map(|file| Some((file, file.source_in(volume)?))) else { return };
        let (key, mut item) = (format!("{}.{}", file.kind, file.name), source["items"][0].clone());
        item["key"] = key.as_str().into();
        data.insert(key, STANDARD.encode(file.content));
        // Under one name, `configMap` and `secret` would clash if another field manager owns one of them.
        let old = PodVolume::of(volume).name();
        let name = with_digest(old, old, MAX_LABEL_BYTES);
        renamed.push((old.to_owned(), name.clone()));
        *volume = json!({ "name": name, "secret": { "secretName": UNNAMED, "items": [item] } });
    });
    for path in ["containers.*.volumeMounts.*", "initContainers.*.volumeMounts.*"] {
        each(pod, path, &mut |mount| {
            if let Some((_, name)) = renamed.iter().find(|(old, _)| VolumeMount::of(mount).name() == old) {
                mount["name"] = name.as_str().into();
            }
        });
    }
    data
}

/// Removes the planned objects of such files, unless one of `pods` still mounts them.
pub fn remove_unmounted(cx: &mut Context<'_>, pods: &[Pod<'_>]) {
    for file in list(cx.project) {
        let mut volumes = pods.iter().flat_map(|pod| PodSpec::of(&pod.spec).volumes().json());
        if volumes.all(|volume| file.source_in(volume).is_none()) {
            let is_planned = |object: Object<'_>| object.kind() == file.kind && object.metadata().name() == file.name;
            cx.objects.retain(|object| !is_planned(Object::of(object)));
        }
    }
}

fn list(project: &Project) -> Vec<File<'_>> {
    let mut files = Vec::new();
    for (section, listed, kind) in
        [("secrets", project.view().secrets(), "Secret"), ("configs", project.view().configs(), "ConfigMap")]
    {
        for (key, spec) in listed.iter() {
            let content = match spec.content() {
                _ if spec.external() || spec.file().is_some() => None,
                Some(content) => project.uses_variables(&[section, key, "content"]).then_some(content),
                None => project.environment.get(spec.environment().unwrap_or_default()).map(String::as_str),
            };
            files.extend(content.map(|content| File { kind, name: object_name(key), content }));
        }
    }
    files
}

impl File<'_> {
    fn source_in<'v>(&self, volume: &'v Value) -> Option<&'v Value> {
        let (source, field) = if self.kind == "Secret" { ("secret", "secretName") } else { ("configMap", "name") };
        Some(&volume[source]).filter(|source| source[field] == self.name)
    }
}
