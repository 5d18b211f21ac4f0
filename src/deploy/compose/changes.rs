//! The second half of `up`: finds the changes and makes them. [`super::sequence`] has the order.

use std::time::Duration;

use anyhow::ensure;
use futures_util::future::try_join_all;
use serde_json::Value;

use skein_app::loss::Consent;
use skein_base::features::Feature;
use skein_compose::convert::Conversion;
use skein_object::keys;
use skein_object::typed::Metadata;

use super::edits::follow::{self, Followed};
use super::edits::{self, Edits};
use super::import::Claims;
use super::one_off::OneOff;
use super::plan::{self, Action, Plan, Step};
use super::selection::Selection;
use super::snapshot::Snapshot;
use super::target::Survey;
use super::up::Run;
use super::updates::{self, Update};
use super::wait::{self, Awaited, Goal, Verdict};
use super::{
    databases, differences, downtime, floating, held, objects, record, replicas, report, rerun, scaling, sidecars,
    source, values,
};

/// The state that a run leads to.
pub struct Wanted<'a> {
    /// The objects to apply.
    pub objects: Vec<Value>,
    /// The workloads that are left alone.
    pub kept: Vec<&'a Value>,
}

impl Wanted<'_> {
    /// Lists the objects that exist afterwards.
    pub(super) fn after(&self) -> Vec<&Value> {
        self.objects.iter().chain(self.kept.iter().copied()).collect()
    }
}

/// Everything that a run changes.
pub struct Changes<'a> {
    conversion: &'a Conversion,
    /// The changes to objects.
    pub plan: Plan<'a>,
    /// The changes to files in claims.
    pub edits: Vec<Edits<'a>>,
    /// The same for a commit, which has no edits.
    pub followed: Vec<Followed<'a>>,
    /// The updates of the workloads that roll back.
    pub updates: Vec<Update<'a>>,
    /// The obsolete objects that old revisions still need.
    spared: Vec<&'a Value>,
}

impl Run<'_> {
    /// Returns the objects to apply. The Namespace stays on the networks that kept workloads are on.
    pub(super) fn wanted(&self, conversion: &Conversion) -> Wanted<'_> {
        let kept = self.kept_workloads(conversion);
        let mut wanted = conversion.objects.clone();
        if let (Some(existing), Some(object)) = (&self.survey.namespace, wanted.first_mut()) {
            for (key, value) in Metadata::of_object(existing).labels().iter() {
                let is_used = |workload: &&Value| Metadata::of_object(objects::template(workload)).label(key).is_some();
                if kept.iter().any(is_used) && Metadata::of_object(object).label(key).is_none() {
                    object["metadata"]["labels"][key] = value.into();
                }
            }
        }
        floating::keep_address(&mut wanted, &self.survey.contents, &self.target);
        scaling::keep_counts(&mut wanted, &self.survey.contents);
        Wanted { objects: wanted, kept }
    }

    /// Finds the changes, and writes nothing. With a `one_off`, they are only those that it needs.
    pub(super) async fn changes<'p>(
        &'p self,
        claims: &'p Claims<'p>,
        wanted: &'p Wanted<'p>,
        one_off: Option<&mut OneOff>,
    ) -> anyhow::Result<Changes<'p>> {
        differences::report(&wanted.objects, &self.target, self.survey.namespace.as_ref());
        let followed = match &self.flags.commit {
            Some(commit) => follow::find(self, claims, commit).await?,
            None => None,
        };
        let edits = match followed {
            Some(_) => Vec::new(),
            None => edits::find(claims, &self.selection.project, &self.survey.contents, &self.flags.overwrite).await?,
        };
        if let Some(commit) = &self.flags.commit {
            follow::check_edits(&edits, commit, &self.survey.contents)?;
        }
        let followed = followed.unwrap_or_default();
        let edited = edits.iter().flat_map(Edits::services).chain(followed.iter().flat_map(Followed::services));
        let mut plan = self.plan(&wanted.objects, &wanted.kept, edited.collect()).await?;
        if let Some(one_off) = one_off {
            let records = held::records(&self.namespace).await?;
            one_off.extract(&mut plan, &self.survey.contents, &records)?;
        }
        let spared = values::spare(&mut plan.obsolete, &self.survey.snapshot);
        let updates = updates::survey(&self.namespace, &plan).await?;
        updates::report_held(&self.namespace, &plan).await?;
        downtime::report(&plan, &self.survey.snapshot.pods);
        databases::report(&plan, &wanted.after(), self.flags.force_recreate);
        Ok(Changes { conversion: claims.conversion, plan, edits, followed, updates, spared })
    }

    /// Applies the Namespace, and changes the claims that exist.
    pub(super) async fn begin(&self, changes: &Changes<'_>, _: &Consent) -> anyhow::Result<()> {
        let Changes { conversion, plan, edits, updates, .. } = changes;
        plan.open(&self.namespace).await?;
        for edits in edits {
            edits.send().await?;
        }
        for followed in &changes.followed {
            followed.send().await?;
        }
        if !self.target.is_from_git && !updates.is_empty() && edits.iter().any(|it| !it.services().is_empty()) {
            report::note("a rollback does not take back the edited files; if a service fails, mend them and run `up`");
        }
        replicas::configure_image_volumes(&self.namespace, &self.selection, conversion).await?;
        Ok(())
    }

    /// Records the host paths and makes the changes.
    pub async fn apply(&self, plan: &Plan<'_>, host_paths: &Value) -> anyhow::Result<()> {
        let Survey { namespace, contents, .. } = &self.survey;
        let is_unmarked = namespace.as_ref().is_some_and(|it| objects::annotation(it, keys::COMPOSE_PROJECT).is_none());
        if is_unmarked || *host_paths != record::read(contents, record::HOST_PATHS) {
            record::write(&self.namespace, record::HOST_PATHS, host_paths).await?;
        }
        if *self.selection.project.view().settings().address() == false {
            floating::forget(&self.namespace, contents).await?;
        }
        // The survey is older than builds and questions, and a later look would find the containers that this run starts.
        let has_staying = self.staying(&plan.steps).next().is_some();
        let before = if has_staying { Snapshot::read(&self.namespace).await? } else { Snapshot::default() };
        let exited = self.with_exited(&plan.steps, &before).await;
        plan.apply(&self.namespace, self.flags.timeout).await?;
        let containers = Vec::from_iter(exited.into_iter().flat_map(|workload| rerun::exited(&before, workload)));
        rerun::start(&self.namespace, &containers).await
    }

    /// Returns the steps of the workloads whose pods stay, and whose containers can be started again.
    fn staying<'s, 'p>(&self, steps: &'s [Step<'p>]) -> impl Iterator<Item = &'s Step<'p>> + use<'s, 'p> {
        let is_enabled = Feature::StartRequests.is_enabled(self.level);
        steps.iter().filter(move |step| {
            let stays = matches!(step.action, Action::Keep | Action::Update) && !objects::is_idle(step.wanted);
            is_enabled && stays && step.existing.is_some_and(objects::is_workload)
        })
    }

    /// Returns those of the [staying](Self::staying) workloads in `snapshot` that have containers to start again.
    async fn with_exited<'s>(&self, steps: &[Step<'_>], snapshot: &'s Snapshot) -> Vec<&'s Value> {
        let mut found = Vec::new();
        for workload in &snapshot.workloads {
            let stays = self.staying(steps).any(|step| objects::is_same(step.wanted, workload));
            let has_exited = stays && !rerun::exited(snapshot, workload).is_empty();
            if has_exited && !updates::is_unsettled(&self.namespace, workload).await {
                found.push(workload);
            }
        }
        found
    }

    /// Records the edits as sent.
    pub(super) async fn commit(&self, changes: &Changes<'_>) -> anyhow::Result<()> {
        try_join_all(changes.followed.iter().map(Followed::commit)).await?;
        // The next `up` has to find the edits whose services have not restarted.
        let settled = changes.edits.iter().filter(|it| !self.flags.no_recreate || it.services().is_empty());
        try_join_all(settled.map(Edits::commit)).await.map(drop)
    }

    /// Catches up with what the controllers have created and deleted since [`Self::apply`].
    pub(super) async fn tidy(&self, changes: Changes<'_>) -> anyhow::Result<()> {
        // The claim for a new `VOLUME` exists only once its pod has started.
        replicas::configure_image_volumes(&self.namespace, &self.selection, changes.conversion).await?;
        if let Err(error) = values::prune(&self.namespace, changes.spared).await {
            report::warn(&format!("{error:#}; the next `up` removes what old revisions have left"));
        }
        Ok(())
    }

    /// Returns the workloads that this run leaves alone: those of other services, of inactive profiles, and orphans.
    fn kept_workloads(&self, conversion: &Conversion) -> Vec<&Value> {
        let Selection { project, .. } = &self.selection;
        let is_set =
            |name: &str| project.environment.get(name).is_some_and(|it| ["1", "true"].contains(&&*it.to_lowercase()));
        let workloads = conversion.objects.iter().filter(|object| objects::is_workload(object));
        let replaced: Vec<_> = workloads.flat_map(objects::members).map(|member| member.1).collect();
        let (mut kept, mut orphans) = (Vec::new(), Vec::new());
        for workload in &self.survey.snapshot.workloads {
            let is_orphan = !objects::members(workload).iter().any(|(_, service)| source::defines(project, service));
            let is_replaced = objects::runs_any(workload, &replaced)
                || conversion.objects.iter().any(|object| objects::is_same(object, workload));
            if objects::runs_any(workload, &replaced) && !self.flags.no_recreate {
                sidecars::warn(workload, &replaced, "removes");
            }
            if !(is_replaced || is_orphan && (self.flags.remove_orphans || is_set("COMPOSE_REMOVE_ORPHANS"))) {
                kept.push(workload);
                orphans.extend(objects::members(workload).into_iter().map(|member| member.1).filter(|_| is_orphan));
            }
        }
        if !orphans.is_empty() && !is_set("COMPOSE_IGNORE_ORPHANS") {
            report::warn(&format!(
                "kept services that are not in the files: {}; pass --remove-orphans",
                orphans.join(", ")
            ));
        }
        kept
    }

    async fn plan<'p>(&'p self, wanted: &'p [Value], kept: &[&Value], edited: Vec<String>) -> anyhow::Result<Plan<'p>> {
        let (flags, project) = (&self.flags, &self.selection.project);
        let may_inherit_port = |it: &Value| !flags.replaced.is_empty() && objects::kind(it) == objects::SERVICE.1;
        let mut steps = plan::check_except(&self.namespace, &self.survey, wanted, &may_inherit_port).await?;
        for step in steps.iter().filter(|step| objects::is_external_volume(step.wanted)) {
            let Some(claim) = step.existing.filter(|it| !objects::is_managed(it)) else { continue };
            let title = objects::title(claim);
            ensure!(!flags.adopt, "cannot adopt data into {title}: it exists, and `agent compose` has not created it");
            report_foreign(claim, step.wanted);
        }
        let mut restarted = if flags.no_recreate { Vec::new() } else { edited };
        // Only a command sends files without changing the templates.
        if !flags.no_recreate && !self.target.is_from_git {
            restarted.extend(edits::changed_services(&steps));
        }
        for step in &mut steps {
            let Some(existing) = step.existing.filter(|existing| objects::is_workload(existing)) else { continue };
            if flags.no_recreate && matches!(step.action, Action::Recreate | Action::Replace) {
                step.action = Action::Keep;
            }
            let has_containers = !rerun::existing(&self.survey.snapshot, existing).is_empty();
            if self.is_forced(existing) || objects::runs_any(existing, &restarted) {
                step.restart();
            } else if has_containers && Feature::StartRequests.is_enabled(self.level) {
                // Those that have exited are started again in their pods.
            } else if needs_rerun(&self.survey.snapshot, step)
                && !updates::is_unsettled(&self.namespace, existing).await
            {
                if has_containers && matches!(step.action, Action::Keep | Action::Update) {
                    let title = objects::title(existing);
                    report::note(&format!(
                        "{title} gets new containers, without their files outside volumes, since a node is not upgraded"
                    ));
                }
                step.restart();
            }
            if !matches!(step.action, Action::Keep | Action::Update) {
                restarted.extend(objects::members(existing).into_iter().map(|member| member.1));
                source::add_restarting_dependents(project, &mut restarted);
            }
        }
        let exited = self.with_exited(&steps, &self.survey.snapshot).await;
        Ok(Plan { steps, exited, obsolete: plan::obsolete(&self.survey.contents, wanted, kept) })
    }
}

/// Says that an external volume's `claim` stays as it is, and which settings of `wanted` are therefore not in force.
fn report_foreign(claim: &Value, wanted: &Value) {
    let is_setting = |key: &str| {
        key.strip_prefix(keys::PREFIX).is_some_and(|it| !it.starts_with("compose-")) && key != keys::ENFORCE_SIZE
    };
    let settings = Metadata::of_object(wanted).annotations().iter();
    let unset = settings.filter(|(key, value)| is_setting(key) && objects::annotation(claim, key) != Some(*value));
    let unset = Vec::from_iter(unset.map(|(key, value)| format!("{key}={value:?}"))).join(", ");
    let message = format!("{} is used as it is: `agent compose` has not created it", objects::title(claim));
    if unset.is_empty() {
        report::note(&message);
    } else {
        report::warn(&format!("{message}, so `x-skein` has no effect until you annotate it with {unset}"));
    }
}

/// Whether a workload has failed or exited, so that it needs new pods. A Job that has completed stays.
fn needs_rerun(snapshot: &Snapshot, step: &Step<'_>) -> bool {
    let Some(workload) = step.existing else { return false };
    let is_job = objects::kind(workload) == "Job";
    let has_failed = |service: String| {
        let goal = if is_job { Goal::Completed } else { Goal::Started };
        let verdict = wait::judge(snapshot, workload, &Awaited { service, goal, start_period: Duration::ZERO });
        matches!(verdict, Verdict::Failing(_, limit) | Verdict::Exited(_, limit) if limit <= wait::SETTLE_TIME)
    };
    let containers = snapshot.containers(workload);
    // New pods would have to wait for the lost ones.
    if containers.iter().any(|container| objects::is_lost(container.pod)) {
        return false;
    }
    let mut current = containers.iter().filter(|container| snapshot.is_current(container.pod, workload));
    // One replica that fits on no node is no reason to replace the others.
    let is_serving = current.clone().any(|container| container.is_running());
    let has_exited = !is_job
        && current.any(|it| !it.is_running() && it.status.last_exit().is_some() && (it.has_exited() || !is_serving));
    has_exited
        || (is_job && objects::is_stopped(workload))
        || (!is_serving && objects::members(workload).into_iter().any(|member| has_failed(member.1)))
}
