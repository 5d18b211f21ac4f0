//! Compares the images of Compose services that follow none with their registries, on request or daily.
//!
//! It writes only a [`Survey`], and asks no registry about an image that did not come from it.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use skein_base::features::Feature;
use skein_base::ids::Revision;
use skein_host::clock;
use skein_image_transfer::{UpdateStep, canonical};
use skein_io::task;
use skein_kubelet::pull_secrets;
use skein_object::typed::{Node, Pod};
use skein_object::{Key, keys, kinds};
use skein_runtime::docker::{RegistrySettings, Source, normalize_image};
use skein_state::store::{Entry, Snapshot};
use skein_topology::settings::{self, Setting};
use skein_update_policy::images::adopted::{self, Pushed};
use skein_update_policy::images::identity::Identity;
use skein_update_policy::images::survey::{self, Sighting, Subject, Survey};
use skein_update_policy::images::{KINDS, Reference, Workload};

use super::check::{CHECK_TIMEOUT, INSPECT_TIMEOUT, MAX_CHECKS, WRITE_BACKOFF};
use super::registries::{Failure, Holds, Registries};
use super::{BATCH_DELAY, POLL_INTERVAL, Updater};

/// The pause between two looks for daily checks that are due.
const DAILY_POLL_INTERVAL: Duration = Duration::from_mins(5);

/// The check of one workload.
struct Check<'a, 'b> {
    updater: &'a Updater,
    registries: &'a mut Registries<'b>,
    settings: &'a RegistrySettings,
    pods: Vec<Arc<Entry>>,
    before: Survey,
}

/// An image that a pod runs.
struct Running {
    node: String,
    /// Docker's ID.
    id: String,
    /// That ID, and all digests that are known for it.
    names: Vec<String>,
}

/// Makes the surveys that are due whenever this node leads. Each namespace has its own rounds.
pub async fn run(updater: &Updater) -> Option<()> {
    let turns = &Semaphore::new(MAX_CHECKS);
    let holds = &Holds::default();
    let mut busy = BTreeSet::new();
    let mut rounds = FuturesUnordered::new();
    loop {
        let view = updater.handle.snapshot();
        let seen = view.revision();
        let is_daily = is_daily(&view);
        let leads = updater.leads(&view) && Feature::ImageSurveys.is_enabled(updater.handle.trust_state().level);
        let due = due_by_namespace(&view, is_daily && leads);
        drop(view);
        // The leader may fail before it has answered. Without a request or the setting, no timer runs.
        let limit = if due.is_empty() { is_daily.then_some(DAILY_POLL_INTERVAL) } else { Some(POLL_INTERVAL) };
        for (namespace, entries) in due {
            if leads && busy.insert(namespace.clone()) {
                rounds.push(async move {
                    Box::pin(round(updater, holds, &namespace, entries, turns)).await;
                    namespace
                });
            }
        }
        let mut pause = pin!(pause(updater, seen, is_daily, limit));
        loop {
            tokio::select! {
                outcome = &mut pause => break outcome?,
                Some(namespace) = rounds.next() => { busy.remove(&namespace); }
            }
        }
    }
}

fn is_daily(view: &Snapshot) -> bool {
    let setting = Setting::CheckUpdates;
    let namespace = view.get(&Key::cluster(&kinds::NAMESPACE, settings::NAMESPACE));
    let namespace = namespace.filter(|it| it.mentions(setting.annotation())).map(|it| it.value());
    namespace.is_some_and(|it| setting.stored(&it).is_some_and(|value| setting.parse(value).as_deref() == Ok("daily")))
}

fn due_by_namespace(view: &Snapshot, is_daily: bool) -> BTreeMap<String, Vec<Arc<Entry>>> {
    let now = clock::now().wall;
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for entry in KINDS.into_iter().flat_map(|kind| view.list(kind, None)).filter(|it| !it.terminating) {
        let may_be_due = entry.mentions(keys::IMAGE_CHECK) || is_daily && entry.mentions(keys::COMPOSE_SERVICES);
        if may_be_due && Workload::of(entry.value()).is_ok_and(|it| survey::is_due(&it, is_daily, now)) {
            all.entry(entry.key.namespace.clone()).or_default().push(Arc::clone(entry));
        }
    }
    all
}

/// Waits for a request or a change of the setting, or for `limit`. Returns `None` when the event loop stops.
async fn pause(updater: &Updater, mut seen: Revision, was_daily: bool, limit: Option<Duration>) -> Option<()> {
    let is_request = |entry: &Entry| {
        entry.mentions(keys::IMAGE_CHECK)
            && skein_update_policy::annotation::get(&entry.value(), keys::IMAGE_CHECK).is_some()
    };
    let has_changed = |view: &Snapshot| {
        let last = std::mem::replace(&mut seen, view.revision());
        view.last_change(&kinds::NAMESPACE) > last && is_daily(view) != was_daily
            || KINDS.into_iter().filter(|kind| view.last_change(kind) > last).any(|kind| {
                let Ok(mut events) = view.events_since(kind, last) else { return true };
                events.any(|event| event.new.as_deref().is_some_and(is_request))
            })
    };
    let changed = updater.handle.wait_until(has_changed);
    let is_running = match limit {
        Some(limit) => !matches!(timeout(limit, changed).await, Ok(None)),
        None => changed.await.is_some(),
    };
    sleep(BATCH_DELAY).await;
    is_running.then_some(())
}

/// Checks the workloads of one namespace, one after another.
async fn round(updater: &Updater, holds: &Holds, namespace: &str, due: Vec<Arc<Entry>>, turns: &Semaphore) {
    let files = updater.files.clone();
    let settings = task::blocking(move || RegistrySettings::load(&files)).await.unwrap_or_default();
    let mut registries = Registries::new(updater, holds, namespace.to_owned());
    let mut is_recorded = true;
    for entry in due {
        let _turn = turns.acquire().await;
        let Ok(before) = Workload::of(entry.value()) else { continue };
        let mut check = Check {
            updater,
            registries: &mut registries,
            settings: &settings,
            pods: updater.pods(&entry),
            before: Survey::of(&before.object),
        };
        let mut images = Vec::new();
        for subject in survey::subjects(&before.object) {
            if subject.exemption.is_none() {
                images.push(check.sight(subject).await);
            }
        }
        let now = clock::now().wall;
        let edit = |workload: &mut Workload| {
            survey::record(workload, images.clone(), now);
            if workload.request(keys::IMAGE_CHECK) == before.request(keys::IMAGE_CHECK) {
                workload.remove(keys::IMAGE_CHECK);
            }
        };
        is_recorded &=
            updater.edit(entry.uid, &edit).await.is_some() || updater.handle.snapshot().by_uid(entry.uid).is_none();
    }
    if !is_recorded {
        sleep(WRITE_BACKOFF).await;
    }
}

impl Check<'_, '_> {
    async fn sight(&mut self, Subject { container, declared, chosen, .. }: Subject) -> Sighting {
        let mut sighting = Sighting { container, declared, chosen, ..Sighting::default() };
        let outcome = timeout(CHECK_TIMEOUT, self.compare(&mut sighting)).await;
        sighting.error = match outcome {
            Ok(Ok(())) => None,
            Ok(Err(failure)) if failure.is_denied => {
                Some("its registry lacks the image, or wants a login that the cluster's leader lacks".to_owned())
            }
            Ok(Err(failure)) => Some(failure.message),
            Err(_) => Some(format!("the check took more than {CHECK_TIMEOUT:?}")),
        };
        sighting
    }

    async fn compare(&mut self, sighting: &mut Sighting) -> Result<(), Failure> {
        let image = normalize_image(&sighting.declared).ok_or("the image's name is invalid".to_owned())?;
        let Reference { tag, digest, .. } = Reference::parse(&sighting.declared);
        let pushed = adopted::pushed(&self.updater.handle.snapshot(), &image);
        let mut running = running(&self.pods, sighting);
        if pushed == Some(Pushed::Otherwise) || running.is_empty() {
            let reason = if running.is_empty() { "it does not run" } else { "its image was built or pushed" };
            sighting.skipped = Some(reason.to_owned());
            return Ok(());
        }
        let logins = pull_secrets::of_pod(&self.updater.handle.snapshot(), &self.pods[0], &image);
        let sources = self.settings.sources(&image, &logins);
        let mut is_pulled = pushed.is_some() || digest.is_some();
        for Running { node, id, names } in &mut running {
            let digests = digests_on(self.updater, node, id, &sources).await?;
            // Docker may forget an image's digests when its tag moves, and then the tag's new image tells.
            is_pulled =
                is_pulled || !digests.is_empty() || !digests_on(self.updater, node, &image, &sources).await?.is_empty();
            names.extend(digests);
            names.extend(digest.map(str::to_owned));
        }
        if !is_pulled {
            sighting.skipped = Some("its image was built or loaded, not pulled".to_owned());
            return Ok(());
        }
        let newest = self.registries.release(&sources, tag.unwrap_or("latest")).await?;
        running.retain(|it| !it.names.contains(&newest.digest));
        if running.is_empty() {
            return Ok(());
        }
        // The index also changes for another architecture's sake, and a copy from another node has no digest of it.
        let known = self.before.find(&sighting.container, &sighting.declared);
        let known = known.filter(|it| it.newer.as_ref() == Some(&newest)).map(|it| it.builds.clone());
        sighting.builds = known.unwrap_or_default();
        if sighting.builds.is_empty() {
            for architecture in self.architectures(&running) {
                let builds = self.registries.builds(&sources, &newest, &architecture).await?;
                sighting.builds.extend(builds);
            }
        }
        running.retain(|it| !it.names.iter().any(|name| sighting.builds.contains(name)));
        sighting.newer = (!running.is_empty()).then_some(newest);
        Ok(())
    }

    fn architectures(&self, running: &[Running]) -> BTreeSet<String> {
        let view = self.updater.handle.snapshot();
        let nodes = running.iter().filter_map(|it| view.get(&Key::cluster(&kinds::NODE, it.node.as_str())));
        nodes.map(|node| Node::of(&node.value()).status().node_info().architecture().to_owned()).collect()
    }
}

/// Asks `node` for the digests that an image, by its ID or its name, has in one of `sources`.
async fn digests_on(updater: &Updater, node: &str, image: &str, sources: &[Source]) -> Result<Vec<String>, Failure> {
    let names = updater.images.step_on(node, UpdateStep::Digests(image.to_owned()), INSPECT_TIMEOUT).await;
    let names = names.map_err(|error| format!("failed to ask {node} for the running image: {error}"))?;
    let repository = |image: &str| canonical(Reference::parse(image).repository);
    let own = names.iter().filter(|name| sources.iter().any(|it| repository(&it.reference) == repository(name)));
    Ok(own.filter_map(|name| Reference::parse(name).digest).map(str::to_owned).collect())
}

/// Lists the images that a container runs under its declared name, once for each node.
fn running(pods: &[Arc<Entry>], Sighting { container, declared, .. }: &Sighting) -> Vec<Running> {
    let mut all = Vec::<Running>::new();
    for entry in pods {
        let object = entry.value();
        let pod = Pod::of(&object);
        let is_declared = pod.spec().containers().any(|it| it.name() == container && it.image() == declared);
        let status = pod.status().container_statuses().find(|it| it.name() == container);
        let id = status.map(|it| it.image_id()).filter(|id| is_declared && !id.is_empty());
        let Some((node, id)) = entry.node.clone().zip(id) else { continue };
        if !all.iter().any(|it| it.node == node && it.id == id) {
            let names = Identity::of(pod, id).names(id).map(str::to_owned).collect();
            all.push(Running { node, id: id.to_owned(), names });
        }
    }
    all
}
