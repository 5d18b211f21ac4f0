//! `agent compose down`.

use futures_util::future::try_join_all;
use serde_json::Value;

use skein_compose::Project;
use skein_compose::convert::names;
use skein_insight::text::{count, items, string};

use super::args::Down;
use super::namespace::Namespace;
use super::objects::{self, CLAIM};
use super::snapshot::Snapshot;
use super::target::Survey;
use super::{lifecycle, plan, pull, report, source};

/// The resources that only reflect other objects.
const DERIVED_RESOURCES: [&str; 3] = ["events", "endpoints", "endpointslices"];

/// The objects that every namespace has, by resource and name.
const BUILT_IN_OBJECTS: [(&str, &str); 2] = [("serviceaccounts", "default"), ("configmaps", "kube-root-ca.crt")];

/// Removes services. Without `project`, all services in the namespace count as the project's.
pub async fn run(
    namespace: &Namespace<'_>,
    project: Option<&Project>,
    args: &Down,
    dry_run: bool,
) -> anyhow::Result<()> {
    if args.rmi.is_some() {
        report::warn(
            "--rmi has no effect: nodes delete unused images by themselves; `agent image rm` removes pushed ones",
        );
    }
    let survey = Survey::read(namespace).await?;
    let Some(object) = &survey.namespace else {
        report::progress(&format!("project {:?} has nothing to remove", namespace.project));
        return Ok(());
    };
    let kept = kept_workloads(&survey, project, args)?;
    let mut doomed = plan::obsolete(&survey.contents, &[], &kept);
    let claims = survey.contents.iter().filter(|it| objects::kind(it) == CLAIM.1 && objects::is_managed(it));
    let (deleted, retained): (Vec<_>, Vec<_>) = claims.partition(|claim| is_deleted(claim, &survey, &kept, args));
    doomed.extend(deleted);
    if dry_run {
        doomed.iter().for_each(|object| report::progress(&format!("{} removed (dry run)", objects::title(object))));
        return Ok(());
    }
    pull::remove_pullers(namespace).await?;
    remove(namespace, doomed, args.stop.timeout).await?;
    if !retained.is_empty() && kept.is_empty() {
        let names: Vec<_> = retained.iter().map(|claim| objects::name(claim)).collect();
        let remedy = if args.volumes { "kubectl can delete" } else { "`down -v` deletes" };
        report::progress(&format!("kept {}, which {remedy}: {}", count(names.len(), "volume"), names.join(", ")));
    } else if kept.is_empty() {
        remove_namespace(namespace, object).await?;
    }
    Ok(())
}

/// Returns the workloads that stay: those of other services, of inactive profiles, and orphans.
fn kept_workloads<'a>(survey: &'a Survey, project: Option<&Project>, args: &Down) -> anyhow::Result<Vec<&'a Value>> {
    let mut services = survey.snapshot.select(&args.stop.services, project)?;
    let mut orphans = survey.snapshot.services();
    orphans.retain(|service| project.is_some_and(|project| !source::defines(project, service)));
    orphans.retain(|service| !services.contains(service));
    if args.remove_orphans {
        services.extend(orphans);
    } else if !orphans.is_empty() {
        report::warn(&format!(
            "kept services that are not in the files: {}; pass --remove-orphans",
            orphans.join(", ")
        ));
    }
    Ok(survey.snapshot.workloads.iter().filter(|workload| !objects::runs_any(workload, &services)).collect())
}

fn is_deleted(claim: &Value, survey: &Survey, kept: &[&Value], args: &Down) -> bool {
    let is_selected = args.stop.services.is_empty()
        || survey.snapshot.workloads_of(&args.stop.services).iter().any(|workload| objects::uses(workload, claim));
    args.volumes
        && is_selected
        && objects::annotation(claim, names::KEEP) != Some("true")
        && !kept.iter().any(|workload| objects::uses(workload, claim))
}

/// Deletes objects, the workloads first, and waits until they and their pods are gone.
pub async fn remove(namespace: &Namespace<'_>, doomed: Vec<&Value>, grace: Option<u32>) -> anyhow::Result<()> {
    let (workloads, others): (Vec<_>, Vec<_>) = doomed.into_iter().partition(|object| objects::is_workload(object));
    lifecycle::remove(namespace, workloads, grace).await?;
    // An interrupted `down` leaves pods that have no workload.
    let snapshot = Snapshot::read(namespace).await?;
    let has_workload = |pod: &Value| snapshot.workloads.iter().any(|workload| objects::is_pod_of(pod, workload));
    let is_left =
        |pod: &Value| objects::service_label(pod).is_some() && objects::is_deleting(pod) && !has_workload(pod);
    if snapshot.pods.iter().any(is_left) {
        lifecycle::await_removal(namespace, &is_left, grace).await?;
    }
    for batch in others.chunk_by(|a, b| a["kind"] == b["kind"]) {
        try_join_all(batch.iter().map(|object| namespace.delete(object, None))).await?;
    }
    for object in others {
        lifecycle::await_deletion(namespace, object).await?;
        report::progress(&format!("{} removed", objects::title(object)));
    }
    Ok(())
}

/// Deletes the Namespace, unless somebody else has written to it or put anything in it.
async fn remove_namespace(namespace: &Namespace<'_>, object: &Value) -> anyhow::Result<()> {
    let mut managers = items(&object["metadata"]["managedFields"]).iter().filter(|it| it["subresource"].is_null());
    let reason = match managers.find(|entry| !string(&entry["manager"]).starts_with(names::MANAGER)) {
        Some(entry) => Some(format!("{} has changed it", entry["manager"])),
        None => foreign_content(namespace).await.unwrap_or_else(|error| Some(format!("{error:#}"))),
    };
    if let Some(reason) = reason {
        report::progress(&format!("kept namespace {}: {reason}", namespace.name));
        return Ok(());
    }
    namespace.delete(object, None).await?;
    match lifecycle::await_deletion(namespace, object).await {
        Ok(()) => report::progress(&format!("{} removed", objects::title(object))),
        Err(error) => report::warn(&format!("{error:#}")),
    }
    Ok(())
}

/// Looks through all kinds that the server has, and describes an object that deleting the namespace would destroy.
async fn foreign_content(namespace: &Namespace<'_>) -> anyhow::Result<Option<String>> {
    let groups = namespace.client.get("/apis").await?;
    let versions = items(&groups["groups"]).iter().flat_map(|group| items(&group["versions"]));
    let versions = versions.map(|version| string(&version["groupVersion"])).chain(["v1"]);
    let found = try_join_all(versions.map(|version| foreign_content_of(namespace, version))).await?;
    Ok(found.into_iter().flatten().next())
}

async fn foreign_content_of(namespace: &Namespace<'_>, api_version: &str) -> anyhow::Result<Option<String>> {
    let discovery = namespace.client.get(objects::collection(api_version, "", "").trim_end_matches('/')).await?;
    for resource in items(&discovery["resources"]) {
        let (name, can) = (string(&resource["name"]), |verb: &str| items(&resource["verbs"]).contains(&verb.into()));
        if resource["namespaced"] != true || !can("list") || !can("delete") || DERIVED_RESOURCES.contains(&name) {
            continue;
        }
        let list = namespace.client.get(&objects::collection(api_version, &namespace.name, name)).await?;
        let is_foreign = |object: &&Value| {
            objects::owner(object).is_none()
                && !objects::is_deleting(object)
                && !BUILT_IN_OBJECTS.contains(&(name, objects::name(object)))
        };
        if let Some(object) = items(&list["items"]).iter().find(is_foreign) {
            return Ok(Some(format!("it holds {name}/{}, which is not the project's", objects::name(object))));
        }
    }
    Ok(None)
}
