//! The workloads that a Compose service depends on, and the other users of the databases among them.

use serde_json::Value;

use skein_base::ids::Uid;
use skein_object::container_options::{self, Dependency};
use skein_object::typed::{Container, Pod, Service};
use skein_object::{Key, Kind, kinds};
use skein_state::store::{Entry, Snapshot};

use crate::annotation;

use super::{Policy, SavedClaim, claims, template_of};

static WORKLOADS: [&Kind; 3] = [&kinds::DEPLOYMENT, &kinds::STATEFUL_SET, &kinds::DAEMON_SET];

/// Lists the workloads that the containers of `template` need to be running.
pub fn required<'a>(view: &'a Snapshot, namespace: &str, template: &Value) -> Vec<&'a Entry> {
    let all = awaited(view, namespace, template).into_iter();
    all.filter(|(it, is_optional)| !is_optional && *it.key.kind != kinds::JOB).map(|(it, _)| it).collect()
}

/// Lists the workloads that pods of `template` use, also optional ones and those behind a Job, such as a migration.
pub fn used<'a>(view: &'a Snapshot, namespace: &str, template: &Value) -> Vec<&'a Entry> {
    let direct = awaited(view, namespace, template);
    let jobs = direct.iter().filter(|(it, _)| *it.key.kind == kinds::JOB);
    let behind = jobs.flat_map(|(job, _)| awaited(view, namespace, template_of(&job.value())));
    direct.iter().copied().chain(behind).map(|(it, _)| it).filter(|it| *it.key.kind != kinds::JOB).collect()
}

/// Lists the entries of `waitFor` that exist, each with whether it is optional.
fn awaited<'a>(view: &'a Snapshot, namespace: &str, template: &Value) -> Vec<(&'a Entry, bool)> {
    let options = annotation::get(template, container_options::ANNOTATION);
    let all = options.and_then(|it| container_options::parse(it).ok()).unwrap_or_default();
    let find = |on: Dependency<'_>| {
        let (kind, name) = on.workload?;
        let kind = WORKLOADS.into_iter().chain([&kinds::JOB]).find(|it| it.kind == kind)?;
        Some((&**view.get(&Key::new(kind, namespace, name))?, on.optional))
    };
    all.iter().flat_map(|(_, options)| options.dependencies()).filter_map(find).collect()
}

/// Lists the databases of `template` that have opted in, each with its claims. A *database* is a dependency that has
/// none of its own: restoring a service in the middle would set its volumes back against those behind it.
pub fn databases<'a>(view: &'a Snapshot, namespace: &str, template: &Value) -> Vec<(&'a Entry, Vec<SavedClaim>)> {
    let with_claims = |database: &'a Entry| {
        let object = database.value();
        Policy::of(&object)
            .ok()?
            .filter(|it| it.with_data && used(view, namespace, template_of(&object)).is_empty())?;
        Some((database, claims::of(view, database, template_of(&object), &[]).ok()?))
    };
    used(view, namespace, template).into_iter().filter_map(with_claims).collect()
}

/// Describes something besides `updated` that may write to `database`.
///
/// `depends_on` is optional, so a service that neither has nor is a dependency may use anything.
pub fn other_user(view: &Snapshot, database: &Entry, updated: &[Uid]) -> Option<String> {
    let namespace = database.key.namespace.as_str();
    let all = WORKLOADS.into_iter().flat_map(|kind| view.list(kind, Some(namespace)));
    let all: Vec<_> = all.map(|it| (&**it, used(view, namespace, template_of(&it.value())))).collect();
    let is_used = |workload: &Entry| all.iter().flat_map(|(_, used)| used).any(|it| it.uid == workload.uid);
    let mut others = all.iter().filter(|(it, _)| it.uid != database.uid && !updated.contains(&it.uid));
    let user =
        others.find(|(it, used)| used.iter().any(|it| it.uid == database.uid) || used.is_empty() && !is_used(it));
    let user = user.map(|(it, _)| *it).or_else(|| view.list(&kinds::CRON_JOB, Some(namespace)).next().map(|it| &**it));
    let user = user.map(|it| format!("{} {}", it.key.kind.singular, it.key.name));
    user.or_else(|| is_published(view, database).then(|| format!("a client of the ports of {}", database.key.name)))
}

/// Returns whether a workload has a port on the nodes.
fn is_published(view: &Snapshot, workload: &Entry) -> bool {
    let object = workload.value();
    let pod = Pod::of(template_of(&object));
    let selects = |service: &Value| {
        let (spec, labels) = (Service::of(service).spec(), pod.metadata().labels());
        ["NodePort", "LoadBalancer"].contains(&spec.kind())
            && !spec.selector().is_empty()
            && spec.selector().iter().all(|(key, value)| labels.get(key) == Some(value))
    };
    pod.spec().host_network()
        || pod.spec().all_containers().flat_map(Container::ports).any(|port| port.host_port() > Some(0))
        || view.list(&kinds::SERVICE, Some(&workload.key.namespace)).any(|it| selects(&it.value()))
}
