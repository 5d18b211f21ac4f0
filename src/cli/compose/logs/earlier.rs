//! Finds the logs of a project's ended containers, and the replica that each one continues in.

use hyper::StatusCode;

use skein_base::time::Wall;
use skein_client::refused_with;
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::snapshot::Snapshot;
use skein_deploy::compose::{objects, report};
use skein_io::{EndedLog, EndedLogs};
use skein_object::text::printable;
use skein_object::typed::Workload;

/// The log of an ended container of a service.
pub struct Earlier {
    /// The service's name.
    pub service: String,
    /// The number of the replica, from 1.
    pub index: usize,
    /// The container's id, without the runtime's prefix.
    pub id: String,
    /// The API path with its query.
    pub path: String,
}

/// Lists the logs, oldest first, except those of the containers `shown`. Warns of the nodes that do not answer.
pub async fn list(namespace: &Namespace<'_>, snapshot: &Snapshot, shown: &[&str]) -> Vec<Earlier> {
    let path = format!("/skein.dev/logs/{}", namespace.name);
    let EndedLogs { mut logs, unreachable } = fetch(namespace, &path).await.unwrap_or_else(|error| {
        // An older server refuses a path that it does not know.
        if refused_with(&error) != Some(StatusCode::FORBIDDEN) {
            report::warn(&format!("failed to list the logs of earlier containers: {error:#}"));
        }
        EndedLogs::default()
    });
    for node in unreachable {
        report::warn(&format!("node {} does not answer, so any logs that it has are missing", printable(&node)));
    }
    logs.retain(|log| !shown.contains(&log.id.as_str()));
    let mut all = Vec::new();
    for workload in &snapshot.workloads {
        let containers = snapshot.containers(workload);
        let wanted = Workload::of(workload).spec().replicas().and_then(|count| usize::try_from(count).ok());
        for (spec, service) in objects::members(workload) {
            let is_own =
                |log: &&EndedLog| log.container == spec.name() && log.workload.to_string() == objects::uid(workload);
            let own = Vec::from_iter(logs.iter().filter(is_own));
            let current = containers.iter().filter(|it| it.service == service && snapshot.is_current(it.pod, workload));
            let pods = Vec::from_iter(current.map(|it| objects::name(it.pod)));
            let stopped = objects::annotation(workload, skein_object::keys::COMPOSE_STOPPED);
            let replicas = stopped.and_then(|count| count.parse().ok()).or(wanted).unwrap_or_default();
            for (log, index) in own.iter().zip(replicas_of(&own, &pods, replicas)) {
                let path = path_of(&namespace.name, &log.node, &log.id);
                all.push(Earlier { service: service.clone(), index, id: log.id.clone(), path });
            }
        }
    }
    all
}

/// Returns the API path, with its query, of the log of an ended container.
pub fn path_of(namespace: &str, node: &str, id: &str) -> String {
    format!("/skein.dev/logs/{namespace}?node={}&id={}", objects::escape(node), objects::escape(id))
}

async fn fetch(namespace: &Namespace<'_>, path: &str) -> anyhow::Result<EndedLogs> {
    Ok(namespace.client.find(path).await?.map(serde_json::from_value).transpose()?.unwrap_or_default())
}

/// Numbers the replicas of `logs`, which are in the order of their starts. A log of one of the present `pods` has that
/// pod's number. Pods have no numbers of their own, so each other pod takes the replica whose logs begin last.
fn replicas_of(logs: &[&EndedLog], pods: &[&str], replicas: usize) -> Vec<usize> {
    let mut numbered = Vec::from_iter(pods.iter().copied().zip(0..));
    let mut beginnings = vec![Wall(i64::MAX); replicas.max(pods.len()).clamp(1, pods.len() + logs.len() + 1)];
    let mut numbers = vec![0; logs.len()];
    for (log, number) in logs.iter().zip(&mut numbers).rev() {
        let known = numbered.iter().find(|(pod, _)| *pod == log.pod).map(|(_, slot)| *slot);
        let latest = || (0..beginnings.len()).max_by_key(|slot| beginnings[*slot]).unwrap_or_default();
        let slot = known.unwrap_or_else(latest);
        numbered.extend(known.is_none().then_some((log.pod.as_str(), slot)));
        beginnings[slot] = log.started;
        *number = slot + 1;
    }
    numbers
}
