//! Stops the pods that use a host path before it is copied into a claim, so that the copy is consistent and final.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use hyper::Method;
use serde_json::Value;

use skein_object::typed::{ObjectList, Pod};

use super::super::import::{Claims, say};
use super::super::objects;

/// Timeout for the pods to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Scales the project's Deployments that mount `dir`, or a part of it, to zero and waits for all such pods to end.
/// Applying the project scales them up again.
pub async fn stop(claims: &Claims<'_>, dir: &Path) -> anyhow::Result<()> {
    let (client, namespace) = (claims.client, &claims.conversion.namespace);
    let workloads = format!("/apis/apps/v1/namespaces/{namespace}");
    let is_user = |workload: &&Value| mounts(objects::template(workload), dir);
    if let Some(global) = listed(&client.get(&format!("{workloads}/daemonsets")).await?).iter().find(is_user) {
        bail!("{:?} uses {dir:?}, which is to be copied: run `agent compose down` first", objects::name(global));
    }
    for deployment in listed(&client.get(&format!("{workloads}/deployments")).await?).iter().filter(is_user) {
        let name = objects::name(deployment);
        say(&format!("stopping {name} to copy {}", dir.display()));
        let (path, patch) = (format!("{workloads}/deployments/{name}"), r#"{"spec":{"replicas":0}}"#);
        let (status, body) = client.raw(Method::PATCH, &path, "application/merge-patch+json", patch.into()).await?;
        if !status.is_success() {
            return Err(client.refusal(status, &body).into());
        }
    }
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    let may_write = |pod: &Value| mounts(pod, dir) && !Pod::of(pod).is_finished();
    let ended = async {
        while listed(&client.get(&pods).await?).iter().any(may_write) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(STOP_TIMEOUT, ended).await.with_context(|| format!("a pod still uses {dir:?}"))?
}

fn listed(list: &Value) -> &[Value] {
    ObjectList::of(list).items().json()
}

fn mounts(pod: &Value, dir: &Path) -> bool {
    let mut paths = Pod::of(pod).spec().volumes().filter_map(|volume| Some(volume.host_path()?.path()));
    paths.any(|path| Path::new(path).starts_with(dir))
}
