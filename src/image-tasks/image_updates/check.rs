//! Finds the release that each followed container runs and the newest one, and records them on the workload.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use skein_base::features::Feature;
use skein_host::clock;
use skein_image_transfer::{UpdateStep, canonical};
use skein_io::task;
use skein_kubelet::pull_secrets;
use skein_object::{Key, NoteType, keys, kinds, typed};
use skein_runtime::docker::{RegistrySettings, Source, normalize_image};
use skein_state::storage::{items, text};
use skein_state::store::Entry;
use skein_update_policy::images::{
    Answer, Container, Dates, Reference, Release, Search, State, Step, Track, Workload, rows,
};

use super::Updater;
use super::registries::{Failure, Holds, Registries};

/// Maximum number of checks at a time, each of another namespace.
pub const MAX_CHECKS: usize = 8;
/// Maximum time for the check of one workload, which delays the others of its namespace.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for a node to name an image's digests.
pub const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a check that could not be recorded, and so is due again.
pub const WRITE_BACKOFF: Duration = Duration::from_secs(60);

/// The result for one container. The baseline and the dates count even if the check fails.
struct Outcome {
    container: Container,
    baseline: Option<Release>,
    dates: Dates,
    answer: Result<Answer, Failure>,
}

/// The check of one workload.
struct Check<'a, 'b> {
    updater: &'a Updater,
    registries: &'a mut Registries<'b>,
    workload: &'a Workload,
    pods: Vec<Arc<Entry>>,
}

/// Checks the workloads that are due, for as long as this node has any to follow. Each namespace has its own rounds.
pub async fn run(updater: &Updater) -> Option<()> {
    let turns = &Semaphore::new(MAX_CHECKS);
    let holds = Holds::default();
    // A namespace has `None` while its round runs.
    let mut namespaces = BTreeMap::<String, Option<Registries<'_>>>::new();
    let mut rounds = FuturesUnordered::new();
    loop {
        let (entries, seen) = updater.followed()?;
        let followed = due_by_namespace(entries, offset(updater));
        namespaces.retain(|name, idle| idle.is_none() || followed.contains_key(name));
        for (name, due) in followed {
            let idle =
                namespaces.entry(name.clone()).or_insert_with(|| Some(Registries::new(updater, &holds, name.clone())));
            let Some(mut registries) = idle.take() else { continue };
            rounds.push(async move {
                round(updater, &mut registries, due, turns).await;
                (name, registries)
            });
        }
        let mut pause = pin!(updater.pause(seen));
        loop {
            tokio::select! {
                () = &mut pause => break,
                Some((name, registries)) = rounds.next() => drop(namespaces.insert(name, Some(registries))),
            }
        }
    }
}

/// Lists the workloads that are due, which may be none, for each namespace of `entries`.
fn due_by_namespace(entries: Vec<Arc<Entry>>, offset: Duration) -> BTreeMap<String, Vec<Arc<Entry>>> {
    let (mut all, now) = (BTreeMap::<_, Vec<_>>::new(), clock::now().wall);
    for entry in entries {
        let due = all.entry(entry.key.namespace.clone()).or_default();
        if Workload::of(entry.value()).is_ok_and(|it| !it.policy.containers.is_empty() && it.is_check_due(now, offset))
        {
            due.push(entry);
        }
    }
    all
}

/// Checks the workloads of one namespace, one after another.
async fn round(updater: &Updater, registries: &mut Registries<'_>, due: Vec<Arc<Entry>>, turns: &Semaphore) {
    let mut is_recorded = true;
    registries.expire();
    for entry in due {
        let _turn = turns.acquire().await;
        let Ok(workload) = Workload::of(entry.value()) else { continue };
        registries.begin(workload.request(keys::UPDATE_CHECK));
        let check = Check { updater, registries, workload: &workload, pods: updater.pods(&entry) };
        let outcomes = Box::pin(check.run()).await;
        registries.trim();
        is_recorded &= record(updater, &entry, &workload, &outcomes).await.is_some()
            || updater.handle.snapshot().by_uid(entry.uid).is_none();
    }
    if !is_recorded {
        sleep(WRITE_BACKOFF).await;
    }
}

/// Returns a duration that all leaders of this cluster share, and that other clusters do not.
fn offset(updater: &Updater) -> Duration {
    let uid = updater.handle.snapshot().get(&Key::cluster(&kinds::NAMESPACE, "kube-system")).map(|entry| entry.uid.0);
    Duration::from_secs(uid.map_or(0, |[.., high, low]| u16::from_be_bytes([high, low]).into()))
}

async fn record(updater: &Updater, entry: &Entry, before: &Workload, outcomes: &[Outcome]) -> Option<()> {
    let now = clock::now().wall;
    let edit = |workload: &mut Workload| {
        for Outcome { container, baseline, dates, answer } in outcomes {
            workload.history_mut(container).set_baseline(baseline.clone());
            let (current, min_age) = (workload.current(container), workload.min_age());
            let history = workload.history_mut(container);
            history.built = dates.clone();
            history.error = answer.as_ref().err().map(|failure| failure.message.clone());
            if let (Ok(answer), Some(current)) = (answer, current) {
                history.observe(&current, answer.clone(), min_age, now);
            }
        }
        workload.status.not_before = outcomes.iter().filter_map(|it| it.answer.as_ref().err()?.not_before).max();
        (workload.status.checked, workload.status.pull_error) = (Some(now), None);
        if workload.request(keys::UPDATE_CHECK) == before.request(keys::UPDATE_CHECK) {
            workload.remove(keys::UPDATE_CHECK);
        }
    };
    updater.edit(entry.uid, &edit).await?;
    let after = updater.handle.snapshot().by_uid(entry.uid)?.value();
    for (old, new) in rows(&before.object, now).into_iter().zip(rows(&after, now)) {
        let (kind, reason, news) = match (new.state, &new.available) {
            (State::Failed, _) => (NoteType::Warning, "UpdateCheckFailed", new.detail),
            (State::Backwards, _) => (NoteType::Warning, "TagMovedBackwards", new.detail),
            (State::OtherForm, _) if old.detail != new.detail => (NoteType::Warning, "UpdateNotFollowed", new.detail),
            (_, Some(release)) if old.available != new.available => {
                (NoteType::Normal, "UpdateAvailable", format!("{release} is available"))
            }
            _ => continue,
        };
        updater.note(entry, kind, reason, format!("Image {:?}: {news}", new.image));
    }
    Some(())
}

impl Check<'_, '_> {
    async fn run(mut self) -> Vec<Outcome> {
        let (files, workload) = (self.updater.files.clone(), self.workload);
        let settings = task::blocking(move || RegistrySettings::load(&files)).await.unwrap_or_default();
        let mut outcomes = Vec::new();
        for container in &workload.policy.containers {
            // Pods that are still starting cannot tell which release they run.
            if !self.pods.is_empty() && workload.current(container).is_some() || workload.is_rolled_out() {
                let answer = Err(format!("the check took more than {CHECK_TIMEOUT:?}").into());
                let (baseline, dates) = (workload.baseline(container), workload.dates(container));
                outcomes.push(Outcome { container: container.clone(), baseline, dates, answer });
            }
        }
        let all = async {
            for Outcome { container, baseline, dates, answer } in &mut outcomes {
                *answer = self.container(container, baseline, dates, &settings).await;
            }
        };
        timeout(CHECK_TIMEOUT, all).await.ok();
        outcomes
    }

    async fn container(
        &mut self,
        container: &Container,
        baseline: &mut Option<Release>,
        dates: &mut Dates,
        settings: &RegistrySettings,
    ) -> Result<Answer, Failure> {
        if container.is_never_pulled || !self.updater.images.pushed(&container.declared).is_empty() {
            *baseline = None;
            return Err("an image that was pushed or is never pulled has no registry to ask".to_owned().into());
        }
        let image = normalize_image(&container.declared).ok_or("the image's name is invalid".to_owned())?;
        let tag = Reference::parse(&image).tag.ok_or("the image's name has no tag to follow".to_owned())?;
        let logins = self.pods.first().map(|pod| pull_secrets::of_pod(&self.updater.handle.snapshot(), pod, &image));
        let sources = settings.sources(&image, &logins.unwrap_or_default());
        let current = match self.workload.pinned(container) {
            Some(pinned) => pinned,
            None => {
                // A pod from before the baseline still pulls the tag, and may have restarted with another release.
                let running = self.running(container, tag, baseline.as_ref(), &sources).await;
                let running = running.or_else(|failure| baseline.clone().ok_or(failure))?;
                baseline.insert(running).clone()
            }
        };
        self.newest(container, &current, dates, &sources).await
    }

    async fn newest(
        &mut self,
        container: &Container,
        current: &Release,
        dates: &mut Dates,
        sources: &[Source],
    ) -> Result<Answer, Failure> {
        let mut tags = match container.track {
            Track::Digest => Vec::new(),
            Track::Range(_) => self.registries.tags(sources).await?,
        };
        let withheld = match &container.track {
            Track::Range(range) if !Feature::Grants.is_enabled(self.updater.handle.trust_state().level) => {
                range.withhold(Reference::parse(&container.declared).tag.unwrap_or_default(), &current.tag, &mut tags)
            }
            Track::Range(_) | Track::Digest => None,
        };
        let mut search = Search::new(self.workload, container, current, &tags, dates, clock::now().wall)?;
        // The list can take megabytes, and the search many round trips.
        drop(tags);
        loop {
            let result = match search.step() {
                Step::Resolve(tag) => self.registries.release(sources, &tag).await.map(|it| search.resolved(it)),
                Step::Date(release) => {
                    self.registries.built(sources, &release, current).await.map(|it| search.dated(&release, it))
                }
                Step::Done(answer) => return Ok(Answer { other_form: answer.other_form.or(withheld), ..answer }),
                Step::Fail(message) => return Err(message.into()),
            };
            if let Err(failure) = result
                && !search.survives_failure()
            {
                return Err(failure);
            }
        }
    }

    /// Asks a node which release its pod runs, since the tag may have moved on.
    async fn running(
        &mut self,
        container: &Container,
        tag: &str,
        known: Option<&Release>,
        sources: &[Source],
    ) -> Result<Release, Failure> {
        let trusted = self.updater.trusted_nodes();
        let run = |pod: &Arc<Entry>| {
            let (node, (started, id)) = (pod.node.clone()?, last_run(pod, container)?);
            Some((trusted.contains(&node), started, node, id))
        };
        let unknown =
            |why: &str| format!("failed to learn the running digest: {why}; add it to the image as :TAG@DIGEST");
        let (is_trusted, _, node, id) =
            self.pods.iter().filter_map(run).max().ok_or_else(|| unknown("no pod runs the image"))?;
        let names = self.updater.images.step_on(&node, UpdateStep::Digests(id), INSPECT_TIMEOUT).await;
        let names = names.map_err(|error| format!("failed to ask node {node:?} for the running digest: {error}"))?;
        let repository = |image: &str| canonical(Reference::parse(image).repository);
        let own = names.iter().filter(|name| sources.iter().any(|it| repository(&it.reference) == repository(name)));
        let releases: Vec<_> = own.filter_map(|name| Release::new(tag, Reference::parse(name).digest?)).collect();
        if let Some(known) = known.filter(|known| releases.contains(known)) {
            return Ok(known.clone());
        }
        releases.iter().for_each(|release| self.registries.forget_others(release));
        // A worker's word alone must not decide what other nodes run, or let a release skip its minimum age.
        if !is_trusted {
            let tagged = self.registries.release(sources, tag).await?;
            let confirmed = (known.is_none() && releases.contains(&tagged)).then_some(tagged);
            return Ok(confirmed.ok_or_else(|| unknown("only workers run the image, and its tag has moved"))?);
        }
        // Each digest that Docker lists was once the tag's, so the baseline does not depend on the registry.
        let release = if self.runs_podman(&node) {
            self.registries.tagged_among(sources, &releases).await?
        } else {
            releases.last().cloned()
        };
        Ok(release.ok_or_else(|| unknown(&format!("the image on node {node:?} is not from its registry")))?)
    }

    fn runs_podman(&self, node: &str) -> bool {
        self.updater.handle.snapshot().get(&Key::cluster(&kinds::NODE, node)).is_some_and(|node| {
            typed::Node::of(&node.value()).status().node_info().container_runtime_version().starts_with("podman://")
        })
    }
}

/// Returns the start time and the image ID of a pod's container, if that has the declared image.
fn last_run(pod: &Entry, container: &Container) -> Option<(String, String)> {
    let pod = pod.value();
    let named = |part: &str, lists: [&str; 2]| {
        lists.into_iter().flat_map(|list| items(&pod[part][list])).find(|it| it["name"] == container.name)
    };
    named("spec", ["containers", "initContainers"]).filter(|spec| spec["image"] == container.declared)?;
    let status = named("status", ["containerStatuses", "initContainerStatuses"])?;
    let id = status["imageID"].as_str().filter(|id| !id.is_empty())?;
    Some((text(&status["state"]["running"]["startedAt"]).into(), id.into()))
}
