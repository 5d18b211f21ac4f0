//! Follows the logs of all containers of a workload, as pods come, restart and go. The script merges lines by time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt as _;
use hyper::Request;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use skein_api::{Access, Body, Caller, now};
use skein_app::{App, Scope, Source};
use skein_base::ids::Uid;
use skein_base::order::Order as _;
use skein_object::selector::Selector;
use skein_object::typed::{ContainerStatus, Pod};
use skein_object::{Key, kinds};
use skein_state::store::{Entry, Snapshot};

use super::backend::{Backend, Failure, field, lock, object_path};
use super::ended_logs::EarlierLogs;
use super::log_lines::LineSplitter;
use super::services::{members, replica_suffix};
use super::streams::Events;
use super::viewer::Viewer;

/// Maximum number of containers followed for one view.
const MAX_CONTAINERS: usize = 100;
/// Number of past lines read for a view, shared between its containers.
const TAIL_LINES: usize = 2_000;
/// The same for a search.
const SEARCH_LINES: usize = 200_000;
/// Maximum number of lines in one event.
const MAX_BATCH_LINES: usize = 500;
/// Minimum interval between events, which bounds the work of a browser that shows a flooding log.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval between looks for new pods.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between a change of the pods and the next look for the logs of ended containers.
const ENDED_LOG_DELAY: Duration = Duration::from_secs(2);
/// Delays before a broken log of a running container is opened again: the first, and the longest.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

/// The start of a parameter `object` that names an app. No kind has a colon in its name.
pub const APP_PREFIX: &str = "app:";

/// The ids of the containers whose logs a view has read or passed over.
pub type Seen = Arc<Mutex<BTreeSet<String>>>;

/// The owner of the pods whose logs are shown.
enum Subject {
    Object(Key),
    App(App),
}

/// The containers that a view shows, and their names in it.
#[derive(Clone, Default)]
pub struct Sources {
    /// The only service to show; empty for all.
    chosen: String,
    /// The service of each container, if the view is that of a Compose project.
    services: Option<BTreeMap<String, String>>,
}

impl Sources {
    fn of_app(scope: &Scope<'_>, app: &App, chosen: String) -> Self {
        let all = app.workloads(scope).into_iter().flat_map(|it| members(&it.value()));
        let named = all.filter_map(|it| Some((it.container?, it.service)));
        Self { chosen, services: (app.source == Source::Compose).then(|| named.collect()) }
    }

    fn workloads<'a>(&self, scope: &Scope<'a>, app: &App) -> Vec<&'a Arc<Entry>> {
        let mut all = app.workloads(scope);
        all.retain(|it| self.chosen.is_empty() || members(&it.value()).iter().any(|it| it.service == self.chosen));
        all
    }

    /// Returns whether a container of the chosen workloads is shown. It may be another service's on the same network.
    pub fn shows(&self, container: &str) -> bool {
        let service = self.services.as_ref().and_then(|all| all.get(container));
        self.chosen.is_empty() || service.is_none_or(|it| *it == self.chosen)
    }

    /// Returns the name of a container in Compose's words, or `None` for other apps.
    pub fn service<'a>(&'a self, container: &'a str) -> Option<&'a str> {
        Some(self.services.as_ref()?.get(container).map_or(container, String::as_str))
    }
}

/// The logs of one object or app.
pub struct LogView {
    viewer: Viewer,
    subject: Subject,
    sources: Sources,
    seen: Seen,
    /// The text that lines must contain, in lower case.
    search: String,
    is_previous: bool,
}

impl LogView {
    /// Reads the parameters `object`, `namespace`, `service`, `q` and `previous`, and checks that the user may find the pods.
    pub fn new(viewer: Viewer, query: &str) -> Result<Self, Failure> {
        let (object, namespace) = (field(query, "object"), field(query, "namespace"));
        let subject = match object.strip_prefix(APP_PREFIX) {
            Some(name) => Subject::App(viewer.app(name, &namespace)?),
            None => Subject::Object(viewer.resolve(&object, &namespace)?),
        };
        let (search, is_previous) = (field(query, "q").to_lowercase(), !field(query, "previous").is_empty());
        let sources = match &subject {
            Subject::App(app) => viewer.with_scope(|scope| Sources::of_app(scope, app, field(query, "service"))),
            Subject::Object(_) => Sources::default(),
        };
        let view = Self { viewer, subject, sources, seen: Seen::default(), search, is_previous };
        view.pods().map(|_| view)
    }

    /// Sends batches of `[microseconds, source, text, is a notice]`, and the number of containers, until it is dropped.
    pub async fn run(mut self, events: Events) {
        let (sender, mut lines) = mpsc::channel(MAX_BATCH_LINES);
        let forward = async {
            let mut batch = Vec::new();
            while lines.recv_many(&mut batch, MAX_BATCH_LINES).await > 0 {
                events.send(json!({"lines": std::mem::take(&mut batch)})).await;
                sleep(BATCH_INTERVAL).await;
            }
        };
        let (changes, mut latest) = watch::channel(None::<EarlierLogs>);
        // A container that goes just as the view opens is neither followed nor listed as ended yet.
        let earlier = async {
            let mut is_first = true;
            while latest.changed().await.is_ok() {
                if !is_first {
                    sleep(ENDED_LOG_DELAY).await;
                }
                let earlier = latest.borrow_and_update().clone();
                if let Some(earlier) = earlier {
                    earlier.send(is_first).await;
                }
                // A pod without a grace period is gone, and may have its successor, before its containers have ended.
                if std::mem::take(&mut is_first) {
                    latest.mark_changed();
                }
            }
        };
        tokio::select! {
            () = forward => {}
            () = earlier => {}
            failure = self.follow_pods(&sender, &events, &changes) => events.send(json!({"error": failure.message})).await,
        }
    }

    /// Prepares to read the logs of the containers that have ended.
    fn earlier(&self, lines: &mpsc::Sender<Value>) -> Option<EarlierLogs> {
        let (namespace, workloads) = match &self.subject {
            _ if self.is_previous => return None,
            Subject::Object(key) => (&key.namespace, vec![self.viewer.get(key).ok()?.uid]),
            Subject::App(app) => {
                let uids = |scope: &Scope<'_>| self.sources.workloads(scope, app).iter().map(|it| it.uid).collect();
                (&app.namespace, self.viewer.with_scope(uids))
            }
        };
        Some(EarlierLogs {
            backend: Arc::clone(self.viewer.backend()),
            caller: self.viewer.caller().clone(),
            namespace: namespace.clone(),
            workloads,
            pods: self.pods().ok()?,
            sources: self.sources.clone(),
            seen: Arc::clone(&self.seen),
            search: self.search.clone(),
            budget: self.budget(),
            lines: lines.clone(),
        })
    }

    fn budget(&self) -> usize {
        if self.search.is_empty() { TAIL_LINES } else { SEARCH_LINES }
    }

    /// Keeps one follower running for each container, until the object or the right to read it is gone.
    async fn follow_pods(
        &mut self,
        lines: &mpsc::Sender<Value>,
        events: &Events,
        changes: &watch::Sender<Option<EarlierLogs>>,
    ) -> Failure {
        let mut known = None;
        let (mut followed, mut reported) = (BTreeMap::<Uid, JoinSet<()>>::new(), None);
        let mut snapshots = self.viewer.backend().handle.snapshots();
        loop {
            let pods = match self.pods() {
                Ok(pods) => pods,
                Err(failure) => return failure,
            };
            let uids = BTreeSet::from_iter(pods.iter().map(|pod| pod.uid));
            if known.as_ref() != Some(&uids) {
                changes.send_replace(self.earlier(lines));
                known = Some(uids);
            }
            followed.retain(|uid, _| pods.iter().any(|pod| pod.uid == *uid));
            for pod in &pods {
                if !followed.contains_key(&pod.uid)
                    && followed.values().map(JoinSet::len).sum::<usize>() < MAX_CONTAINERS
                {
                    followed.insert(pod.uid, self.followers(pod, &pods, lines));
                }
            }
            let counts = (followed.len(), pods.len());
            if reported.replace(counts) != Some(counts) {
                events.send(json!({"followed": counts.0, "pods": counts.1})).await;
            }
            let (changed, ()) = tokio::join!(snapshots.changed(), sleep(SCAN_INTERVAL));
            if changed.is_err() {
                return Failure::internal("the agent is stopping");
            }
            self.viewer.refresh();
        }
    }

    /// Returns the object's pods whose logs the user may read, running ones first.
    fn pods(&self) -> Result<Vec<Arc<Entry>>, Failure> {
        let (Subject::Object(Key { namespace, .. }) | Subject::App(App { namespace, .. })) = &self.subject;
        let (api, list) = (&self.viewer.backend().api, Access::to("list", &kinds::POD, namespace, ""));
        let mut pods = match &self.subject {
            Subject::Object(key) if *key.kind == kinds::POD => vec![self.viewer.get(key)?],
            Subject::Object(key) => {
                let object = self.viewer.get(key)?;
                self.viewer.authorize(&list)?;
                pods_of(&self.viewer.backend().handle.snapshot(), &object)?
            }
            Subject::App(app) => {
                self.viewer.authorize(&list)?;
                self.viewer.with_scope(|scope| {
                    let workloads = self.sources.workloads(scope, app).into_iter();
                    workloads.flat_map(|it| skein_app::pods_of(scope, it)).cloned().collect()
                })
            }
        };
        let access = |name| Access { subresource: "log", ..Access::to("get", &kinds::POD, namespace, name) };
        if !api.allows(self.viewer.user(), &access("")) {
            let first = pods.first().map(|pod| pod.key.name.clone()).unwrap_or_default();
            pods.retain(|pod| self.viewer.may("get", &kinds::POD, "log", &pod.key.namespace, &pod.key.name));
            if pods.is_empty() {
                self.viewer.authorize(&Access { name: &first, ..access("") })?;
            }
        }
        pods.order_by_key(|pod| pod.phase.as_deref() != Some("Running"));
        Ok(pods)
    }

    fn followers(&self, pod: &Entry, pods: &[Arc<Entry>], lines: &mpsc::Sender<Value>) -> JoinSet<()> {
        let value = pod.value();
        let lists = ["containers", "initContainers", "ephemeralContainers"].map(|list| value["spec"][list].as_array());
        let names: Vec<&str> = lists.into_iter().flatten().flatten().filter_map(|it| it["name"].as_str()).collect();
        let tail = tail_of(pod, pods.len(), self.budget());
        let source = |container: &str| match self.sources.service(container) {
            Some(service) => format!("{service}{}", replica_suffix(pod, pods)),
            None if names.len() == 1 => pod.key.name.clone(),
            None => format!("{}/{container}", pod.key.name),
        };
        let follower = |container: &&str| Follower {
            backend: Arc::clone(self.viewer.backend()),
            caller: self.viewer.caller().clone(),
            pod: pod.key.clone(),
            container: (*container).to_owned(),
            source: source(container),
            search: self.search.clone(),
            is_previous: self.is_previous,
            tail,
            last: None,
            seen: Arc::clone(&self.seen),
            lines: lines.clone(),
        };
        names.iter().filter(|it| self.sources.shows(it)).take(MAX_CONTAINERS).map(follower).map(Follower::run).collect()
    }
}

/// Returns how many past lines are read of each container of a pod, if `pods` share `budget`.
pub fn tail_of(pod: &Entry, pods: usize, budget: usize) -> usize {
    let containers = Pod::of(&pod.value()).spec().all_containers().count();
    budget / (pods * containers).clamp(1, MAX_CONTAINERS)
}

/// Returns the pods that a workload, a Service or a CronJob stands for.
fn pods_of(snapshot: &Snapshot, object: &Entry) -> Result<Vec<Arc<Entry>>, Failure> {
    if *object.key.kind == kinds::CRON_JOB {
        let jobs =
            snapshot.controlled_by(object.uid, &kinds::JOB).filter(|job| job.key.namespace == object.key.namespace);
        let pods = jobs.flat_map(|job| snapshot.controlled_by(job.uid, &kinds::POD));
        return Ok(pods.filter(|pod| pod.key.namespace == object.key.namespace).cloned().collect());
    }
    let value = object.value();
    let selector = &value["spec"]["selector"];
    let Some(terms) = selector.as_object().filter(|terms| !terms.is_empty() && object.key.kind.namespaced) else {
        return Err(Failure::bad_request(format!("{} selects no pods", object.key)));
    };
    let selector = if terms.values().all(Value::is_string) {
        Selector::of_labels(terms.iter().map(|(label, value)| (label, value.as_str().unwrap_or_default())))
    } else {
        Selector::of_object(selector).map_err(Failure::bad_request)?
    };
    Ok(snapshot.selected(&kinds::POD, Some(&object.key.namespace), &selector).into_iter().cloned().collect())
}

/// One run of a container, as its status shows it.
#[derive(Clone, Default, PartialEq, Eq)]
struct Instance {
    id: String,
    node: String,
    is_running: bool,
    /// The runs of a Compose service share their ID.
    restarts: u64,
}

/// Follows one container through its restarts.
struct Follower {
    backend: Arc<Backend>,
    caller: Caller,
    pod: Key,
    container: String,
    source: String,
    search: String,
    is_previous: bool,
    tail: usize,
    /// The time of the last line that was read.
    last: Option<Timestamp>,
    seen: Seen,
    lines: mpsc::Sender<Value>,
}

impl Follower {
    async fn run(mut self) {
        let (mut instance, mut delay, mut reported) = (Instance::default(), RETRY_DELAYS.0, None);
        loop {
            // The log of a container that still runs has ended only because its node was out of reach.
            let wait = if instance.is_running && !self.is_previous { delay } else { Duration::MAX };
            match timeout(wait, self.next_instance(&instance)).await {
                Ok(next) => (instance, delay) = (next, RETRY_DELAYS.0),
                Err(_) => delay = RETRY_DELAYS.1.min(delay * 2),
            }
            let failure = self.read(&instance).await.err();
            if let Some(failure) = failure.as_ref().filter(|_| failure != reported) {
                self.lines.send(json!([now().0, self.source, failure.message, true])).await.ok();
            }
            reported = failure;
        }
    }

    /// Waits until the container has a log, and is in another state than `known`.
    async fn next_instance(&self, known: &Instance) -> Instance {
        let (mut snapshots, mut seen) = (self.backend.handle.snapshots(), None);
        loop {
            let pod = snapshots.borrow_and_update().get(&self.pod).cloned();
            let changed = pod.filter(|pod| seen.replace(pod.revision) != Some(pod.revision));
            if let Some(instance) = changed.and_then(|pod| self.instance(&pod.value())).filter(|it| it != known) {
                return instance;
            }
            if tokio::join!(snapshots.changed(), sleep(SCAN_INTERVAL)).0.is_err() {
                return std::future::pending().await;
            }
        }
    }

    fn instance(&self, pod: &Value) -> Option<Instance> {
        let lists = ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"];
        let mut statuses = lists.iter().filter_map(|list| pod["status"][list].as_array()).flatten();
        let status = statuses.find(|status| status["name"] == self.container.as_str())?;
        let previous = &status["lastState"]["terminated"]["containerID"];
        let id =
            if self.is_previous || status["state"]["waiting"].is_object() { previous } else { &status["containerID"] };
        let node = Pod::of(pod).spec().node_name()?.to_owned();
        let restarts = ContainerStatus::of(status).restart_count();
        Some(Instance {
            id: id.as_str()?.to_owned(),
            node,
            is_running: status["state"]["running"].is_object(),
            restarts,
        })
    }

    /// Reads the log through the API, from where the last read ended.
    async fn read(&mut self, instance: &Instance) -> Result<(), Failure> {
        let resumed = self.last;
        let from = resumed.and_then(|last| Timestamp::from_second(last.as_second()).ok());
        let from = from.map_or_else(|| format!("tailLines={}", self.tail), |from| format!("sinceTime={from}"));
        let mode = if self.is_previous { "previous" } else { "follow" };
        let path = object_path(&self.pod);
        let id = instance.id.rsplit('/').next().unwrap_or_default();
        let uri = format!("{path}/log?container={}&timestamps=true&{mode}=true&{from}", self.container);
        let response = match self.backend.send(&self.caller, Request::get(uri), Body::empty()).await {
            Ok(response) => response,
            // The container may be removed before its pod's status says so.
            Err(failure) => {
                let uri = format!("/skein.dev/logs/{}?node={}&id={id}&{from}", self.pod.namespace, instance.node);
                self.backend.send(&self.caller, Request::get(uri), Body::empty()).await.map_err(|_| failure)?
            }
        };
        let (mut chunks, mut splitter) = (response.into_body().into_data_stream(), LineSplitter::default());
        while let Some(Ok(chunk)) = chunks.next().await {
            // The log of a container that is being removed opens, and ends at once. It is then read as an earlier one.
            lock(&self.seen).insert(id.to_owned());
            self.pass_on(splitter.feed(&chunk), resumed).await;
        }
        self.pass_on(splitter.finish().into_iter().collect(), resumed).await;
        Ok(())
    }

    async fn pass_on(&mut self, lines: Vec<(Option<Timestamp>, String)>, resumed: Option<Timestamp>) {
        for (time, text) in lines.into_iter().filter(|(time, _)| time.is_none() || *time > resumed) {
            self.last = self.last.max(time);
            if self.search.is_empty() || text.to_lowercase().contains(&self.search) {
                let micros = time.or(self.last).map_or(now().0, Timestamp::as_microsecond);
                self.lines.send(json!([micros, self.source, text, false])).await.ok();
            }
        }
    }
}
