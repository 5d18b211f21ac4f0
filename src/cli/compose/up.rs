//! `agent compose up` and `build`.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use futures_util::future::join_all;
use serde_json::Value;

use skein_app::loss::Consent;
use skein_backup_policy::drill::rehearsal;
use skein_compose::convert::Conversion;
use skein_compose::load::Options;
use skein_compose::remembered::Origin;
use skein_deploy::compose::changes::Changes;
use skein_deploy::compose::edits::Edits;
use skein_deploy::compose::import::Claims;
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::one_off::OneOff;
use skein_deploy::compose::rehearsal::{has_app, verify_images};
use skein_deploy::compose::selection::Selection;
use skein_deploy::compose::sequence::{Frontend, Proposal, Subject};
use skein_deploy::compose::stakes;
use skein_deploy::compose::target::Survey;
use skein_deploy::compose::up::{Flags, Run};
use skein_deploy::compose::updates::{self, Update};
use skein_deploy::compose::wait::{self, Goal};
use skein_deploy::compose::{down, lifecycle, plan, pull, remember, report};
use skein_pki::node_dir;
use skein_runtime::docker::local::LocalDocker;

use super::adopt::group::Group;
use super::adopt::{self, Adoption, Site, neighbours, pins};
use super::args::{Build, Up, Wait};
use super::attach::{self, Interrupts};
use super::build::{self, Policy};
use super::rehearse::{self, Rehearsed};
use super::session::{Session, local_node};
use super::summary;
use crate::prompt;

/// The feature level from which all nodes heed what a conversion puts in annotations.
const REQUIRED_LEVEL: u32 = 9;

/// The time that an adopted project gets to become healthy, without `--wait-timeout`.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(300);

/// A failover has no command that could say this, so a project's first `up` does.
const NEW_CONTAINERS: &str = "note: keep data in volumes or mounted folders. Unlike with Docker, \
                              a service gets a new container after `stop` or `restart`, and on another machine";

/// Runs `up`, and returns its exit code.
pub async fn run(session: &Session, args: &Up) -> anyhow::Result<u8> {
    if args.with.is_empty() {
        up(session, &session.options, args, None).await
    } else {
        up_together(session, args).await
    }
}

/// Adopts the project and those of `--with`.
async fn up_together(session: &Session, args: &Up) -> anyhow::Result<u8> {
    ensure!(!is_attached(args), "--with needs -d or --wait, since it starts several projects");
    let first = start(session, args).await?;
    let docker = session.docker(&first.target);
    let mut names = vec![first.namespace.project.clone()];
    let mut all = vec![session.options.clone()];
    for name in &args.with {
        if !names.contains(name) {
            all.push(neighbours::options(&docker, name, &session.options).await?);
            names.push(name.clone());
        }
    }
    let group = &Group::new(names);
    let wait = Wait { wait: args.wait.wait, wait_timeout: args.wait.wait_timeout };
    let others = &Up { adopt: true, detach: true, wait, timeout: args.timeout, yes: args.yes, ..Up::default() };
    let adopt = async |(index, options): (usize, &Options)| {
        let name = &group.projects[index];
        let adopted = async {
            if !session.dry_run {
                group.await_turn(index).await?;
            }
            report::progress(&format!("project {name}:"));
            Box::pin(up(session, options, if index == 0 { args } else { others }, Some(group))).await
        };
        adopted.await.inspect_err(|_| group.fail(name)).with_context(|| format!("project {name:?}"))
    };
    if session.dry_run {
        for project in all.iter().enumerate() {
            adopt(project).await?;
        }
        return Ok(0);
    }
    let mut outcomes = join_all(all.iter().enumerate().map(adopt)).await;
    outcomes.swap(0, group.culprit().unwrap_or_default());
    outcomes.into_iter().find(Result::is_err).unwrap_or(Ok(0))
}

async fn up(session: &Session, options: &Options, args: &Up, group: Option<&Group>) -> anyhow::Result<u8> {
    let selection = load(options, args)?;
    let policy = rehearse::policy(args, &selection);
    let is_rehearsed = policy != rehearsal::Policy::Off && !session.dry_run;
    let again =
        is_rehearsed.then(|| Selection { project: selection.project.clone(), services: selection.services.clone() });
    let mut run = start_with(session, selection, args).await?;
    remember::warn_of_source(&run.survey.contents);
    let alone = Group::new(vec![run.namespace.project.clone()]);
    let group = group.unwrap_or(&alone);
    let mut rehearsed = None;
    if let Some(selection) = again.filter(|_| has_app(&run.survey)) {
        report::never_repeat();
        let Command { docker, .. } = Command::new(session, args, &mut run, group).await?;
        let first = rehearsed.insert(Box::pin(rehearse::run(&mut run, &docker, options, args)).await?);
        if let Some(code) = first.conclude(policy) {
            first.discard(&run).await;
            return Ok(code);
        }
        run = start_with(session, selection, args).await?;
    } else if is_rehearsed {
        report::note("there is nothing to rehearse: the project is new");
    } else if policy != rehearsal::Policy::Off {
        report::note("a dry run rehearses nothing, so the real `up` may still refuse an update");
    }
    let mut command = Command { rehearsed: rehearsed.as_ref(), ..Command::new(session, args, &mut run, group).await? };
    command.is_first_up = !has_app(&run.survey);
    let applied = run.up(Subject::Project { origin: Origin::Cli, options }, &mut command).await;
    if let Some(rehearsed) = &rehearsed {
        rehearsed.discard(&run).await;
    }
    if let Some(conversion) = applied?.filter(|_| !is_attached(args)) {
        summarize(&run, &conversion).await;
    }
    Ok(command.exit_code)
}

/// Applies only what `one_off` needs, and does not wait.
pub async fn prepare(session: &Session, args: &Up, one_off: &mut OneOff) -> anyhow::Result<()> {
    let mut run = start(session, args).await?;
    one_off.select(&mut run.selection);
    let alone = Group::new(vec![run.namespace.project.clone()]);
    let mut command = Command::new(session, args, &mut run, &alone).await?;
    run.up(Subject::OneOff(one_off), &mut command).await.map(drop)
}

/// The command's side of an `up`: the caller's Docker and terminal.
struct Command<'a> {
    session: &'a Session,
    args: &'a Up,
    docker: LocalDocker,
    adoption: Adoption,
    group: &'a Group,
    rehearsed: Option<&'a Rehearsed>,
    is_first_up: bool,
    exit_code: u8,
}

impl<'a> Command<'a> {
    async fn new(session: &'a Session, args: &'a Up, run: &mut Run<'_>, group: &'a Group) -> anyhow::Result<Self> {
        let docker = session.docker(&run.target);
        let project = &mut run.selection.project;
        let adoption = adopt::inspect(&session.client, &docker, project, &run.survey.contents, args.adopt).await?;
        adoption.warn_of_neighbours(&docker, group).await?;
        if let Some(ports) = run.target.ipv6.as_mut().filter(|_| args.adopt) {
            for container in adopt::containers::find(&docker, &project.name).await? {
                skein_deploy::compose::ipv6::adopt(ports, container.view());
            }
        }
        Ok(Self { session, args, docker, adoption, group, rehearsed: None, is_first_up: false, exit_code: 0 })
    }
}

impl Frontend for Command<'_> {
    fn check(&self, run: &Run<'_>, _: &Conversion, host_paths: &Value) -> anyhow::Result<()> {
        self.adoption.check_nodes(&run.selection.project, host_paths, run.target.local_node.as_deref())?;
        let level = run.target.local_node.as_ref().and_then(|_| node_dir::level(&self.session.data_dir).ok());
        if let Some(level) = level.filter(|&level| level < REQUIRED_LEVEL) {
            bail!("this needs feature level {REQUIRED_LEVEL} and the cluster's is {level}: upgrade all members first");
        }
        Ok(())
    }

    async fn provide_images(&self, run: &mut Run<'_>, conversion: &Conversion) -> anyhow::Result<()> {
        if self.session.dry_run {
            return Ok(());
        }
        provide_images(run, self.session, self.args, conversion, self.rehearsed).await
    }

    async fn propose(&mut self, proposal: Proposal<'_>) -> anyhow::Result<Option<Consent>> {
        if let Some(rehearsed) = self.rehearsed {
            rehearsed.verify_contents(&proposal).await?;
        }
        if let Some(record) = self.rehearsed.and_then(|it| it.record.as_ref()) {
            verify_images(proposal.run, proposal.claims.conversion, record).await?;
        }
        if !self.session.dry_run {
            let operation = stakes::operation(&proposal.stakes);
            return prompt::consent(operation, &proposal.losses(), self.args.yes > 0).map(Some);
        }
        prompt::show(&proposal.losses());
        self.adoption.show(proposal.claims, &self.docker).await?;
        proposal.changes.edits.iter().for_each(Edits::show);
        proposal.changes.plan.show();
        Ok(None)
    }

    async fn start(
        &self,
        run: &Run<'_>,
        claims: &Claims<'_>,
        _: &Changes<'_>,
        apply: impl AsyncFnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if self.is_first_up {
            report::progress(NEW_CONTAINERS);
        }
        let timeout = lifecycle::seconds(self.args.wait.wait_timeout).or(Some(ADOPTION_TIMEOUT));
        let wait = async || await_goal(run, Goal::Healthy, timeout).await;
        let node = run.target.local_node.as_deref();
        let before = run.survey.namespace.as_ref();
        let site = Site { namespace: &run.namespace, before, docker: &self.docker, node, group: self.group };
        self.adoption.run(&site, claims.conversion, apply, wait, async || undo(run, self.args).await).await
    }

    async fn wait(&mut self, run: &Run<'_>, conversion: &Conversion, updates: &mut [Update<'_>]) -> anyhow::Result<()> {
        if let Some(rehearsed) = self.rehearsed {
            rehearsed.release_signals();
        }
        if is_attached(self.args) {
            summarize(run, conversion).await;
        }
        self.exit_code = finish(run, self.session, self.args, updates).await?;
        Ok(())
    }
}

fn is_attached(args: &Up) -> bool {
    !args.detach && !args.wait.wait
}

async fn summarize(run: &Run<'_>, conversion: &Conversion) {
    summary::after_up(&run.namespace, &run.selection.project, conversion, run.survey.nodes.len() == 1).await;
}

/// Loads the files and reads the cluster.
pub async fn start<'a>(session: &'a Session, args: &Up) -> anyhow::Result<Run<'a>> {
    start_with(session, load(&session.options, args)?, args).await
}

fn load(options: &Options, args: &Up) -> anyhow::Result<Selection> {
    let selection = Selection::load(options, &args.services, args.no_deps)?;
    report::warnings(&selection.project.warnings);
    ensure!(!selection.services.is_empty(), "no service selected: the files have none, or all need a --profile");
    let scaled = args.scale.iter().map(|(service, _)| service);
    for service in scaled.chain(&args.attach).chain(&args.exit_code_from) {
        ensure!(selection.services.contains(service), "no such service among those to start: {service:?}");
    }
    Ok(selection)
}

async fn start_with<'a>(session: &'a Session, selection: Selection, args: &Up) -> anyhow::Result<Run<'a>> {
    let flags = Flags {
        services: args.services.clone(),
        adopt: args.adopt,
        pull: args.pull.clone(),
        force_recreate: args.force_recreate,
        always_recreate_deps: args.always_recreate_deps,
        no_recreate: args.no_recreate,
        remove_orphans: args.remove_orphans,
        scale: args.scale.clone(),
        timeout: args.timeout,
        overwrite: args.overwrite.clone(),
        ..Flags::default()
    };
    let mut run = Run::start(&session.client, selection, flags).await?;
    run.target.local_node = local_node(&run.survey.nodes, &session.data_dir);
    Ok(run)
}

impl Up {
    /// Lists the selected services whose images are pulled again.
    pub(super) fn pulled(&self, Selection { project, services }: &Selection) -> Vec<String> {
        let is_pulled = |service: &&String| {
            let policy = self.pull.as_deref().filter(|&policy| policy != "policy");
            let policy = policy.unwrap_or(project.view().service(service).pull_policy());
            policy == "always" && pull::is_pullable(project, service)
        };
        services.iter().filter(is_pulled).filter(|_| !self.adopt).cloned().collect()
    }

    /// Returns the images to build.
    pub(super) fn build_policy(&self) -> Policy {
        match (self.build, self.no_build) {
            (true, _) => Policy::Always,
            (_, true) => Policy::Never,
            _ => Policy::Missing,
        }
    }
}

/// Pulls, builds and pushes images, and adds their IDs to the target. Those that were `rehearsed` are not built again.
async fn provide_images(
    run: &mut Run<'_>,
    session: &Session,
    args: &Up,
    conversion: &Conversion,
    rehearsed: Option<&Rehearsed>,
) -> anyhow::Result<()> {
    let Selection { project, services } = &run.selection;
    let spec = |service: &String| project.view().service(service);
    let pulled = match rehearsed {
        Some(rehearsed) => rehearsed.pulled(args, &run.selection, conversion),
        None => args.pulled(&run.selection),
    };
    if !pulled.is_empty() || services.iter().any(|service| spec(service).build().is_some()) {
        plan::check(&run.namespace, &run.survey, &conversion.objects).await?;
    }
    let docker = session.docker(&run.target);
    if !pulled.is_empty() {
        let selection = Selection { project: project.clone(), services: pulled };
        pins::pull(&run.namespace, &docker, &run.survey, &selection, conversion, false).await?;
        run.survey = Survey::read(&run.namespace).await?;
        pull::mark_outdated(&run.survey, &mut run.target);
    }
    let ids = match rehearsed {
        Some(rehearsed) => rehearsed.promote(run, &docker).await?,
        None => build::images(run.namespace.client, &docker, project, services, args.build_policy()).await?,
    };
    pull::mark_outdated_without_pods(run, conversion).await?;
    run.follow_pushed_images(conversion).await?;
    run.target.image_ids.extend(ids);
    Ok(())
}

/// Removes everything but the claims and the Namespace, after an adoption has failed.
async fn undo(run: &Run<'_>, args: &Up) -> anyhow::Result<()> {
    let contents = run.namespace.contents().await?;
    down::remove(&run.namespace, plan::obsolete(&contents, &[], &[]), args.timeout).await
}

async fn await_goal(run: &Run<'_>, goal: Goal, timeout: Option<Duration>) -> anyhow::Result<()> {
    let Selection { project, services } = &run.selection;
    wait::until(&run.namespace, &wait::goals(Some(project), services, goal), timeout).await?;
    wait::for_ports(&run.namespace, services, goal).await
}

async fn finish(run: &Run<'_>, session: &Session, args: &Up, updates: &mut [Update<'_>]) -> anyhow::Result<u8> {
    let before = &run.survey.snapshot;
    let goals = wait::goals(Some(&run.selection.project), &run.selection.services, Goal::Healthy);
    let start = Instant::now();
    let left = || lifecycle::seconds(args.wait.wait_timeout).map(|it| it.saturating_sub(start.elapsed()));
    if is_attached(args) {
        updates::follow(&run.namespace, updates, &goals, false, None).await?;
        return attach::run(&run.namespace, &run.selection, before, args, session.colour).await;
    }
    if args.adopt {
        return Ok(0);
    }
    let (goal, mut interrupts) = (if args.wait.wait { Goal::Healthy } else { Goal::Started }, Interrupts::listen()?);
    let waiting = async {
        updates::follow(&run.namespace, updates, &goals, false, left()).await?;
        let waited = await_goal(run, goal, lifecycle::seconds(args.wait.wait_timeout)).await;
        // A rollback in the meantime explains a failure, and overrules a success.
        updates::follow(&run.namespace, updates, &goals, args.wait.wait && waited.is_ok(), left()).await?;
        waited
    };
    tokio::select! {
        done = waiting => done.map(|()| 0),
        () = interrupts.next() => bail!("interrupted; the services go on starting"),
    }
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
    let survey = Survey::read(&namespace).await?;
    let docker = session.docker(&survey.target(&project, local_node(&survey.nodes, &session.data_dir)));
    build::images(&session.client, &docker, &project, &services, Policy::Always).await.map(drop)
}
