//! `agent compose up` and `build`.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use futures_util::future::try_join_all;
use serde_json::Value;

use skein_compose::convert::{self, Conversion, Target, names};
use skein_object::typed::Metadata;
use skein_topology::settings::Setting;

use skein_agent::admin::join_token;

use super::args::{Build, Up};
use super::attach::{self, Interrupts};
use super::build::{self, Policy, pushed};
use super::edits::{self, Edits};
use super::import::Claims;
use super::namespace::{Namespace, list_everywhere};
use super::one_off::OneOff;
use super::plan::{self, Action, Plan, Step};
use super::selection::Selection;
use super::session::Session;
use super::snapshot::Snapshot;
use super::target::{self, Survey};
use super::updates::{self, Update};
use super::views::Version;
use super::wait::{self, Awaited, Goal, Verdict};
use super::{
    adopt, down, floating, lifecycle, networks, objects, pull, record, replicas, report, sidecars, source, summary,
    values,
};

/// The feature level from which all nodes heed what a conversion puts in annotations.
const REQUIRED_LEVEL: u32 = 9;

/// The time that an adopted project gets to become healthy, without `--wait-timeout`.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(300);

/// The annotation of a route that asks for a certificate.
const CERT_RESOLVER: &str = "traefik.ingress.kubernetes.io/router.tls.certresolver";

/// One run of `up`.
pub struct Run<'a> {
    session: &'a Session,
    args: &'a Up,
    pub namespace: Namespace<'a>,
    pub selection: Selection,
    pub survey: Survey,
    pub target: Target,
}

/// Runs `up`, and returns its exit code.
pub async fn run(session: &Session, args: &Up) -> anyhow::Result<u8> {
    run_for(session, args, None).await
}

/// Runs `up`. With a `one_off`, it applies only what that needs, and does not wait.
pub async fn run_for(session: &Session, args: &Up, mut one_off: Option<&mut OneOff>) -> anyhow::Result<u8> {
    let mut run = Run::start(session, args).await?;
    if let Some(one_off) = &mut one_off {
        one_off.select(&mut run.selection);
    }
    let (client, docker) = (&session.client, session.docker(&run.target));
    let adoption =
        adopt::inspect(client, &docker, &mut run.selection.project, &run.survey.contents, args.adopt).await?;
    let conversion = run.selection.convert(&run.target)?;
    report::warnings(&conversion.warnings);
    run.note_issuer(&conversion);
    adopt::writers::check_current(&conversion, &run.survey.contents)?;
    adopt::writers::warn_of_stale(&conversion, &run.survey.contents);
    let host_paths = run.target.remember(&run.selection.project, &conversion);
    adoption.check_nodes(&run.selection.project, &host_paths, run.target.local_node.as_deref())?;
    networks::check_tenant(&run.namespace, &run.survey, &run.selection.project, &conversion).await?;
    tokio::try_join!(run.check_ports(&conversion), run.check_version(&conversion))?;
    if !session.dry_run {
        run.provide_images(&conversion).await?;
    }
    run.keep_unchanged().await?;
    let conversion = run.selection.convert(&run.target)?;
    let kept = run.kept_workloads(&conversion);
    let wanted = run.wanted(&conversion, &kept);
    super::differences::report(&wanted, &run.target, run.survey.namespace.as_ref());
    let claims = Claims { client, conversion: &conversion };
    let edits = edits::find(&claims, &run.selection.project, &run.survey.contents, &args.overwrite).await?;
    let mut plan = run.plan(&wanted, &kept, &edits).await?;
    if let Some(one_off) = &mut one_off {
        one_off.extract(&mut plan)?;
    }
    let spared = values::spare(&mut plan.obsolete, &run.survey.snapshot);
    let mut updates = updates::survey(&run.namespace, &plan).await?;
    if session.dry_run {
        edits.iter().for_each(Edits::show);
        plan.show();
        return Ok(0);
    }
    if args.yes == 0 && updates.iter().any(|update| update.gives_up_writes) {
        crate::prompt::confirm_at_terminal(crate::rollback::UNDO_QUESTION)?;
    }
    plan.open(&run.namespace).await?;
    for edits in &edits {
        edits.send().await?;
    }
    if !updates.is_empty() && edits.iter().any(|it| !it.services().is_empty()) {
        report::progress(
            "note: a rollback does not take back the edited files; if a service fails, mend them and run `up`",
        );
    }
    replicas::configure_image_volumes(&run.namespace, &run.selection, &conversion).await?;
    let up = async |must_wait: bool| run.apply(&plan, &host_paths, must_wait).await;
    adoption.run(client, &docker, &conversion, up, async || run.undo().await).await?;
    // The next `up` has to find the edits whose services have not restarted.
    let settled = edits.iter().filter(|it| !args.no_recreate || it.services().is_empty());
    try_join_all(settled.map(Edits::commit)).await?;
    if one_off.is_some() {
        return Ok(0);
    }
    let is_attached = !args.detach && !args.wait.wait;
    if is_attached {
        run.summarize(&conversion).await;
    }
    let code = run.finish(&mut updates).await?;
    // The claim for a new `VOLUME` exists only once its pod has started.
    replicas::configure_image_volumes(&run.namespace, &run.selection, &conversion).await?;
    if let Err(error) = values::prune(&run.namespace, spared).await {
        report::warn(&format!("{error:#}; the next `up` removes what old revisions have left"));
    }
    if !is_attached {
        run.summarize(&conversion).await;
    }
    Ok(code)
}

impl<'a> Run<'a> {
    /// Loads the files and reads the cluster.
    pub async fn start(session: &'a Session, args: &'a Up) -> anyhow::Result<Self> {
        let mut selection = Selection::load(&session.options, &args.services, args.no_deps)?;
        report::warnings(&selection.project.warnings);
        ensure!(!selection.services.is_empty(), "no service selected: the files have none, or all need a --profile");
        let scaled = args.scale.iter().map(|(service, _)| service);
        for service in scaled.chain(&args.attach).chain(&args.exit_code_from) {
            ensure!(selection.services.contains(service), "no such service among those to start: {service:?}");
        }
        let namespace = Namespace::new(&session.client, &selection.project.name);
        let mut survey = Survey::read(&namespace).await?;
        if let Some(leaving) = survey.namespace.as_ref().filter(|object| objects::is_deleting(object)) {
            lifecycle::await_deletion(&namespace, leaving).await?;
            survey = Survey::read(&namespace).await?;
        }
        selection.drop_absent_dependencies(&survey.snapshot);
        if let Some(policy @ ("missing" | "never")) = args.pull.as_deref() {
            for service in &selection.services {
                selection.project.model["services"][service]["pull_policy"] = policy.into();
            }
        }
        let mut target = Target { must_pin: true, ..survey.target(&selection.project, &session.data_dir) };
        target.others = target::others(&session.client, &selection.project).await?;
        target.secrecy = values::secrecy(&session.client).await?;
        target.scale.extend(args.scale.iter().cloned());
        pull::mark_outdated(&survey, &mut target);
        Ok(Self { session, args, namespace, selection, survey, target })
    }

    /// Fails if another project, or anything else in the cluster, has a port that a selected service publishes.
    async fn check_ports(&self, conversion: &Conversion) -> anyhow::Result<()> {
        let mut project = self.selection.project.clone();
        for service in conversion.services.keys().filter(|service| !self.selection.services.contains(service)) {
            project.model["services"][service]["ports"] = Value::Array(Vec::new());
        }
        let mut existing = Vec::new();
        if project.view().services().iter().any(|(_, service)| !service.ports().is_empty()) {
            let kinds = [objects::SERVICE, objects::POD, objects::NAMESPACE];
            existing.extend(list_everywhere(self.namespace.client, &kinds).await?.into_iter().flatten().flatten());
        }
        convert::check_ports(&project, &self.target, &existing).map_err(|error| source::failure(&error))
    }

    /// Says who signs the certificates of the project's routes, if no public CA does.
    fn note_issuer(&self, conversion: &Conversion) {
        let is_unset = |setting| self.survey.setting(setting) == Some("");
        let mut routes = conversion.objects.iter().filter(|it| objects::kind(it) == objects::INGRESS.1);
        if is_unset(Setting::Acme)
            && is_unset(Setting::DefaultCertificate)
            && routes.any(|it| it.pointer("/spec/tls").is_some() || objects::annotation(it, CERT_RESOLVER).is_some())
        {
            report::progress(
                "note: the cluster's own CA signs for HTTPS, and `agent compose ca` prints it for your devices. For \
                 public names, run `agent settings set acme letsencrypt`",
            );
        }
    }

    async fn summarize(&self, conversion: &Conversion) {
        summary::after_up(&self.namespace, &self.selection.project, conversion, self.survey.nodes.len() == 1).await;
    }

    /// Fails if the cluster would ignore a part of the objects.
    async fn check_version(&self, conversion: &Conversion) -> anyhow::Result<()> {
        let level = self.target.local_node.as_ref().and_then(|_| join_token::level(&self.session.data_dir).ok());
        if let Some(level) = level.filter(|&level| level < REQUIRED_LEVEL) {
            bail!("this needs feature level {REQUIRED_LEVEL} and the cluster's is {level}: upgrade all members first");
        }
        let Some(workload) = conversion.objects.iter().find(|it| objects::is_workload(it)) else { return Ok(()) };
        if !plan::knows_container_options(&self.namespace, workload).await? {
            let (client, server) = (self.namespace.client, &self.namespace.client.server);
            let is_skein = Version::of(&client.get("/version").await?).git_version().contains("skein");
            ensure!(!is_skein, "{server} does not support this command: it needs a newer Skein");
            report::warn(&format!("{server} is not Skein: start order, user names and some host names do not apply"));
        }
        Ok(())
    }

    /// Pulls, builds and pushes images, and adds their IDs to the target.
    async fn provide_images(&mut self, conversion: &Conversion) -> anyhow::Result<()> {
        let Selection { project, services } = &self.selection;
        let spec = |service: &String| project.view().service(service);
        let is_pulled = |service: &&String| {
            let policy = self.args.pull.as_deref().filter(|&policy| policy != "policy");
            policy.unwrap_or(spec(service).pull_policy()) == "always" && pull::is_pullable(project, service)
        };
        let pulled: Vec<_> = services.iter().filter(is_pulled).filter(|_| !self.args.adopt).cloned().collect();
        if !pulled.is_empty() || services.iter().any(|service| spec(service).build().is_some()) {
            plan::check(&self.namespace, &self.survey, &conversion.objects).await?;
        }
        if !pulled.is_empty() {
            let selection = Selection { project: project.clone(), services: pulled };
            pull::images(&self.namespace, &self.survey, &selection, conversion, "Always", false).await?;
            self.survey = Survey::read(&self.namespace).await?;
            pull::mark_outdated(&self.survey, &mut self.target);
        }
        let policy = match (self.args.build, self.args.no_build) {
            (true, _) => Policy::Always,
            (_, true) => Policy::Never,
            _ => Policy::Missing,
        };
        let docker = self.session.docker(&self.target);
        let ids = build::images(self.namespace.client, &docker, project, services, policy).await?;
        self.follow_pushed_images(conversion).await?;
        self.target.image_ids.extend(ids);
        Ok(())
    }

    /// Leaves the values of variables in the workloads that have no other reason to restart, and names those.
    pub async fn keep_unchanged(&mut self) -> anyhow::Result<()> {
        let is_selected = |workload: &Value| objects::runs_any(workload, &self.selection.services);
        let mut workloads: Vec<_> = self.survey.snapshot.workloads.iter().collect();
        workloads.retain(|workload| !(is_selected(workload) && self.is_forced(workload)));
        values::keep_unchanged(&self.namespace, &self.selection, &self.survey.snapshot, &workloads, &mut self.target)
            .await?;
        let Target { kept_secrecy, secrecy, .. } = &self.target;
        workloads
            .retain(|it| is_selected(it) && kept_secrecy.get(objects::name(it)).is_some_and(|kept| kept < secrecy));
        if !workloads.is_empty() {
            let titles: Vec<_> = workloads.into_iter().map(objects::title).collect();
            report::progress(&format!(
                "note: the variables of {} move into a Secret with the next change, or with --force-recreate",
                titles.join(", ")
            ));
        }
        Ok(())
    }

    /// Whether a flag asks for new pods of a selected workload.
    fn is_forced(&self, workload: &Value) -> bool {
        let is_named = self.args.services.is_empty() || objects::runs_any(workload, &self.args.services);
        if is_named { self.args.force_recreate } else { self.args.always_recreate_deps }
    }

    /// Records the IDs of images from `agent image push`, so that a new push replaces their pods. A service that
    /// already runs the pushed image without a recorded ID, as after an adoption, is left as it is.
    async fn follow_pushed_images(&mut self, conversion: &Conversion) -> anyhow::Result<()> {
        let selected = conversion.services.iter().filter(|(service, _)| self.selection.services.contains(service));
        let found =
            try_join_all(selected.clone().map(|(_, it)| pushed::find(self.namespace.client, &it.image))).await?;
        for ((service, _), pushed) in selected.zip(found) {
            let Some(id) = pushed.id() else { continue };
            let runs_it = self.survey.snapshot.containers_of(std::slice::from_ref(service)).first().is_some_and(|it| {
                id.split(',').any(|id| it.status.image_id().ends_with(id)) || pushed.precedes(it.pod)
            });
            if !self.args.adopt && (!runs_it || self.target.image_ids.contains_key(service)) {
                self.target.image_ids.insert(service.clone(), id);
            }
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
            if objects::runs_any(workload, &replaced) && !self.args.no_recreate {
                sidecars::warn(workload, &replaced, "removes");
            }
            if !(is_replaced || is_orphan && (self.args.remove_orphans || is_set("COMPOSE_REMOVE_ORPHANS"))) {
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

    /// Returns the objects to apply. The Namespace stays on the networks that `kept` workloads are on.
    fn wanted(&self, conversion: &Conversion, kept: &[&Value]) -> Vec<Value> {
        let mut wanted = conversion.objects.clone();
        if let (Some(existing), Some(object)) = (&self.survey.namespace, wanted.first_mut()) {
            for (key, value) in Metadata::of_object(existing).labels().iter() {
                let is_used = |workload: &&Value| Metadata::of_object(objects::template(workload)).label(key).is_some();
                if kept.iter().any(is_used) && Metadata::of_object(object).label(key).is_none() {
                    object["metadata"]["labels"][key] = value.into();
                }
            }
        }
        wanted
    }

    async fn plan<'p>(&'p self, wanted: &'p [Value], kept: &[&Value], edits: &[Edits<'_>]) -> anyhow::Result<Plan<'p>> {
        let (args, project) = (self.args, &self.selection.project);
        let mut steps = plan::check(&self.namespace, &self.survey, wanted).await?;
        let mut restarted = Vec::from_iter(edits.iter().flat_map(Edits::services).filter(|_| !args.no_recreate));
        for step in &mut steps {
            let Some(existing) = step.existing.filter(|existing| objects::is_workload(existing)) else { continue };
            if args.no_recreate && matches!(step.action, Action::Recreate | Action::Replace) {
                step.action = Action::Keep;
            }
            if self.is_forced(existing)
                || objects::runs_any(existing, &restarted)
                || needs_rerun(&self.survey.snapshot, step)
            {
                step.restart();
            }
            if !matches!(step.action, Action::Keep | Action::Update) {
                restarted.extend(objects::members(existing).into_iter().map(|member| member.1));
                source::add_restarting_dependents(project, &mut restarted);
            }
        }
        Ok(Plan { steps, obsolete: plan::obsolete(&self.survey.contents, wanted, kept) })
    }

    /// Records the host paths and makes the changes.
    pub async fn apply(&self, plan: &Plan<'_>, host_paths: &Value, must_wait: bool) -> anyhow::Result<()> {
        let Survey { namespace, contents, .. } = &self.survey;
        let is_unmarked = namespace.as_ref().is_some_and(|it| objects::annotation(it, names::PROJECT).is_none());
        if is_unmarked || *host_paths != record::read(contents, record::HOST_PATHS) {
            record::write(&self.namespace, record::HOST_PATHS, host_paths).await?;
        }
        if *self.selection.project.view().settings().address() == false {
            floating::forget(&self.namespace, contents).await?;
        }
        plan.apply(&self.namespace, self.args.timeout).await?;
        if !must_wait {
            return Ok(());
        }
        self.wait(Goal::Healthy, lifecycle::seconds(self.args.wait.wait_timeout).or(Some(ADOPTION_TIMEOUT))).await
    }

    /// Removes everything but the claims and the Namespace, after an adoption has failed.
    async fn undo(&self) -> anyhow::Result<()> {
        let contents = self.namespace.contents().await?;
        down::remove(&self.namespace, plan::obsolete(&contents, &[], &[]), self.args.timeout).await
    }

    async fn wait(&self, goal: Goal, timeout: Option<Duration>) -> anyhow::Result<()> {
        let Selection { project, services } = &self.selection;
        wait::until(&self.namespace, &wait::goals(Some(project), services, goal), timeout).await?;
        wait::for_ports(&self.namespace, services, goal).await
    }

    async fn finish(&self, updates: &mut [Update<'_>]) -> anyhow::Result<u8> {
        let (args, before) = (self.args, &self.survey.snapshot);
        let goals = wait::goals(Some(&self.selection.project), &self.selection.services, Goal::Healthy);
        let start = Instant::now();
        let left = || lifecycle::seconds(args.wait.wait_timeout).map(|it| it.saturating_sub(start.elapsed()));
        if !args.detach && !args.wait.wait {
            updates::follow(&self.namespace, updates, &goals, false, None).await?;
            return attach::run(&self.namespace, &self.selection, before, args, self.session.colour).await;
        }
        if args.adopt {
            return Ok(0);
        }
        let (goal, mut interrupts) =
            (if args.wait.wait { Goal::Healthy } else { Goal::Started }, Interrupts::listen()?);
        let waiting = async {
            updates::follow(&self.namespace, updates, &goals, false, left()).await?;
            let waited = self.wait(goal, lifecycle::seconds(args.wait.wait_timeout)).await;
            // A rollback in the meantime explains a failure, and overrules a success.
            updates::follow(&self.namespace, updates, &goals, args.wait.wait && waited.is_ok(), left()).await?;
            waited
        };
        tokio::select! {
            done = waiting => done.map(|()| 0),
            () = interrupts.next() => bail!("interrupted; the services go on starting"),
        }
    }
}

/// Whether a workload has failed or exited, so that `up` starts it again. A Job that has completed stays.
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

/// Runs `build`.
pub async fn build(session: &Session, args: &Build) -> anyhow::Result<()> {
    let Selection { mut project, mut services } =
        Selection::load(&session.options, &args.services, !args.with_dependencies)?;
    report::warnings(&project.warnings);
    services.retain(|service| project.view().service(service).build().is_some());
    if services.is_empty() {
        report::warn("no selected service has `build`");
        return Ok(());
    }
    for service in &services {
        let build = &mut project.model["services"][service]["build"];
        for (key, _) in [("no_cache", args.no_cache), ("pull", args.pull)].into_iter().filter(|flag| flag.1) {
            build[key] = true.into();
        }
        for entry in &args.build_arg {
            let inherited = || Some((entry.as_str(), project.environment.get(entry)?.as_str()));
            if let Some((name, value)) = entry.split_once('=').or_else(inherited) {
                build["args"][name] = value.into();
            }
        }
    }
    let namespace = Namespace::new(&session.client, &project.name);
    let docker = session.docker(&Survey::read(&namespace).await?.target(&project, &session.data_dir));
    build::images(&session.client, &docker, &project, &services, Policy::Always).await.map(drop)
}
