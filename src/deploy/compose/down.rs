//! Plans and applies `down`.

use std::net::Ipv4Addr;

use futures_util::future::try_join_all;
use serde_json::Value;

use skein_app::loss::{Consent, Loss, Operation};
use skein_app::replica_volumes::Fate;
use skein_compose::Project;
use skein_compose::convert::{Remembered, names, volume_claim};
use skein_compose::deleted::Deleted;
use skein_compose::load::Options;
use skein_object::keys;
use skein_object::text::count;
use skein_object::typed::{Metadata, ObjectList, PodVolume};

use super::forecast::Forecast;
use super::namespace::Namespace;
use super::objects::{self, CLAIM};
use super::snapshot::Snapshot;
use super::target::Survey;
use super::views::Discovery;
use super::{
    deleted, floating, lifecycle, one_off, plan, pull, record, remember, replica_volumes, report, sidecars, source,
    stale, updates, values,
};
use crate::trash;

/// The resources that only reflect other objects.
const DERIVED_RESOURCES: [&str; 3] = ["events", "endpoints", "endpointslices"];

/// The objects that every namespace has, by resource and name.
const BUILT_IN_OBJECTS: [(&str, &str); 2] = [("serviceaccounts", "default"), ("configmaps", "kube-root-ca.crt")];

/// The choices of one `down`.
#[derive(Default)]
pub struct Flags {
    /// The services to remove, or none for all.
    pub services: Vec<String>,
    /// The seconds that pods get to stop.
    pub timeout: Option<u32>,
    /// Whether volumes are deleted too.
    pub volumes: bool,
    /// Whether services that the files lack are removed too.
    pub remove_orphans: bool,
    /// Whether the Namespace stays even if it is empty.
    pub keeps_namespace: bool,
}

/// The changes that `down` makes.
pub struct Removal<'a> {
    namespace: &'a Namespace<'a>,
    survey: &'a Survey,
    flags: Flags,
    /// The workloads as they stay.
    kept: Vec<Value>,
    /// The objects to delete.
    pub doomed: Vec<&'a Value>,
    /// The claims that stay until `down -v`.
    deletable: Vec<&'a Value>,
    /// The claims that stay even then.
    pub(super) lasting: Vec<&'a Value>,
    /// What becomes of the data.
    forecast: Forecast,
}

impl<'a> Removal<'a> {
    /// Finds the changes. Without `files`, all services in the namespace count as the project's.
    pub async fn plan(
        namespace: &'a Namespace<'a>,
        survey: &'a Survey,
        files: Option<(&Project, &Options)>,
        flags: Flags,
    ) -> anyhow::Result<Self> {
        let mut removal = Self::of(namespace, survey, files, flags)?;
        let staying = [&removal.deletable[..], &removal.lasting].concat();
        updates::report_open(namespace, &removal.doomed, &staying).await;
        let claims = Vec::from_iter(removal.doomed.iter().copied().filter(|it| objects::kind(it) == CLAIM.1));
        if !claims.is_empty() || removal.forgets_files() {
            let found = trash::report(namespace.client, &namespace.name).await?;
            removal.forecast = Forecast::of(&claims, found.as_ref());
        }
        Ok(removal)
    }

    /// Finds the changes to objects.
    pub(super) fn of(
        namespace: &'a Namespace<'a>,
        survey: &'a Survey,
        files: Option<(&Project, &Options)>,
        flags: Flags,
    ) -> anyhow::Result<Self> {
        let (project, options) = files.unzip();
        let staying = kept_workloads(survey, project, &flags)?;
        let kept: Vec<_> = staying.iter().collect();
        let mut doomed = plan::obsolete(&survey.contents, &[], &kept);
        values::spare(&mut doomed, &survey.snapshot);
        let claims = survey.contents.iter().filter(|it| objects::kind(it) == CLAIM.1);
        let (claims, foreign): (Vec<_>, Vec<_>) = claims.partition(|it| objects::is_managed(it));
        let named = &flags.services;
        // Naming a service activates its profile, and with it its volumes.
        let is_inactive = |service: &&String| project.is_some_and(|project| project.disabled.contains_key(*service));
        let mut wider: Vec<_> = named.iter().filter(is_inactive).cloned().collect();
        wider.extend(project.filter(|_| !wider.is_empty()).into_iter().flat_map(source::service_names));
        let wider = options
            .filter(|_| flags.volumes && !wider.is_empty())
            .map(|it| source::load(it, &wider, true))
            .transpose()?;
        let scope = VolumeScope { snapshot: &survey.snapshot, kept: &kept, project: wider.as_ref().or(project), named };
        let (deleted, retained): (Vec<_>, Vec<_>) =
            claims.into_iter().partition(|claim| flags.volumes && scope.contains(claim));
        let declared = scope.project.map(|project| external_claims(survey, project)).unwrap_or_default();
        let is_external = |claim: &&Value| {
            declared.iter().any(|name| name == objects::name(claim))
                || survey.snapshot.workloads.iter().any(|it| objects::volume_of(objects::template(it), claim).is_some())
        };
        let external = Vec::from_iter(foreign.into_iter().filter(is_external));
        doomed.extend(deleted);
        let (deletable, mut lasting): (Vec<&Value>, Vec<_>) = retained.iter().partition(|claim| scope.contains(claim));
        lasting.extend(external);
        Ok(Self { namespace, survey, flags, kept: staying, doomed, deletable, lasting, forecast: Forecast::default() })
    }

    /// Lists what the changes give up.
    pub fn losses(&self) -> Vec<Loss> {
        let mut losses = self.forecast.losses(&self.namespace.project);
        losses.extend(self.loss_of_files());
        let Snapshot { workloads, pods, .. } = &self.survey.snapshot;
        let changed = Vec::from_iter(workloads.iter().filter(|workload| !self.kept.contains(workload)));
        losses.extend(replica_volumes::losses(&changed, pods, Fate::Removed));
        losses
    }

    /// Returns the row of the table that says who asks.
    pub fn operation(&self) -> Operation {
        match self.loss_of_files() {
            Some(loss) if loss.is_permanent() => Operation::DiscardFiles,
            _ => Operation::ComposeDown,
        }
    }

    fn loss_of_files(&self) -> Option<Loss> {
        let is_lost = self.forgets_files() && remember::is_from_browser(&self.survey.contents);
        is_lost.then(|| self.forecast.loss_of_files(&self.namespace.project))
    }

    /// Prints the changes without making them.
    pub fn show(&self) {
        for workload in self.shrunk() {
            report::planned(workload, "recreated with its other services");
        }
        self.doomed.iter().for_each(|object| report::planned(object, "removed"));
    }

    fn shrunk(&self) -> impl Iterator<Item = &Value> {
        self.kept.iter().filter(|workload| !self.survey.snapshot.workloads.contains(workload))
    }

    /// Whether the remembered files leave the namespace. They may have the only copy of the password for data that stays.
    pub(super) fn forgets_files(&self) -> bool {
        let has_paths = source::entries(&record::read(&self.survey.contents, record::HOST_PATHS)).next().is_some();
        self.kept.is_empty() && self.staying_claim().is_none() && !has_paths
    }

    /// Returns any claim that stays. Once the workloads are gone, nothing says whether the project has used it.
    fn staying_claim(&self) -> Option<&Value> {
        let stays = |it: &&Value| objects::kind(it) == CLAIM.1 && !self.doomed.contains(it);
        self.survey.contents.iter().find(stays)
    }

    /// Makes the changes.
    pub async fn apply(&self, _: &Consent) -> anyhow::Result<()> {
        let Self { namespace, survey, flags, kept, doomed, .. } = self;
        let Some(object) = &survey.namespace else { return Ok(()) };
        // This comes first, so that an interrupted `down` has lost nothing.
        let recorded = self.leave_record().await;
        if let Err(error) = &recorded {
            report::warn(&format!("failed to set the project's files and address aside for an undelete: {error:#}"));
        }
        stale::mounts::remember(namespace, survey, doomed).await;
        if flags.services.is_empty() {
            one_off::remove(namespace, None).await?;
        }
        for workload in self.shrunk() {
            sidecars::shrink(namespace, &survey.snapshot, workload, flags.timeout).await?;
            report::changed(workload, "recreated with its other services");
        }
        let address = match flags.volumes && kept.is_empty() {
            true => floating::forget(namespace, &survey.contents).await.map(|()| None)?,
            false => floating::remember(namespace, &survey.contents).await?,
        };
        // A new record would keep a namespace that is about to go.
        let stays = !kept.is_empty() || address.is_some() || self.staying_claim().is_some();
        if stays || !flags.volumes || record::find(&survey.contents).is_some() {
            super::ipv6::remember(namespace, &survey.contents).await?;
        }
        pull::remove_pullers(namespace).await?;
        remove(namespace, doomed.clone(), flags.timeout).await?;
        if !kept.is_empty() {
            return Ok(());
        }
        report_kept(&self.deletable, "`down -v`");
        report_kept(&self.lasting, &format!("`kubectl delete pvc -n {}`", namespace.name));
        if let Some(files) = remember::find(&survey.contents).filter(|_| self.forgets_files()) {
            if recorded.is_err() {
                report::progress(&format!("kept namespace {}, which remembers the files", namespace.name));
                return Ok(());
            }
            namespace.delete(files, None).await?;
        }
        self.leave_namespace(object, address).await
    }

    /// Sets aside what the volumes that outlast this `down` need to be of use again.
    async fn leave_record(&self) -> anyhow::Result<()> {
        let Self { namespace, survey, forecast, .. } = self;
        let mut record = Deleted { volumes: forecast.outlasting(), ..deleted::describe(namespace, &survey.contents) };
        if self.forgets_files() && record.files.is_some() {
            record.others = forecast.earlier.iter().cloned().collect();
            record.is_partial = forecast.is_partial;
        }
        let is_needed = !record.volumes.is_empty() || !record.others.is_empty() || record.is_partial;
        // No other server would delete it again.
        if is_needed && updates::is_skein(namespace.client).await? {
            deleted::store(namespace.client, &record).await?;
        }
        Ok(())
    }

    /// Deletes the Namespace `object` of a project that has no services any more, or says why it stays.
    async fn leave_namespace(&self, object: &Value, address: Option<Ipv4Addr>) -> anyhow::Result<()> {
        let Self { namespace, survey, .. } = self;
        let name = &namespace.name;
        let host_paths = record::read(&survey.contents, record::HOST_PATHS);
        let pins: Vec<_> = source::entries(&host_paths)
            .map(|(service, it)| format!("{service} on {}", Remembered::of(it).node()))
            .collect();
        let closed_ports = super::ipv6::withheld(&survey.contents);
        let is_wanted = self.flags.keeps_namespace || !self.deletable.is_empty() || !self.lasting.is_empty();
        if !pins.is_empty() {
            report::progress(&format!(
                "kept namespace {name}, which remembers where the host paths are: {}",
                pins.join(", ")
            ));
        } else if let Some(address) = address {
            report::progress(&format!("kept namespace {name}, which remembers the address {address}"));
        } else if let Some(claim) = self.staying_claim().filter(|_| !is_wanted) {
            report::progress(&format!("kept namespace {name}: {}", not_ours(CLAIM.2, claim)));
        } else if !is_wanted && !self.flags.volumes && !closed_ports.is_empty() {
            let ports = closed_ports.join(", ");
            report::progress(&format!(
                "kept namespace {name}, which remembers the ports that are closed on IPv6: {ports}"
            ));
        } else if !is_wanted {
            if let Some(record) = record::find(&survey.contents) {
                namespace.delete(record, None).await?;
            }
            remove_namespace(namespace, object).await?;
        }
        Ok(())
    }
}

/// Names the claims of the volumes that the files declare `external`.
fn external_claims(survey: &Survey, project: &Project) -> Vec<String> {
    let target = survey.target(project, None);
    let external = project.view().volumes().iter().filter(|(_, volume)| volume.external());
    external.map(|(key, _)| volume_claim(project, &target, key)).collect()
}

/// Describes an object that keeps the namespace.
fn not_ours(resource: &str, object: &Value) -> String {
    let name = objects::name(object);
    // A certificate outlasts its project, since a public CA issues only a few for one name.
    let is_certificate = objects::annotation(object, keys::ISSUED).is_some();
    match Deleted::read(object) {
        Some(_) => "it remembers the files that go with the deleted volumes".into(),
        None if is_certificate => format!("it holds the HTTPS certificate {name}, for a later `up`"),
        None => format!("it holds {resource}/{name}, which is not the project's"),
    }
}

fn report_kept(claims: &[&Value], remedy: &str) {
    let names: Vec<_> = claims.iter().map(|claim| objects::name(claim)).collect();
    if !names.is_empty() {
        report::progress(&format!(
            "kept {}, which {remedy} deletes: {}",
            count(names.len(), "volume"),
            names.join(", ")
        ));
    }
}

/// Returns the workloads as they stay: those of other services, of inactive profiles, and orphans.
fn kept_workloads(survey: &Survey, project: Option<&Project>, flags: &Flags) -> anyhow::Result<Vec<Value>> {
    let mut services = survey.snapshot.select(&flags.services, project)?;
    let mut orphans = survey.snapshot.services();
    orphans.retain(|service| project.is_some_and(|project| !source::defines(project, service)));
    orphans.retain(|service| !services.contains(service));
    if flags.remove_orphans {
        services.extend(orphans);
    } else if !orphans.is_empty() {
        report::warn(&format!(
            "kept services that are not in the files: {}; pass --remove-orphans",
            orphans.join(", ")
        ));
    }
    let (removed, kept): (Vec<_>, Vec<_>) =
        survey.snapshot.workloads.iter().partition(|workload| sidecars::includes_owner(workload, &services));
    removed.iter().for_each(|workload| sidecars::warn(workload, &services, "removes"));
    let kept: Vec<_> = kept.iter().map(|workload| sidecars::without(workload, &services)).collect();
    for workload in &kept {
        if let Some(missing) = objects::missing_dependency(workload, &kept) {
            report::warn(&format!("new pods of {} will wait until {missing} is up again", objects::title(workload)));
        }
    }
    Ok(kept)
}

/// The claims that `down -v` deletes.
pub struct VolumeScope<'a> {
    /// The state before the command.
    pub snapshot: &'a Snapshot,
    /// The workloads that stay.
    pub kept: &'a [&'a Value],
    /// The project, unless it is chosen by name alone.
    pub project: Option<&'a Project>,
    /// The services on the command line.
    pub named: &'a [String],
}

impl VolumeScope<'_> {
    /// Whether a claim of the project is to be deleted.
    pub fn contains(&self, claim: &Value) -> bool {
        // The pods of `run` go with the whole project.
        let stays = |pod: &Value| !(self.named.is_empty() && one_off::is_pod(pod));
        let mut foreign = self.snapshot.pods.iter().filter(|pod| objects::service_label(pod).is_none() && stays(pod));
        if objects::annotation(claim, keys::COMPOSE_KEEP) == Some("true")
            || self.kept.iter().any(|workload| objects::uses(workload, claim))
            || foreign.any(|pod| objects::volume_of(pod, claim).is_some())
        {
            return false;
        }
        let Some(project) = self.project else {
            return self.named.is_empty() || self.named.iter().any(|service| self.mounts(service, claim));
        };
        let mut services = project
            .view()
            .services()
            .iter()
            .filter(|(service, _)| self.named.is_empty() || self.named.iter().any(|named| named == service));
        let Some(name) = objects::annotation(claim, keys::COMPOSE_VOLUME) else {
            // Unlike in Docker, the next `up` would find an anonymous volume that an earlier `down` has left.
            let is_left_by = |service: &str| {
                let container = names::dns_label(service, names::MAX_SERVICE_BYTES);
                let is_own = container == service || !source::defines(project, &container);
                (objects::annotation(claim, keys::COMPOSE_VOLUME_OF) == Some(service)
                    || is_own && objects::is_image_volume_of(claim, &container))
                    && self.snapshot.workloads_of(&[service.to_owned()]).is_empty()
            };
            return services.any(|(service, _)| self.mounts(service, claim) || is_left_by(service));
        };
        let (model, mut mounts) = (project.view(), services.flat_map(|(_, spec)| spec.volumes()));
        mounts.any(|mount| model.volume(mount.source()).name() == name)
            && !model.volumes().iter().any(|(_, volume)| volume.name() == name && volume.external())
    }

    /// Whether the container of a service mounts a claim. The others in its pod do not count.
    fn mounts(&self, service: &str, claim: &Value) -> bool {
        self.snapshot.workloads.iter().any(|workload| {
            let volume = objects::volume_of(objects::template(workload), claim).map(PodVolume::name);
            objects::members(workload).into_iter().filter(|member| member.1 == service).any(|(container, _)| {
                objects::is_image_volume_of(claim, container.name())
                    || container.volume_mounts().any(|mount| Some(mount.name()) == volume)
            })
        })
    }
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
    for batch in others.chunk_by(|a, b| objects::kind(a) == objects::kind(b)) {
        try_join_all(batch.iter().map(|object| namespace.delete(object, None))).await?;
    }
    for object in others {
        lifecycle::await_deletion(namespace, object).await?;
        report::changed(object, "removed");
    }
    Ok(())
}

/// Deletes the Namespace, unless somebody else has created it, written to it, put anything in it or may rely on it.
async fn remove_namespace(namespace: &Namespace<'_>, object: &Value) -> anyhow::Result<()> {
    if !objects::is_managed(object) || !namespace.allows("delete").await? {
        return Ok(());
    }
    let reason = match foreign_manager(object) {
        Some("") => Some("a client without a name has changed it".into()),
        Some(manager) => Some(format!("{manager:?} has changed it")),
        None if objects::annotation(object, keys::COMPOSE_TRAEFIK).is_some() => {
            Some("its Traefik settings guard other projects".into())
        }
        None => foreign_content(namespace).await.unwrap_or_else(|error| Some(format!("{error:#}"))),
    };
    if let Some(reason) = reason {
        report::progress(&format!("kept namespace {}: {reason}", namespace.name));
        return Ok(());
    }
    namespace.delete(object, None).await?;
    match lifecycle::await_deletion(namespace, object).await {
        Ok(()) => report::changed(object, "removed"),
        Err(error) => report::warn(&format!("{error:#}")),
    }
    Ok(())
}

/// Returns a field manager of a Namespace that is not Skein.
fn foreign_manager(namespace: &Value) -> Option<&str> {
    let mut entries = Metadata::of_object(namespace).managed_fields().filter(|it| it.subresource().is_empty());
    let foreign = entries.find(|it| !it.manager().starts_with(names::MANAGER) && !has_only_requests(it.fields_v1()));
    foreign.map(|it| it.manager())
}

/// Returns whether a field set has only the annotations of `move` and `failover`. These commands name no manager, and
/// their entry outlives the request.
fn has_only_requests(fields: &Value) -> bool {
    fields.as_object().into_iter().flatten().all(|(field, below)| match field.strip_prefix("f:") {
        Some("metadata" | "annotations") => has_only_requests(below),
        Some(name) => name == keys::MOVE || name == keys::FAILOVER,
        None => field == ".",
    })
}

/// Looks through all kinds that the server has, and describes an object that deleting the namespace would destroy.
async fn foreign_content(namespace: &Namespace<'_>) -> anyhow::Result<Option<String>> {
    let groups = namespace.client.get("/apis").await?;
    let versions = Discovery::of(&groups).groups().flat_map(|group| group.versions());
    let versions = versions.map(|version| version.group_version()).chain(["v1"]);
    let found = try_join_all(versions.map(|version| foreign_content_of(namespace, version))).await?;
    Ok(found.into_iter().flatten().next())
}

async fn foreign_content_of(namespace: &Namespace<'_>, api_version: &str) -> anyhow::Result<Option<String>> {
    let discovery = namespace.client.get(objects::collection(api_version, "", "").trim_end_matches('/')).await?;
    for resource in Discovery::of(&discovery).resources() {
        let (name, can) = (resource.name(), |verb: &str| resource.verbs().any(|known| known == verb));
        if !resource.namespaced() || !can("list") || !can("delete") || DERIVED_RESOURCES.contains(&name) {
            continue;
        }
        let list = namespace.client.get(&objects::collection(api_version, &namespace.name, name)).await?;
        let is_foreign = |object: &&Value| {
            objects::owner(object).is_none()
                && !objects::is_deleting(object)
                && !BUILT_IN_OBJECTS.contains(&(name, objects::name(object)))
        };
        if let Some(object) = ObjectList::of(&list).items().json().iter().find(is_foreign) {
            return Ok(Some(not_ours(name, object)));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_issued_certificate_is_not_called_foreign() {
        let issued = json!({"metadata": {"name": "web", "annotations": {keys::ISSUED: "cluster a"}}});
        assert_eq!(not_ours("secrets", &issued), "it holds the HTTPS certificate web, for a later `up`");
        let other = json!({"metadata": {"name": "web"}});
        assert_eq!(not_ours("secrets", &other), "it holds secrets/web, which is not the project's");
    }

    #[test]
    fn a_request_to_move_is_no_foreign_change() {
        let manager = |annotations: &[&str]| {
            let fields = Value::from_iter(annotations.iter().map(|name| (format!("f:{name}"), json!({}))));
            let unnamed = json!({"fieldsV1": {"f:metadata": {".": {}, "f:annotations": fields}}});
            let own = json!({"manager": names::MANAGER, "fieldsV1": {"f:metadata": {"f:labels": {"f:a": {}}}}});
            foreign_manager(&json!({"metadata": {"managedFields": [own, unnamed]}})).map(str::to_owned)
        };
        assert_eq!(manager(&[keys::MOVE, keys::FAILOVER]), None);
        assert_eq!(manager(&[keys::MOVE, "note"]), Some(String::new()));
    }
}
