//! `agent volume rm`: deletes volumes that no service uses, such as those that `agent compose down -v` keeps.

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use skein_app::loss::{Loss, Operation};
use skein_app::volume_name_of;
use skein_client::Client;
use skein_compose::convert::names::is_dns_label;
use skein_deploy::compose::forecast::Forecast;
use skein_deploy::compose::lifecycle;
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::objects::{self, CLAIM, Kind, POD, WORKLOADS};
use skein_deploy::trash;
use skein_object::keys;
use skein_object::text::printable;
use skein_object::typed::{CronJob, Metadata, Workload};

use crate::prompt;

/// The kinds that may mount a claim, besides those of Compose's services.
const OTHER_USERS: [Kind; 3] = [("apps/v1", "StatefulSet", "statefulsets"), ("batch/v1", "CronJob", "cronjobs"), POD];

/// Deletes the claims with these namespaces and names. Nothing is deleted if one is missing or in use.
pub fn run(client: &Client, claims: &[(String, String)], yes: bool) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut doomed = Vec::new();
    let mut losses = Vec::new();
    for (namespace, name) in claims {
        let namespace = Namespace { client, project: namespace.clone(), name: namespace.clone() };
        let (claim, own) = runtime.block_on(plan(&namespace, name))?;
        losses.extend(own);
        doomed.push((namespace, claim));
    }
    prompt::consent(Operation::RemoveVolume, &losses, yes)?;
    runtime.block_on(async {
        for (namespace, claim) in &doomed {
            // The user may have taken a while to answer.
            ensure_unused(namespace, claim).await?;
            namespace.delete(claim, None).await?;
            lifecycle::await_deletion(namespace, claim).await?;
            println!("removed volume {}", printable(&volume_name_of(Metadata::of_object(claim))));
        }
        Ok(())
    })
}

/// Lists the namespaces and names of the claims that have `label`, which is `KEY=VALUE`.
pub fn labelled(client: &Client, namespace: &str, label: &str) -> anyhow::Result<Vec<(String, String)>> {
    let (key, value) = label.split_once('=').with_context(|| format!("the label {label:?} is not KEY=VALUE"))?;
    ensure!(is_dns_label(namespace), "{namespace:?} is not the name of a namespace");
    let owner = Namespace { client, project: namespace.into(), name: namespace.into() };
    let mut claims = skein_client::wait(owner.list(&[CLAIM]))?;
    claims.retain(|claim| Metadata::of_object(claim).label(key) == Some(value));
    ensure!(!claims.is_empty(), "no volume in namespace {namespace:?} has the label {label:?}");
    Ok(claims.iter().map(|claim| (namespace.to_owned(), objects::name(claim).to_owned())).collect())
}

async fn plan(namespace: &Namespace<'_>, name: &str) -> anyhow::Result<(Value, Vec<Loss>)> {
    let missing = || format!("there is no volume {name:?} in namespace {:?}: see `agent volume ls`", namespace.name);
    ensure!(is_dns_label(&namespace.name), "{}", missing());
    let claims = namespace.list(&[CLAIM]).await?;
    let claim = claims.into_iter().find(|claim| objects::name(claim) == name).with_context(missing)?;
    ensure_unused(namespace, &claim).await?;
    let report = trash::report(namespace.client, &namespace.name).await?;
    let losses = Forecast::of(&[&claim], report.as_ref()).losses(&namespace.project);
    if let Some(path) = objects::annotation(&claim, keys::COMPOSE_PATH) {
        eprintln!(
            "warning: the folder {path:?} is only an old copy of this volume, without what the app has written since"
        );
    }
    Ok((claim, losses))
}

/// A claim that is deleted while in use would go whenever its last pod happens to end, and a stopped service would
/// start again without its data.
async fn ensure_unused(namespace: &Namespace<'_>, claim: &Value) -> anyhow::Result<()> {
    let users = namespace.list(&[&WORKLOADS[..], &OTHER_USERS].concat()).await?;
    if let Some(user) = users.iter().find(|user| needs(user, claim)) {
        let name = volume_name_of(Metadata::of_object(claim));
        bail!(
            "the volume {name:?} is in use by {}: remove that first, as with `agent compose down`",
            objects::title(user)
        );
    }
    Ok(())
}

/// Whether a pod or a workload mounts `claim`, or will once it runs.
fn needs(user: &Value, claim: &Value) -> bool {
    let job = CronJob::of(user).spec().job_template();
    let is_mounted =
        [user, job.spec().template().json()].into_iter().any(|pod| objects::volume_of(pod, claim).is_some());
    is_mounted || objects::uses(user, claim) || has_made(user, claim)
}

/// Whether `claim` comes from a template of a StatefulSet, which mounts it again when it is scaled up.
fn has_made(workload: &Value, claim: &Value) -> bool {
    let mut templates = Workload::of(workload).spec().volume_claim_templates();
    templates.any(|template| {
        let prefix = format!("{}-{}-", template.metadata().name(), objects::name(workload));
        objects::name(claim).strip_prefix(&prefix).is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stopped_workload_needs_the_claims_that_its_template_does_not_name() {
        let spec = json!({"replicas": 0, "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
            "template": {"spec": {"containers": [{"name": "db"}]}}});
        let workload = json!({"kind": "StatefulSet", "metadata": {"name": "db"}, "spec": spec});
        let claim = |name: &str, owner: &str| json!({"kind": CLAIM.1, "metadata": {"name": name, "labels": {keys::IMAGE_VOLUME: owner}}});
        assert!(needs(&workload, &claim("anonymous", "db")));
        assert!(needs(&workload, &claim("data-db-0", "web")));
        assert!(!needs(&workload, &claim("data-db-old", "web")));
    }
}
