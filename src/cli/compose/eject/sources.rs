//! Checks that the cluster can hand out the newest data of each of a project's volumes.

use anyhow::{bail, ensure};
use serde_json::Value;

use skein_app::volume_name_of;
use skein_deploy::compose::import::has_volume;
use skein_deploy::compose::objects;
use skein_deploy::compose::target::Survey;
use skein_deploy::trash::undelete_command;
use skein_object::keys;
use skein_object::text::quote;
use skein_object::typed::{Claim, Metadata, Node, ObjectList, Reference, Volume, Workload};
use skein_state::storage::replicas;

use super::Context;

skein_object::views! {
    /// The part of a claim's spec that names its first contents.
    struct Seed in "api.core.v1.PersistentVolumeClaimSpec" {
        "dataSource" => source: Option<Reference<'a>>,
        "dataSourceRef" => reference: Option<Reference<'a>>,
    }
}

/// Fails if some data is on its way into a volume, or may be on a node that is down. `now` is the cluster's present state.
pub async fn check(cx: &Context<'_>, now: &Survey) -> anyhow::Result<()> {
    check_unrestored(cx).await?;
    let is_claim = |it: &&Value| objects::kind(it) == objects::CLAIM.1 && !objects::is_deleting(it);
    let claims = Vec::from_iter(now.contents.iter().filter(is_claim));
    for mounted in now.snapshot.workloads.iter().flat_map(|it| Workload::of(it).pod_spec().claims()) {
        let name = mounted.claim_name();
        ensure!(
            claims.iter().any(|claim| objects::name(claim) == name),
            "the services use the volume {name:?}, which has been deleted: bring it back with `{}`, or start it empty \
             with `agent compose up -d`",
            undelete_command(&cx.namespace.project)
        );
    }
    let listed = cx.namespace.client.get("/api/v1/persistentvolumes").await?;
    let volumes = ObjectList::of(&listed).items().json();
    for claim in claims {
        if has_volume(claim) {
            check_nodes(claim, volumes, &now.nodes)?;
        } else {
            check_unused(claim, volumes)?;
        }
    }
    Ok(())
}

/// Fails during a restore. That deletes the claims before it creates them again, so only its staging claims show it.
async fn check_unrestored(cx: &Context<'_>) -> anyhow::Result<()> {
    let selector = format!("{}={}", keys::RESTORING, cx.namespace.name);
    let path = objects::collection("v1", "kube-system", objects::CLAIM.2);
    let staged = cx.namespace.client.get(&format!("{path}?labelSelector={}", objects::escape(&selector))).await?;
    ensure!(
        ObjectList::of(&staged).items().all(|it| it.metadata().is_terminating()),
        "a restore of the project is running or was interrupted: finish it, or give it up with `kubectl delete pvc -n \
         kube-system -l {selector}`"
    );
    Ok(())
}

/// Fails unless a claim without a volume would start empty. Only then does Docker miss nothing without it.
fn check_unused(claim: &Value, volumes: &[Value]) -> anyhow::Result<()> {
    let metadata = Metadata::of_object(claim);
    let spec = Claim::of(claim).spec();
    let is_for_claim = |holder: Reference<'_>| {
        let has_name = holder.namespace() == metadata.namespace() && holder.name() == metadata.name();
        has_name && ["", metadata.uid()].contains(&holder.uid())
    };
    let is_reserved = volumes.iter().any(|it| Volume::of(it).spec().claim_ref().is_some_and(is_for_claim));
    let seed = Seed::of(spec.json());
    let names_data = seed.source().or(seed.reference()).is_some() || spec.selector().is_some();
    let awaits_import = metadata.annotation(keys::IMPORT).is_some();
    ensure!(
        !(is_reserved || names_data || awaits_import),
        "the volume {:?} is still waiting for its data: finish the adoption, `up`, restore or undelete that brings it, \
         or give it up with `kubectl delete pvc -n {} {}`",
        volume_name_of(metadata),
        metadata.namespace(),
        metadata.name()
    );
    Ok(())
}

/// Fails if a node that has or had the data of a bound claim is down. It may have writes that the others lack, and its
/// copy would stay behind.
fn check_nodes(claim: &Value, volumes: &[Value], nodes: &[Value]) -> anyhow::Result<()> {
    let title = volume_name_of(Metadata::of_object(claim));
    let Some(volume) = volumes.iter().find(|it| objects::name(it) == Claim::of(claim).spec().volume_name()) else {
        bail!("the cluster does not know where the data of the volume {title:?} is: see `agent why`");
    };
    let Some(primary) = Metadata::of_object(volume).label(keys::PRIMARY_NODE) else {
        bail!("the volume {title:?} is on a storage server, from which `eject` cannot copy");
    };
    ensure!(
        nodes.iter().any(|it| objects::name(it) == primary && Node::of(it).is_ready()),
        "node {primary} is down, and has the volume {title:?}: bring it back, or see `agent failover`"
    );
    let copies = replicas::from_json(claim);
    // Nothing records a volume's former nodes, only their number.
    let has_moved = objects::annotation(volume, keys::VOLUME_GENERATION).is_some_and(|it| it != "0");
    for node in nodes.iter().filter(|it| !Node::of(it).is_ready()) {
        let name = objects::name(node);
        let has_copy = copies.iter().any(|it| it.node == name);
        let may_have_had_it = has_moved && objects::annotation(node, keys::VOLUME_CAPACITY).is_some();
        ensure!(
            !(has_copy || may_have_had_it),
            "node {name} is down, and {} of the volume {title:?}: bring it back, or run `agent remove {}` if it is gone \
             for good",
            if has_copy { "has a copy" } else { "may have an earlier copy" },
            quote(name)
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn claim(annotations: &Value, spec: &Value) -> Value {
        json!({"metadata": {"namespace": "shop", "name": "db", "uid": "new", "annotations": annotations}, "spec": spec})
    }

    #[test]
    fn only_a_claim_that_would_start_empty_is_passed_over() {
        let held_by = |uid: &str| json!({"spec": {"claimRef": {"namespace": "shop", "name": "db", "uid": uid}}});
        let plain = claim(&json!({}), &json!({}));
        assert!(check_unused(&plain, &[held_by("deleted")]).is_ok());
        assert!(check_unused(&plain, &[held_by("")]).is_err());
        assert!(check_unused(&plain, &[held_by("new")]).is_err());
        assert!(check_unused(&claim(&json!({keys::IMPORT: "directory"}), &json!({})), &[]).is_err());
        assert!(check_unused(&claim(&json!({}), &json!({"dataSource": {"name": "snapshot"}})), &[]).is_err());
    }

    #[test]
    fn a_node_that_is_down_matters_if_it_may_have_a_copy() {
        let node = |name: &str, ready: &str| {
            let metadata = json!({"name": name, "annotations": {keys::VOLUME_CAPACITY: "1Gi"}});
            json!({"metadata": metadata, "status": {"conditions": [{"type": "Ready", "status": ready}]}})
        };
        let nodes = [node("n1", "True"), node("n2", "Unknown")];
        let refusal = |primary: &str, generation: &str, replica: &str| {
            let mut claim = claim(&json!({}), &json!({"volumeName": "v"}));
            claim["status"] = json!({"conditions": [{"type": format!("CopyOn-{replica}")}]});
            let labels = json!({keys::PRIMARY_NODE: primary});
            let metadata = json!({"name": "v", "labels": labels, "annotations": {keys::VOLUME_GENERATION: generation}});
            let checked = check_nodes(&claim, &[json!({"metadata": metadata})], &nodes);
            checked.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(refusal("n1", "0", "removed"), "");
        assert!(refusal("n2", "0", "n1").contains("n2 is down, and has the volume"));
        assert!(refusal("n1", "0", "n2").contains("n2 is down, and has a copy"));
        assert!(refusal("n1", "1", "removed").contains("n2 is down, and may have an earlier copy"));
    }
}
