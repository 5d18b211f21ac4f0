//! Compares the wanted objects with the cluster through a server-side dry run, and applies the difference.

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::{Method, StatusCode};
use serde_json::Value;

use skein_client::{APPLY_PATCH, Refusal};
use skein_compose::convert::names;
use skein_object::cause::Cause;
use skein_object::keys;
use skein_object::text::count;
use skein_object::typed::{Data, Metadata};

use super::namespace::Namespace;
use super::objects::{self, AUTOSCALER, CLAIM};
use super::target::Survey;
use super::updates::rolls_back;
use super::{lifecycle, remember, report, scaling};
use crate::speech::{self, Stream};

/// The number of requests in flight.
const MAX_CONCURRENT_REQUESTS: usize = 16;

/// The namespace in which objects are tried while their own does not exist.
const TRIAL_NAMESPACE: &str = "default";

/// The change to one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// It is as wanted.
    Keep,
    /// It does not exist.
    Create,
    /// It changes, and any pods that it has stay.
    Update,
    /// It changes in a way that replaces its pods.
    Recreate,
    /// It is as wanted or changes in place, and its pods are to be replaced.
    Restart,
    /// It has to be deleted and created.
    Replace,
}

/// One wanted object.
pub struct Step<'a> {
    /// The manifest.
    pub wanted: &'a Value,
    /// The object in the cluster.
    pub existing: Option<&'a Value>,
    /// The change.
    pub action: Action,
}

/// The changes that `up` makes.
#[derive(Default)]
pub struct Plan<'a> {
    /// The wanted objects, in the order to apply them.
    pub steps: Vec<Step<'a>>,
    /// The workloads whose exited containers are started again in their pods.
    pub exited: Vec<&'a Value>,
    /// The objects to delete.
    pub obsolete: Vec<&'a Value>,
}

/// The context of an error about one wanted object.
#[derive(Debug, thiserror::Error)]
#[error("cannot apply {title}")]
pub(super) struct Inapplicable {
    title: String,
    /// The label of its service.
    pub service: Option<String>,
}

/// The server's message about an object that is invalid in itself.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Malformed(String);

/// Has the server validate the `wanted` objects, and finds their changes. Nothing is written.
///
/// # Errors
/// Fails if an object is refused, or exists and is not the project's.
pub async fn check<'a>(
    namespace: &Namespace<'_>,
    survey: &'a Survey,
    wanted: &'a [Value],
) -> anyhow::Result<Vec<Step<'a>>> {
    check_except(namespace, survey, wanted, &|_| false).await
}

/// Like [`check`], but does not validate the new objects that are exempt.
pub(super) async fn check_except<'a>(
    namespace: &Namespace<'_>,
    survey: &'a Survey,
    wanted: &'a [Value],
    is_exempt: &dyn Fn(&Value) -> bool,
) -> anyhow::Result<Vec<Step<'a>>> {
    let step = async |wanted: &'a Value| {
        let existing = survey.namespace.iter().chain(&survey.contents).find(|it| objects::is_same(it, wanted));
        if existing.is_none() && is_exempt(wanted) {
            return Ok(Step { wanted, existing, action: Action::Create });
        }
        let action = compare(namespace, survey, wanted, existing).await;
        let action = action.map_err(|error| {
            error.context(Inapplicable {
                title: objects::title(wanted),
                service: objects::service_label(wanted).map(str::to_owned),
            })
        })?;
        anyhow::Ok(Step { wanted, existing, action })
    };
    stream::iter(wanted).map(step).buffered(MAX_CONCURRENT_REQUESTS).try_collect().await
}

async fn compare(
    namespace: &Namespace<'_>,
    survey: &Survey,
    wanted: &Value,
    existing: Option<&Value>,
) -> anyhow::Result<Action> {
    let is_namespace = objects::kind(wanted) == "Namespace";
    if survey.namespace.is_none() && !is_namespace {
        return try_stand_in(namespace, wanted, TRIAL_NAMESPACE).await.map(|()| Action::Create);
    }
    if let Some(existing) = existing {
        let is_ours = is_namespace || objects::is_managed(existing) || objects::is_restored_path(existing);
        ensure!(is_ours || objects::is_external_volume(wanted), "it exists, and `agent compose` has not created it");
        ensure!(!objects::is_deleting(existing), "it is being deleted; try again when it is gone");
        if !is_ours {
            return Ok(Action::Keep);
        }
    }
    match (dry_run(namespace, wanted).await?, existing) {
        (Ok(_), None) => Ok(Action::Create),
        (Ok(mut result), Some(existing)) => {
            scaling::disregard_count(&mut result, existing);
            Ok(difference(existing, &result))
        }
        // The change may only be to an immutable field.
        (Err(Refusal { status: StatusCode::UNPROCESSABLE_ENTITY, .. }), Some(_))
            if !is_namespace && objects::kind(wanted) != CLAIM.1 =>
        {
            try_stand_in(namespace, wanted, &namespace.name).await.map(|()| Action::Replace)
        }
        // A user whose rights end at the namespace takes it as it is.
        (Err(Refusal { status: StatusCode::FORBIDDEN, .. }), Some(_))
            if is_namespace && !namespace.allows("patch").await? =>
        {
            Ok(Action::Keep)
        }
        (Err(refusal), _) if is_malformed(wanted, &refusal) => bail!(Malformed(refusal.to_string())),
        (Err(refusal), _) => bail!(refusal),
    }
}

/// A Service is also called invalid while another has its port.
fn is_malformed(object: &Value, refusal: &Refusal) -> bool {
    refusal.status == StatusCode::UNPROCESSABLE_ENTITY && objects::kind(object) != objects::SERVICE.1
}

/// Validates an object under a name that is free, in the namespace `within`.
async fn try_stand_in(namespace: &Namespace<'_>, object: &Value, within: &str) -> anyhow::Result<()> {
    let name = objects::name(object);
    let alias = names::with_digest(&names::dns_label(name, names::MAX_SERVICE_BYTES), name, names::MAX_SERVICE_BYTES);
    let mut stand_in = object.clone();
    (stand_in["metadata"]["name"], stand_in["metadata"]["namespace"]) = (alias.as_str().into(), within.into());
    match dry_run(namespace, &stand_in).await? {
        // The rights and the quota of the stand-in are not the object's.
        Err(refusal @ Refusal { status: StatusCode::FORBIDDEN, .. })
            if matches!(
                refusal.cause(),
                Some(Cause::AccessDenied | Cause::QuotaExceeded { .. } | Cause::QuotaNeedsResources(_))
            ) =>
        {
            Ok(())
        }
        Err(refusal) if is_malformed(object, &refusal) => bail!(Malformed(refusal.to_string().replace(&alias, name))),
        Err(refusal) => bail!("{}", refusal.to_string().replace(&alias, name)),
        Ok(_) => Ok(()),
    }
}

/// Whether the server knows the annotation with container options: it then refuses one that is not JSON.
///
/// # Errors
/// Fails if the server is unreachable.
pub async fn knows_container_options(namespace: &Namespace<'_>, workload: &Value) -> anyhow::Result<bool> {
    let mut probe = workload.clone();
    (probe["metadata"]["name"], probe["metadata"]["namespace"]) = (names::MANAGER.into(), TRIAL_NAMESPACE.into());
    probe["spec"]["template"]["metadata"]["annotations"][keys::CONTAINERS] = "?".into();
    Ok(dry_run(namespace, &probe).await?.is_err())
}

/// Returns the pod template that applying `wanted` would give, unless the server refuses it.
///
/// # Errors
/// Fails if the server cannot tell.
pub async fn applied_template(namespace: &Namespace<'_>, wanted: &Value) -> anyhow::Result<Option<Value>> {
    match dry_run(namespace, wanted).await? {
        Ok(mut result) => Ok(Some(result["spec"]["template"].take())),
        Err(Refusal { status: StatusCode::UNPROCESSABLE_ENTITY | StatusCode::FORBIDDEN, .. }) => Ok(None),
        Err(refusal) => bail!("cannot apply {}: {refusal}", objects::title(wanted)),
    }
}

/// Returns the object as applying it would leave it.
pub(super) async fn dry_run(namespace: &Namespace<'_>, object: &Value) -> anyhow::Result<Result<Value, Refusal>> {
    let path = format!("{}?fieldManager={}&force=true&dryRun=All", objects::path(object), names::MANAGER);
    let client = namespace.client;
    Ok(match client.raw(Method::PATCH, &path, APPLY_PATCH, serde_json::to_vec(object)?.into()).await? {
        (status, body) if status.is_success() => Ok(serde_json::from_slice(&body)?),
        (status, body) => Err(client.refusal(status, &body)),
    })
}

/// Classifies the change from an object to the result of its dry run.
fn difference(existing: &Value, result: &Value) -> Action {
    let is_content = |key: &&String| !["metadata", "status"].contains(&key.as_str());
    let keys = [existing, result].into_iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys);
    let same_content = keys.filter(is_content).all(|key| existing[key] == result[key]);
    let [old, new] = [existing, result].map(Metadata::of_object);
    let same_metadata =
        old.labels().json() == new.labels().json() && old.annotations().json() == new.annotations().json();
    if objects::template(existing) != objects::template(result) {
        Action::Recreate
    } else if same_content && same_metadata {
        Action::Keep
    } else {
        Action::Update
    }
}

impl Step<'_> {
    /// Has the workload's pods replaced, unless its change does that anyway.
    pub fn restart(&mut self) {
        if matches!(self.action, Action::Keep | Action::Update) {
            self.action = if objects::kind(self.wanted) == "Job" { Action::Replace } else { Action::Restart };
        }
    }

    /// Returns the word that reports the change.
    fn outcome(&self) -> Option<&'static str> {
        Some(match self.action {
            _ if self.existing.is_some_and(objects::is_stopped) => "started",
            Action::Keep => return None,
            Action::Create => "created",
            Action::Update => "updated",
            Action::Recreate | Action::Replace => "recreated",
            Action::Restart => "restarted",
        })
    }

    /// Makes the change. `is_vacated` says that the workloads which are replaced are gone already.
    async fn apply(&self, namespace: &Namespace<'_>, is_vacated: bool) -> anyhow::Result<()> {
        let stopped = self.existing.filter(|existing| objects::is_stopped(existing));
        match (self.action, self.existing) {
            (Action::Replace, Some(existing)) if is_vacated && objects::is_workload(self.wanted) => {
                lifecycle::succeed(namespace, existing, self.wanted).await?;
            }
            (Action::Replace, Some(existing)) => lifecycle::replace(namespace, existing, self.wanted).await?,
            (Action::Keep, Some(existing)) if stopped.is_some() => lifecycle::restart(namespace, existing).await?,
            (Action::Keep, _) => {}
            (action, _) => {
                let applied = scaling::apply(namespace, self.wanted).await?;
                if stopped.is_some() {
                    lifecycle::resume(namespace, &applied, None).await?;
                } else if action == Action::Restart {
                    lifecycle::restart(namespace, &applied).await?;
                }
            }
        }
        if let Some(verb) = self.outcome() {
            report::changed(self.wanted, verb);
        }
        Ok(())
    }
}

impl Plan<'_> {
    /// Prints the changes without making them.
    pub fn show(&self) {
        let removals = self.obsolete.iter().map(|object| (*object, "removed"));
        for (object, verb) in self.steps.iter().filter_map(|step| Some((step.wanted, step.outcome()?))).chain(removals)
        {
            report::planned(object, verb);
        }
        self.exited.iter().for_each(|workload| report::planned(workload, "started"));
        self.summarize();
    }

    /// Applies the Namespace, which comes first.
    ///
    /// # Errors
    /// Fails if the server refuses.
    pub async fn open(&self, namespace: &Namespace<'_>) -> anyhow::Result<()> {
        let Some(step) = self.steps.first() else { return Ok(()) };
        step.apply(namespace, false).await
    }

    /// Makes the other changes. Obsolete workloads go first, since their successors may use the same data.
    ///
    /// # Errors
    /// Fails if the server refuses.
    pub async fn apply(&self, namespace: &Namespace<'_>, grace: Option<u32>) -> anyhow::Result<()> {
        let (workloads, others): (Vec<&Value>, Vec<&Value>) =
            self.obsolete.iter().copied().partition(|it| objects::is_workload(it));
        // An autoscaler that is on its way out would overrule the number of replicas that is applied.
        let (autoscalers, others): (Vec<&Value>, Vec<&Value>) =
            others.into_iter().partition(|it| objects::kind(it) == AUTOSCALER.1);
        for autoscaler in autoscalers {
            namespace.delete(autoscaler, None).await?;
            report::changed(autoscaler, "removed");
        }
        lifecycle::remove(namespace, workloads, grace).await?;
        let replaced = self.steps.iter().filter(|it| it.action == Action::Replace && objects::is_workload(it.wanted));
        let mut replaced: Vec<_> = replaced.filter_map(|step| step.existing).collect();
        let vacates_early = self.rolls_back();
        for batch in self.batches() {
            // Workloads are updated as one group only if no wait comes between their writes.
            if vacates_early && batch.iter().any(|step| objects::is_workload(step.wanted)) {
                try_join_all(replaced.drain(..).map(|old| lifecycle::vacate(namespace, old))).await?;
            }
            let applied =
                stream::iter(batch).map(|step| step.apply(namespace, vacates_early)).buffered(MAX_CONCURRENT_REQUESTS);
            applied.try_collect::<()>().await?;
        }
        for object in others {
            namespace.delete(object, None).await?;
            report::changed(object, "removed");
        }
        self.summarize();
        Ok(())
    }

    /// Groups the steps after the Namespace's, so that those of one group can be applied at once. A pod must find its
    /// policy, its files and the new versions of its dependencies, a route its middlewares, and an autoscaler its workload. Jobs come after a workload
    /// that rolls back, so that a migration cannot get ahead of its checkpoint.
    pub fn batches(&self) -> Vec<Vec<&Step<'_>>> {
        let mut batches: Vec<Vec<&Step>> = vec![Vec::new(); self.steps.len() + 1];
        for step in self.steps.iter().skip(1) {
            let is_awaited = |batch: &Vec<&Step>| {
                batch.iter().any(|it| objects::is_workload(it.wanted) && objects::waits_for(step.wanted, it.wanted))
            };
            let index = match objects::is_workload(step.wanted) {
                true => batches.iter().rposition(is_awaited).unwrap_or_default() + 1,
                false if objects::kind(step.wanted) == AUTOSCALER.1 => self.steps.len(),
                false => usize::from(objects::kind(step.wanted) == "Ingress"),
            };
            batches[index].push(step);
        }
        if self.rolls_back() {
            let is_job = |step: &mut &Step| objects::kind(step.wanted) == "Job";
            let jobs: Vec<Vec<_>> = batches.iter_mut().map(|batch| batch.extract_if(.., is_job).collect()).collect();
            batches.extend(jobs);
        }
        batches.retain(|batch| !batch.is_empty());
        batches
    }

    /// Returns whether the plan changes a workload that rolls back.
    fn rolls_back(&self) -> bool {
        self.steps.iter().any(|step| step.action != Action::Keep && rolls_back(step.wanted))
    }

    fn summarize(&self) {
        let unchanged = self.steps.iter().filter(|step| step.outcome().is_none()).count();
        let is_up_to_date = unchanged == self.steps.len() && self.obsolete.is_empty() && self.exited.is_empty();
        if speech::is_compose(Stream::Err) {
            if is_up_to_date {
                report::progress("nothing to change");
            }
        } else if is_up_to_date {
            report::progress(&format!("nothing to change: {} up to date", count(unchanged, "object")));
        } else if unchanged > 0 {
            report::progress(&format!("{} unchanged", count(unchanged, "object")));
        }
    }
}

/// Returns the project's objects that nothing needs once only the `wanted` objects and the `kept` workloads remain.
/// Claims and the remembered files are never among them.
pub fn obsolete<'a>(contents: &'a [Value], wanted: &[Value], kept: &[&Value]) -> Vec<&'a Value> {
    let is_for_routes = |secret: &Value| {
        Data::of(secret).kind() == "kubernetes.io/tls"
            || contents.iter().any(|it| it["spec"]["basicAuth"]["secret"] == objects::name(secret))
    };
    let is_needed = |object: &Value, workload: &Value| match objects::service_label(object) {
        _ if objects::is_workload(object) => objects::is_same(object, workload),
        _ if objects::is_mountable(object) && objects::uses(workload, object) => true,
        Some(_) => objects::belongs_to(object, workload),
        // A network's policy, for example, may protect any pod.
        None => !objects::is_mountable(object) || is_for_routes(object),
    };
    let is_obsolete = |object: &&Value| {
        objects::is_managed(object)
            && objects::kind(object) != CLAIM.1
            && !remember::is_secret(object)
            && !wanted.iter().any(|wanted| objects::is_same(wanted, object))
            && !kept.iter().any(|workload| is_needed(object, workload))
    };
    contents.iter().filter(is_obsolete).collect()
}
