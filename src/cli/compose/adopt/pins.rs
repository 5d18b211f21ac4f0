//! The images that an adoption has pushed only to keep the versions that ran. The user's next pull ends that.
//!
//! An image that was built or pushed by hand looks the same in the catalog, so a note tells them apart. It is the
//! cluster's, since an image outlasts the project that has brought it.

use std::collections::BTreeMap;

use hyper::Method;
use serde_json::{Value, json};

use skein_client::Client;
use skein_compose::convert::{Conversion, names};
use skein_deploy::compose::namespace::{Namespace, list_everywhere, list_if_allowed};
use skein_deploy::compose::objects::{self, CLAIM, NAMESPACE, WORKLOADS};
use skein_deploy::compose::selection::Selection;
use skein_deploy::compose::target::Survey;
use skein_deploy::compose::{pull, pushed, record, report};
use skein_object::keys;
use skein_object::text::{self, quote};
use skein_object::typed::{Data, Metadata, Pod};
use skein_runtime::docker::local::LocalDocker;
use skein_update_policy::images::adopted::{IMAGES, NOTES};
use skein_update_policy::images::catalog::PushedImage;
use skein_update_policy::rollback::retained;

use crate::compose::build;
use crate::image::{catalog, origin};

/// An image that only an adoption keeps in the catalog.
struct Pin {
    /// The name in the Compose file.
    name: String,
    entry: PushedImage,
}

/// Pushes an image that ran, and notes it if it is its registry's and nobody has pushed it by hand.
pub(super) async fn push(namespace: &Namespace<'_>, docker: &LocalDocker, name: &str) -> anyhow::Result<()> {
    let client = namespace.client;
    let is_by_hand = match only_entry(client, name).await? {
        Some(entry) => !is_adopted(client, docker, name, &entry).await?,
        None => false,
    };
    build::push(client, docker, name).await?;
    if let Some(entry) = only_entry(client, name).await?.filter(|_| !is_by_hand)
        && is_registrys(docker, name, &entry).await
        && let Err(error) = note(client, &entry.name, Some(entry.id())).await
    {
        report::warn(&format!("{name} follows its registry only after `agent image rm {}`: {error:#}", quote(name)));
    }
    Ok(())
}

/// Pulls the images of the selected services from their registries, also those that an adoption has pushed. One that
/// cannot be pulled stays in the cluster.
pub async fn pull(
    namespace: &Namespace<'_>,
    docker: &LocalDocker,
    survey: &Survey,
    selection: &Selection,
    conversion: &Conversion,
    is_lenient: bool,
) -> anyhow::Result<()> {
    let client = namespace.client;
    let pins = find(client, docker, selection, conversion).await?;
    if pins.is_empty() {
        return pull::images(namespace, survey, selection, conversion, "Always", is_lenient).await;
    }
    // Without the earlier results, the record shows afterwards which pulls have succeeded.
    let mut earlier = record::read(&survey.contents, record::PULLED);
    if let Some(earlier) = earlier.as_object_mut() {
        earlier.retain(|name, _| pins.iter().all(|pin| pin.name != *name));
    }
    if survey.namespace.is_some() {
        record::write(namespace, record::PULLED, &earlier).await?;
    }
    let pulling = async {
        for pin in &pins {
            // An earlier adoption is known by the time of its push, which putting the image back would change.
            note(client, &pin.entry.name, Some(pin.entry.id())).await?;
            catalog::ask(client, Method::DELETE, &pin.name).await?;
        }
        pull::images(namespace, &Survey::read(namespace).await?, selection, conversion, "Always", is_lenient).await
    };
    let outcome = pulling.await;
    let pulled = record::read(&namespace.contents().await?, record::PULLED);
    for pin in &pins {
        if pulled.get(&pin.name).is_some() {
            note(client, &pin.entry.name, None).await?;
            report::progress(&format!("{} follows its registry again", pin.name));
        } else if let Err(error) = put_back(client, docker, pin).await {
            report::warn(&format!("only the nodes that have run {} still have it: {error:#}", pin.name));
        }
    }
    outcome
}

/// Finds the pins among the images of the selected services, and warns of the pushed images that stay.
async fn find(
    client: &Client,
    docker: &LocalDocker,
    selection: &Selection,
    conversion: &Conversion,
) -> anyhow::Result<Vec<Pin>> {
    let mut is_built = BTreeMap::<&str, bool>::new();
    for (service, converted) in conversion.services.iter().filter(|(it, _)| selection.services.contains(it)) {
        *is_built.entry(&converted.image).or_default() |= selection.project.view().service(service).build().is_some();
    }
    let mut pins = Vec::<Pin>::new();
    for (name, is_built) in is_built {
        if pushed::find(client, name).await?.id().is_none() {
            continue;
        }
        let entry = if is_built || !pushed::may_push(client).await? { None } else { only_entry(client, name).await? };
        if let Some(entry) = entry
            && is_adopted(client, docker, name, &entry).await?
        {
            if pins.iter().all(|pin| pin.entry.name != entry.name) {
                pins.push(Pin { name: name.to_owned(), entry });
            }
        } else {
            let remedy = format!("agent image rm {}", quote(name));
            report::warn(&format!("{name} was pushed to the cluster; it follows its registry after `{remedy}`"));
        }
    }
    Ok(pins)
}

/// Whether an adoption has pushed a registry's image. Any project's counts, since the name is the whole cluster's.
async fn is_adopted(client: &Client, docker: &LocalDocker, name: &str, entry: &PushedImage) -> anyhow::Result<bool> {
    if notes(client).await?.get(&entry.name).is_some_and(|id| id == entry.id()) {
        return Ok(true);
    }
    let path = format!("/api/v1/configmaps?fieldSelector=metadata.name%3D{}", record::NAME);
    let mut records = list_if_allowed(client, &path).await?;
    records.iter_mut().for_each(|it| it["kind"] = "ConfigMap".into());
    let lists = list_everywhere(client, &[&WORKLOADS[..], &[CLAIM, NAMESPACE]].concat()).await?;
    let all = Vec::from_iter(lists.into_iter().flatten().flatten().chain(records));
    let is_project =
        |it: &&Value| objects::kind(it) == NAMESPACE.1 && objects::annotation(it, keys::COMPOSE_PROJECT).is_some();
    let is_earlier = all.iter().filter(is_project).any(|it| was_adopted_with(it, &all, name, entry));
    Ok(is_earlier && is_registrys(docker, name, entry).await)
}

/// Recognises an adoption by release 0.3.0, which noted nothing. It pushed after it had created the Namespace, and before
/// the claims and the workloads.
fn was_adopted_with(namespace: &Value, all: &[Value], name: &str, entry: &PushedImage) -> bool {
    let pushed = text::time(&entry.time.as_str().into());
    let created = |object: &Value| Metadata::of_object(object).creation_timestamp();
    let contents = all.iter().filter(|it| Metadata::of_object(it).namespace() == objects::name(namespace));
    let (records, contents): (Vec<_>, Vec<_>) = contents.partition(|it| objects::kind(it) == "ConfigMap");
    let runs_it = |it: &&&Value| {
        let spec = Pod::of(objects::template(it)).spec();
        objects::is_workload(it) && spec.init_containers().chain(spec.containers()).any(|it| it.image() == name)
    };
    let Some(workload) = contents.iter().find(runs_it) else { return false };
    // A push by hand between `down` and `up` follows the record, and `up` notes its ID.
    let follows_push = objects::annotation(objects::template(workload), keys::COMPOSE_IMAGES).is_some();
    let is_by_hand = follows_push && records.iter().any(|it| created(it) < pushed);
    created(namespace) <= pushed && contents.iter().all(|it| pushed <= created(it)) && !is_by_hand
}

/// Whether the caller's Docker has the pushed image, and has it from the repository that `name` stands for.
async fn is_registrys(docker: &LocalDocker, name: &str, entry: &PushedImage) -> bool {
    let Ok(Some(local)) = docker.image(&entry.source).await else { return false };
    origin::is_pulled(docker, name, &local).await.unwrap_or(false)
}

/// Returns the catalog's entry of a name. With several, somebody has pushed another architecture by hand.
async fn only_entry(client: &Client, name: &str) -> anyhow::Result<Option<PushedImage>> {
    let entries = catalog::list(client, name).await?;
    Ok(entries.first().filter(|_| entries.len() == 1).map(PushedImage::from_json))
}

/// Enters an image again. The cluster takes its layers from the nodes that run it, or else from the caller's Docker.
async fn put_back(client: &Client, docker: &LocalDocker, Pin { name, entry, .. }: &Pin) -> anyhow::Result<()> {
    let request = json!({"name": name, "source": entry.source, "image": entry.image});
    client.send(Method::POST, catalog::PATH, &request).await?;
    if catalog::list(client, name).await?.is_empty() {
        crate::image::push(client, docker, &entry.source, name, &mut |_| {}).await?;
    }
    Ok(())
}

/// Returns the IDs of the noted images by name.
async fn notes(client: &Client) -> anyhow::Result<BTreeMap<String, String>> {
    let path = format!("{}?fieldSelector=metadata.name%3D{NOTES}", config_maps());
    let found = list_if_allowed(client, &path).await?;
    let text = found.first().and_then(|it| Data::of(it).data().get(IMAGES));
    Ok(text.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default())
}

/// Writes or removes the note of one image.
async fn note(client: &Client, name: &str, id: Option<&str>) -> anyhow::Result<()> {
    let mut noted = notes(client).await?;
    match id {
        Some(id) => noted.insert(name.to_owned(), id.to_owned()),
        None => noted.remove(name),
    };
    let data = json!({IMAGES: serde_json::to_string(&noted)?});
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NOTES}, "data": data});
    client.apply(&format!("{}/{NOTES}", config_maps()), names::MANAGER, &object).await.map(drop)
}

fn config_maps() -> String {
    objects::collection("v1", retained::NAMESPACE, "configmaps")
}
