//! The changes that `up` would make to a workload after a pull.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use skein_compose::convert::names::image_volumes_version;
use skein_object::container_options::image_volumes;
use skein_object::keys;
use skein_object::typed::List;
use skein_update_policy::images::Reference;
use skein_update_policy::images::survey::Survey;
use skein_update_policy::rollback::loss::RESTARTED_AT;

use super::objects;

/// The IDs of the pulled images by canonical name. Nodes differ in their architectures, so one image has several.
pub type Choices = BTreeMap<String, BTreeSet<String>>;

skein_object::views! {
    /// The catalog's answer about a name.
    struct Listing {
        "items" => items: List<'a, Pushed<'a>>,
    }

    /// An entry of the catalog.
    struct Pushed {
        "name" => name: &'a str,
        "source" => source: &'a str,
        "image" => image: &'a Value,
    }
}

/// Returns the requests that enter the images of a listing of the catalog again.
pub fn pushes(listed: &Value) -> Vec<Value> {
    Listing::of(listed)
        .items()
        .map(|it| json!({"name": it.name(), "source": it.source(), "image": it.image()}))
        .collect()
}

/// Returns the entry [`PULLED`](super::record::PULLED) without the names of `choices`; `None` if it has none of them.
pub fn without(pulled: Option<&str>, choices: &Choices) -> Option<String> {
    let mut pulled: Map<String, Value> = serde_json::from_str(pulled?).ok()?;
    let count = pulled.len();
    pulled.retain(|name, _| !choices.contains_key(&Reference::parse(name).canonical()));
    (pulled.len() < count).then(|| Value::from(pulled).to_string())
}

/// Puts each workload after those that it waits for, so that its pods find their new versions.
pub fn start_order(workloads: &[Value]) -> Vec<&Value> {
    objects::stop_order(workloads.iter().collect()).into_iter().rev().flatten().collect()
}

/// Returns the annotations of the pod template that depend on its images' IDs.
pub fn annotations(workload: &Value, choices: &Choices) -> Vec<(&'static str, String)> {
    let template = objects::template(workload);
    let before = objects::json_annotation(template, keys::COMPOSE_IMAGES);
    let mut options = objects::json_annotation(template, keys::CONTAINERS);
    let mut chosen = Map::new();
    for (container, _) in objects::members(workload) {
        let name = container.name();
        let Some(ids) = choices.get(&Reference::parse(container.image()).canonical()) else {
            chosen.extend(before.get(name).map(|ids| (name.to_owned(), ids.clone())));
            continue;
        };
        let ids = Vec::from_iter(ids.iter().map(String::as_str)).join(",");
        // The new image may declare other volumes.
        if let Some(version) = options.pointer_mut(&format!("/{name}/{}/version", image_volumes::OPTION)) {
            *version = image_volumes_version(container.image(), &ids).into();
        }
        chosen.insert(name.to_owned(), ids.into());
    }
    let mut all = vec![(keys::COMPOSE_IMAGES, Value::from(chosen).to_string())];
    all.extend((!options.is_null()).then(|| (keys::CONTAINERS, options.to_string())));
    all
}

/// Returns the merge patch that gives a Deployment, StatefulSet or DaemonSet the new images.
pub fn patch(workload: &Value, choices: &Choices) -> Value {
    let now = jiff::Timestamp::now().to_string();
    let mut of_template = json!({});
    let mut is_same = true;
    for (name, value) in annotations(workload, choices) {
        is_same &= objects::annotation(objects::template(workload), name) == Some(value.as_str());
        of_template[name] = value.into();
    }
    // Its pods have started on a node that had an older image under the name.
    if is_same {
        of_template[RESTARTED_AT] = now.as_str().into();
    }
    let mut survey = Survey::of(workload);
    for sighting in &mut survey.images {
        if choices.contains_key(&Reference::parse(&sighting.declared).canonical()) {
            sighting.tried = sighting.newer.as_ref().map(|it| it.digest.clone());
            sighting.newer = sighting.newer.take().filter(|_| !is_same);
        }
    }
    // A template that has failed is held until somebody asks for it again.
    let own = json!({keys::IMAGE_SURVEY: survey.encode(), keys::ROLLBACK_RETRY: now});
    json!({
        "metadata": {"uid": objects::uid(workload), "annotations": own},
        "spec": {"template": {"metadata": {"annotations": of_template}}},
    })
}
