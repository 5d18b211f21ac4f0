//! Finds the apps, and the objects that belong to each.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::project::RECORD;
use skein_object::typed::{Data, Metadata, Workload};
use skein_object::{Key, Kind, keys, kinds};
use skein_state::storage::Claim;
use skein_state::storage::limits::Staged;
use skein_state::store::Entry;

use super::names::service_name;
use crate::Scope;

const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
pub(crate) const COMPOSE_MANAGER: &str = "skein-compose";
const HELM_RELEASE: &str = "meta.helm.sh/release-name";

/// Maximum length of a chain of owners, which may be a cycle.
const MAX_OWNERS: usize = 8;

/// The kinds that run containers. One that another of these controls is a part of that.
static WORKLOADS: [&Kind; 8] = [
    &kinds::DEPLOYMENT,
    &kinds::STATEFUL_SET,
    &kinds::DAEMON_SET,
    &kinds::CRON_JOB,
    &kinds::JOB,
    &kinds::REPLICA_SET,
    &kinds::REPLICATION_CONTROLLER,
    &kinds::POD,
];

/// A Helm release, or the rest of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct App {
    /// The name of the project, the release or the namespace.
    pub name: String,
    /// The namespace of its objects.
    pub namespace: String,
    /// The tool that made it.
    pub source: Source,
}

/// The tool that made an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// `agent compose up`.
    Compose,
    /// Helm. A release with the name of its namespace also has what no other release there has.
    Helm,
    /// Anything else.
    Namespace,
}

/// A name that stands for no single app.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownApp {
    /// The user sees no app of this name.
    #[error("there is no app {0:?} that you may see; `agent apps` lists them")]
    Missing(String),
    /// The name, and the namespaces that have such an app.
    #[error("there is an app {:?} in each of the namespaces {}: choose one with -n", .0, .1.join(", "))]
    Ambiguous(String, Vec<String>),
}

/// Lists the apps in the namespaces whose pods the user may list, by name.
pub fn list(scope: &Scope<'_>) -> Vec<App> {
    let namespaces = scope.snapshot.list(&kinds::NAMESPACE, None);
    let mut all = Vec::from_iter(namespaces.flat_map(|it| of_namespace(scope, &it.key.name)));
    all.sort();
    all
}

/// Finds an app by its name. A Compose project also goes by the name of its namespace.
///
/// # Errors
/// Fails unless exactly one app that the user may see has the name.
pub fn find(scope: &Scope<'_>, name: &str, namespace: Option<&str>) -> Result<App, UnknownApp> {
    let mut found = namespace.map_or_else(|| list(scope), |namespace| of_namespace(scope, namespace));
    found.retain(|app| app.name == name || app.source == Source::Compose && app.namespace == name);
    match found.len() {
        0 => Err(UnknownApp::Missing(name.into())),
        1 => Ok(found.remove(0)),
        _ => Err(UnknownApp::Ambiguous(name.into(), found.into_iter().map(|app| app.namespace).collect())),
    }
}

/// Lists the apps with a workload or a Compose service called `name`, which may follow a kind: `deploy/web`.
pub fn containing(scope: &Scope<'_>, name: &str, namespace: Option<&str>) -> Vec<App> {
    let name = name.split_once('/').map_or(name, |(_, name)| name);
    let mut found = namespace.map_or_else(|| list(scope), |namespace| of_namespace(scope, namespace));
    found.retain(|app| app.workloads(scope).iter().any(|it| it.key.name == name || service_name(it) == name));
    found
}

/// Lists the apps of one namespace, if the user may list its pods.
pub fn of_namespace(scope: &Scope<'_>, namespace: &str) -> Vec<App> {
    if !scope.may_list(&kinds::POD, Some(namespace)) {
        return Vec::new();
    }
    let workloads = top_workloads(scope, namespace);
    let claims = claims_in(scope, namespace);
    let mut owners = BTreeSet::from_iter(workloads.iter().map(|it| release_of(it)));
    owners.extend(claims.iter().map(|claim| release_of_claim(claim, &workloads)));
    let is_composed = workloads.iter().chain(&claims).any(|it| is_managed_by(it, COMPOSE_MANAGER));
    let project = project_name(scope, namespace).or_else(|| is_composed.then(|| namespace.to_owned()));
    let app = |name: &str, source| App { name: name.into(), namespace: namespace.into(), source };
    let mut all = Vec::from_iter(owners.iter().flatten().map(|release| app(release, Source::Helm)));
    match project {
        _ if owners.contains(&Some(namespace.to_owned())) => {}
        Some(project) => all.push(app(&project, Source::Compose)),
        None => all.extend(owners.contains(&None).then(|| app(namespace, Source::Namespace))),
    }
    all
}

/// Returns a project's name. It has to resemble the namespace, or a tenant could pose as another's app.
fn project_name(scope: &Scope<'_>, namespace: &str) -> Option<String> {
    let annotated =
        scope.get(&Key::cluster(&kinds::NAMESPACE, namespace)).found().filter(|it| it.mentions(keys::COMPOSE_PROJECT));
    let name =
        annotated.and_then(|it| Metadata::of_object(&it.value()).annotation(keys::COMPOSE_PROJECT).map(str::to_owned));
    let name = name.or_else(|| {
        let record = scope.get(&Key::new(&kinds::CONFIG_MAP, namespace, RECORD)).found()?.value();
        Data::of(&record).data().get("project").map(str::to_owned)
    })?;
    Some(if name.replace('_', "-").trim_matches('-') == namespace { name } else { namespace.to_owned() })
}

fn top_workloads<'a>(scope: &Scope<'a>, namespace: &str) -> Vec<&'a Arc<Entry>> {
    // An object whose controller is gone is about to go too.
    let is_foreign = |uid| scope.snapshot.by_uid(uid).is_some_and(|owner| !WORKLOADS.contains(&owner.key.kind));
    let all = WORKLOADS.into_iter().flat_map(|kind| scope.list(kind, Some(namespace)));
    all.filter(|it| it.controller.is_none_or(is_foreign)).collect()
}

/// Lists the claims of a namespace, except those in which a restore stages the data of another.
fn claims_in<'a>(scope: &Scope<'a>, namespace: &str) -> Vec<&'a Arc<Entry>> {
    let is_staging = |entry: &Entry| {
        // The label spares parsing all other claims.
        entry.labels.contains_key(keys::RESTORING)
            && Claim::by_uid(scope.snapshot, entry.uid).is_some_and(|claim| Staged::of(&claim).is_some())
    };
    let mut claims = scope.list(&kinds::PERSISTENT_VOLUME_CLAIM, Some(namespace));
    claims.retain(|it| !is_staging(it));
    claims
}

pub(crate) fn is_managed_by(entry: &Entry, manager: &str) -> bool {
    entry.labels.get(MANAGED_BY).is_some_and(|it| it == manager)
}

/// Returns the Helm release that has created an object.
pub fn release_of(entry: &Entry) -> Option<String> {
    let object = is_managed_by(entry, "Helm").then(|| entry.value())?;
    release_name(Metadata::of_object(&object))
}

/// Like [`release_of`], for an object outside the store.
pub fn release_name(object: Metadata<'_>) -> Option<String> {
    object.annotation(HELM_RELEASE).filter(|_| object.label(MANAGED_BY) == Some("Helm")).map(str::to_owned)
}

/// Returns the release of any object: its own, the one whose revision it records, or that of the objects that own it.
fn inherited_release(scope: &Scope<'_>, entry: &Entry) -> Option<String> {
    let recorded = |it: &Entry| {
        let is_record = it.labels.get("owner").is_some_and(|owner| owner == "helm");
        it.labels.get("name").filter(|_| is_record).cloned()
    };
    let owner = |it: &&Entry| {
        let owner = scope.snapshot.by_uid(it.controller.or(it.owners.first().copied())?)?;
        (owner.key.namespace == entry.key.namespace).then_some(&**owner)
    };
    let mut chain = std::iter::successors(Some(entry), owner).take(MAX_OWNERS);
    chain.find_map(|it| release_of(it).or_else(|| recorded(it)))
}

/// A claim that Helm has not created, such as a StatefulSet's, goes with the release that mounts it.
fn release_of_claim(claim: &Entry, workloads: &[&Arc<Entry>]) -> Option<String> {
    let mut of_helm = workloads.iter().filter(|it| is_managed_by(it, "Helm"));
    release_of(claim).or_else(|| release_of(of_helm.find(|it| mounts(it, claim))?))
}

fn mounts(workload: &Entry, claim: &Entry) -> bool {
    let name = claim.key.name.as_str();
    // Parsing costs far more than this search.
    if !name.contains(&workload.key.name) && !workload.mentions(name) {
        return false;
    }
    let object = workload.value();
    let view = Workload::of(&object);
    let mut stems =
        view.spec().volume_claim_templates().map(|it| format!("{}-{}", it.metadata().name(), workload.key.name));
    view.pod_spec().claims().any(|it| it.claim_name() == name)
        || name.rsplit_once('-').is_some_and(|(stem, _)| stems.any(|it| it == stem))
}

impl App {
    /// Lists the Deployments, StatefulSets, DaemonSets and CronJobs, and the Jobs and pods that are no part of one.
    pub fn workloads<'a>(&self, scope: &Scope<'a>) -> Vec<&'a Arc<Entry>> {
        top_workloads(scope, &self.namespace).into_iter().filter(|it| self.owns(it)).collect()
    }

    /// Lists the pods of [`Self::workloads`].
    pub fn pods<'a>(&self, scope: &Scope<'a>) -> Vec<&'a Arc<Entry>> {
        self.workloads(scope).into_iter().flat_map(|workload| pods_of(scope, workload)).collect()
    }

    /// Lists the claims, whether or not a pod mounts them now. The data that a restore has set aside is no part of the app.
    pub fn claims<'a>(&self, scope: &Scope<'a>) -> Vec<&'a Arc<Entry>> {
        let mut claims = claims_in(scope, &self.namespace);
        if !claims.is_empty() {
            let (workloads, pods) = (top_workloads(scope, &self.namespace), self.pods(scope));
            let mounted = BTreeSet::from_iter(pods.iter().flat_map(|pod| pod.ties.iter()));
            claims.retain(|it| {
                mounted.contains(&it.key.name)
                    || !it.labels.contains_key(keys::REPLACED)
                        && self.has_release(release_of_claim(it, &workloads).as_deref())
            });
        }
        claims
    }

    /// Lists its objects of all kinds: those that it [owns](Self::owns), Helm's records of it, and all that
    /// controllers and operators have made of those. Each object of a namespace is that of one app at most.
    pub fn objects<'a>(&self, scope: &Scope<'a>) -> Vec<&'a Arc<Entry>> {
        let workloads = top_workloads(scope, &self.namespace);
        let release = |entry: &Entry| {
            let is_claim = *entry.key.kind == kinds::PERSISTENT_VOLUME_CLAIM;
            let goes_with_user = is_claim && !is_managed_by(entry, COMPOSE_MANAGER);
            let mut users = workloads.iter().filter(|it| goes_with_user && mounts(it, entry));
            inherited_release(scope, entry).or_else(|| users.find_map(|it| inherited_release(scope, it)))
        };
        let all = scope.kinds().filter(|kind| kind.namespaced).flat_map(|kind| scope.list(kind, Some(&self.namespace)));
        all.filter(|it| self.has_release(release(it).as_deref())).collect()
    }

    /// Returns whether it has the objects of its namespace that no Helm release has.
    pub fn has_rest(&self) -> bool {
        self.has_release(None)
    }

    /// Returns whether an object that a user or a tool has applied, such as a Service, is the app's.
    pub fn owns(&self, entry: &Entry) -> bool {
        entry.key.namespace == self.namespace && self.has_release(release_of(entry).as_deref())
    }

    /// Returns the words that name the app in a command.
    pub fn arguments(&self) -> String {
        let name = skein_object::text::operand(&self.name);
        if self.source == Source::Helm && self.name != self.namespace {
            format!("{name} -n {}", self.namespace)
        } else {
            name
        }
    }

    fn has_release(&self, release: Option<&str>) -> bool {
        match self.source {
            Source::Helm => release.unwrap_or(&self.namespace) == self.name,
            Source::Compose | Source::Namespace => release.is_none(),
        }
    }
}

/// Lists the pods of one of [`App::workloads`], which may be a pod itself.
pub fn pods_of<'a>(scope: &Scope<'a>, workload: &'a Arc<Entry>) -> Vec<&'a Arc<Entry>> {
    if *workload.key.kind == kinds::POD { vec![workload] } else { scope.pods_of(workload) }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Compose => "Compose project",
            Self::Helm => "Helm release",
            Self::Namespace => "namespace",
        })
    }
}
