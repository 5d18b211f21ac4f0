//! Moves a project's services from host paths to verified copies in claims.
//!
//! The files are converted with and without the copies, and only the difference is applied. No other edit is deployed.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use serde_json::{Map, Value, json};

use skein_app::Copies;
use skein_compose::convert::{Conversion, Import, Remembered, default_replication, shown_path};
use skein_compose::load;
use skein_deploy::compose::edits::{self, Remote};
use skein_deploy::compose::import::{Claims, say};
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::plan::{self, Action, Plan};
use skein_deploy::compose::source::{self, Disk};
use skein_deploy::compose::up::Run;
use skein_deploy::compose::wait::{self, Goal};
use skein_deploy::compose::{lifecycle, objects, record, stale, updates, writers};
use skein_io::safe_fs;
use skein_io::task;
use skein_object::replication::PREFIX;
use skein_object::typed::Workload;
use skein_volume_manager::files;

use super::super::adopt::{self, Interrupts};
use super::super::args::Up;
use super::super::session::Session;
use super::super::up;
use super::binds::{self, Root};
use super::gain::Outlook;

/// The time that the services get to start on their copies.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// The host paths of a project on this node, and the objects that change if some become claims.
pub struct Migration<'a> {
    run: Run<'a>,
    roots: Vec<Root>,
    /// The project with the copies. Its objects are the Namespace, the new claims and the changed workloads.
    conversion: Conversion,
    unpinned: Vec<String>,
}

impl<'a> Migration<'a> {
    /// Returns `None` unless this is the directory and the node that the project's host paths come from.
    pub async fn prepare(session: &'a Session, namespace: &Namespace<'_>, up: &'a Up) -> anyhow::Result<Option<Self>> {
        if !is_deployed_from_here(session, namespace).await? {
            return Ok(None);
        }
        let mut run = up::start(session, up).await?;
        let Some(node) = run.target.local_node.clone() else { return Ok(None) };
        let docker = session.docker(&run.target);
        adopt::inspect(&session.client, &docker, &mut run.selection.project, &run.survey.contents, false).await?;
        run.keep_unchanged().await?;
        let before = run.selection.convert(&run.target)?;
        let mut roots = binds::judge(namespace, &docker, &run.selection.project, &before, &node).await;
        run.target.paths_to_copy = accepted(&roots);
        let at_best = run.selection.convert(&run.target)?;
        let outlook =
            Outlook { project: &run.selection.project, conversion: &at_best, survey: &run.survey, node: &node };
        for root in roots.iter_mut().filter(|it| it.verdict.is_ok()) {
            if let Some(obstacle) = outlook.obstacle(root) {
                root.verdict = Err(anyhow!("a volume would buy no failover, since {obstacle}"));
            }
        }
        run.target.paths_to_copy = accepted(&roots);
        let mut conversion = run.selection.convert(&run.target)?;
        conversion.imports.retain(|import| !before.imports.contains(import));
        for root in roots.iter().filter(|it| it.verdict.is_ok()) {
            let (shown, is_new) = (&root.shown, conversion.imports.iter().any(|it| it.source == root.path));
            ensure!(is_new, "{shown:?} has an older claim, which `agent volume ls` lists: delete that first");
        }
        conversion.claims.iter_mut().for_each(|claim| claim.node = Some(node.clone()));
        conversion.objects.retain(|object| match objects::is_workload(object) {
            true => !before.objects.contains(object) && deployed(&run, object).is_some(),
            false => !before.objects.contains(object) || objects::kind(object) == objects::NAMESPACE.1,
        });
        check_unedited(&run, &before, &conversion).await?;
        let freed =
            conversion.services.iter().filter(|(name, it)| it.node.is_none() && before.services[*name].node.is_some());
        let unpinned = freed.map(|(_, it)| it.workload.clone()).collect();
        Ok(Some(Self { run, roots, conversion, unpinned }))
    }

    pub fn has_work(&self) -> bool {
        !self.conversion.imports.is_empty()
    }

    /// Describes the copies for the server's plan.
    pub fn copies(&self) -> Copies {
        let copied = self.roots.iter().filter(|root| root.verdict.is_ok());
        let paths = copied.map(|root| (root.shown.clone(), root.workloads.iter().cloned().collect())).collect();
        let annotations = default_replication(&self.run.selection.project);
        Copies { node: self.run.target.local_node.clone(), paths, annotations, unpinned: self.unpinned.clone() }
    }

    /// Adds the fate of each host path to the server's plan.
    pub fn describe(&self, plan: &mut skein_app::Plan) {
        let mut effects = Vec::new();
        for Root { shown, workloads, verdict, .. } in &self.roots {
            let users = Vec::from_iter(workloads.iter().cloned()).join(", ");
            match verdict {
                Ok(bytes) => effects.push(format!(
                    "{shown} ({}) is copied into a volume and verified. Stopped meanwhile: {users}.",
                    indicatif::BinaryBytes(*bytes)
                )),
                Err(reason) => plan.warnings.push(format!("{shown} stays a host path of {users}: {reason:#}.")),
            }
        }
        if self.has_work() {
            effects.push(format!("These services start again: {}.", self.services().join(", ")));
            let cost = "The originals stay, but no longer get the app's writes; a note beside each says so. The app sees \
                        your edits there after `agent compose up` or `restart`, but not after a reload.";
            plan.warnings.push(cost.into());
        }
        if self.conversion.objects.iter().any(updates::rolls_back) {
            let cost = "This counts as an update. Rolling it back returns to the originals, without the later writes.";
            plan.warnings.push(cost.into());
        }
        plan.effects.splice(..0, effects);
    }

    /// Copies the paths, gives them the replicas of `protection`, and starts the services on them.
    pub async fn run(&self, protection: &skein_app::Plan) -> anyhow::Result<()> {
        let Run { namespace, survey, target, selection, .. } = &self.run;
        let plan = Plan { steps: plan::check(namespace, survey, &self.conversion.objects).await?, ..Plan::default() };
        let mut updates = updates::survey(namespace, &plan).await?;
        let mut remembered = target.protection.clone();
        remembered.paths.extend(target.paths_to_copy.iter().cloned());
        record::write(namespace, record::PROTECTION, &serde_json::to_value(remembered)?).await?;
        let mut interrupts = Interrupts::listen()?;
        let copied = tokio::select! {
            copied = self.copy(protection) => copied,
            () = interrupts.next() => Err(anyhow!("interrupted")),
        };
        if let Err(error) = copied {
            self.undo()
                .await
                .with_context(|| format!("{error:#}; the services stay stopped until `agent compose up`"))?;
            return Err(error.context("the services are back on their host paths"));
        }
        stale::mark(&self.run, &self.conversion).await;
        let host_paths = target.remember(&selection.project, &self.conversion);
        self.run.apply(&plan, &host_paths).await.context("the copies are complete: run `agent compose up`")?;
        // A signal's handler is never removed.
        task::spawn(async move {
            interrupts.next().await;
            std::process::exit(130)
        });
        let goals = wait::goals(Some(&selection.project), &self.services(), Goal::Started);
        let started = async {
            updates::follow(namespace, &mut updates, &goals, false, Some(START_TIMEOUT)).await?;
            wait::until(namespace, &goals, Some(START_TIMEOUT)).await
        }
        .await;
        // A service that has not started yet will do so on the copies.
        let dropped = self.drop_revisions().await;
        started.and(dropped)
    }

    /// Deletes the revisions that a rollback would start on a stale original. A watched update still needs its own.
    async fn drop_revisions(&self) -> anyhow::Result<()> {
        let changed = self.conversion.objects.iter().filter(|object| !updates::rolls_back(object));
        let owners = Vec::from_iter(changed.filter_map(|object| deployed(&self.run, object)).map(objects::uid));
        for revision in &self.run.survey.snapshot.revisions {
            let is_stale = |import: &Import| writers::mounts(objects::template(revision), &import.source);
            if objects::owner(revision).is_some_and(|uid| owners.contains(&uid))
                && self.conversion.imports.iter().any(is_stale)
            {
                self.run.namespace.delete(revision, None).await?;
            }
        }
        Ok(())
    }

    async fn copy(&self, protection: &skein_app::Plan) -> anyhow::Result<()> {
        let (claims, imports) = (self.claims(), &self.conversion.imports);
        for Import { claim, .. } in imports {
            claims.reserve(claim, "directory", json!({})).await?;
        }
        for Import { claim, source } in imports {
            writers::stop(&claims, source).await?;
            edits::import(&claims, claim, source).await?;
            verify(&claims, claim, source).await.with_context(|| format!("failed to verify the copy of {source:?}"))?;
            let stored = claims.client.get(&claims.path(claim)).await?;
            let settings = protection.volume_settings.get(&shown_path(&self.run.selection.project, source));
            let named = settings.into_iter().flatten().map(|(key, value)| (format!("{PREFIX}{key}"), json!(value)));
            let annotations = Map::from_iter(named);
            self.run.namespace.patch(&stored, &json!({"metadata": {"annotations": annotations}})).await?;
        }
        Ok(())
    }

    /// Deletes the copies, which are stale as soon as a writer runs, and only then starts the writers.
    async fn undo(&self) -> anyhow::Result<()> {
        let (claims, namespace) = (self.claims(), &self.run.namespace);
        for Import { claim, .. } in &self.conversion.imports {
            if let Some(stored) = claims.client.find(&claims.path(claim)).await? {
                lifecycle::vacate(namespace, &stored).await?;
            }
        }
        for workload in self.conversion.objects.iter().filter_map(|object| deployed(&self.run, object)) {
            if let Some(replicas) = Workload::of(workload).spec().replicas() {
                let replicas = replicas.max(objects::is_asleep(workload).into());
                namespace.patch(workload, &json!({"spec": {"replicas": replicas}})).await?;
            }
        }
        Ok(())
    }

    fn claims(&self) -> Claims<'_> {
        Claims { client: self.run.namespace.client, conversion: &self.conversion }
    }

    fn services(&self) -> Vec<String> {
        self.conversion.objects.iter().flat_map(objects::members).map(|member| member.1).collect()
    }
}

fn accepted(roots: &[Root]) -> BTreeSet<String> {
    roots.iter().filter(|it| it.verdict.is_ok()).map(|it| it.shown.clone()).collect()
}

async fn is_deployed_from_here(session: &Session, namespace: &Namespace<'_>) -> anyhow::Result<bool> {
    let remembered = record::read(&namespace.contents().await?, record::HOST_PATHS);
    let mounts = source::entries(&remembered).flat_map(|(_, entry)| Remembered::of(entry).mounts().iter());
    let paths = Vec::from_iter(mounts.filter_map(|(_, it)| it.written().strip_prefix("./").zip(it.path())));
    if paths.is_empty() || session.options.files.is_empty() && !load::has_file(&session.options, &Disk) {
        return Ok(false);
    }
    let dir = source::load(&session.options, &[], false)?.dir;
    Ok(paths.iter().any(|(written, path)| dir.join(written) == Path::new(path)))
}

fn deployed<'r>(run: &'r Run<'_>, workload: &Value) -> Option<&'r Value> {
    let mut all = run.survey.snapshot.workloads.iter().filter(|_| objects::is_workload(workload));
    all.find(|it| objects::name(it) == objects::name(workload))
}

/// Fails unless the workloads that change run exactly as the files say.
async fn check_unedited(run: &Run<'_>, before: &Conversion, after: &Conversion) -> anyhow::Result<()> {
    let changes = |it: &&Value| objects::is_workload(it) && after.objects.iter().any(|new| objects::is_same(it, new));
    let workloads = Vec::from_iter(before.objects.iter().filter(changes).cloned());
    let mut steps = plan::check(&run.namespace, &run.survey, &workloads).await?;
    steps.retain(|step| step.action != Action::Keep || step.existing.is_some_and(objects::is_stopped));
    let names = Vec::from_iter(steps.iter().flat_map(|step| objects::members(step.wanted)).map(|member| member.1));
    ensure!(
        names.is_empty(),
        "these services do not run as the files say, and a restart would deploy that: {}. Run `agent compose up -d` \
         first, or pass the flags that it had",
        names.join(", ")
    );
    Ok(())
}

/// Reads the original and the copy again. This also finds a program of the host that has written meanwhile.
async fn verify(claims: &Claims<'_>, claim: &str, source: &Path) -> anyhow::Result<()> {
    let file = source.parent().zip(source.file_name().and_then(|name| name.to_str())).filter(|_| source.is_file());
    let (dir, top) = file.unwrap_or((source, "."));
    let copy = Remote::open(claims, claim).await?.tree(top).await?;
    let original = files::of_tree(&safe_fs::open_root(dir)?, Path::new(top))?;
    ensure!(copy == original, "it differs from the original, to which another program may be writing");
    say(&format!("verified claim {claim}"));
    Ok(())
}
