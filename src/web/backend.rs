//! The parts of the agent that the UI reads from and acts on, and the caches in front of the slow ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::http::request::Builder;
use hyper::{Method, Request, Response, StatusCode, header};
use serde_json::Value;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use skein_api::{Api, Body, Caller};
use skein_app::loss::Operation;
use skein_base::time::Wall;
use skein_insight::doctor::facts::Link;
use skein_io::task;
use skein_io::{Containers, PodFilter, Usage};
use skein_node_handle::Handle;
use skein_object::Key;
use skein_state::store::Entry;
use skein_update_policy::rollback::loss::Warning;

use crate::consent;
pub use skein_app::api_path as object_path;

/// Age at which a node's usage is measured again, if a page asks for it.
const USAGE_MAX_AGE: Duration = Duration::from_secs(25);
/// Age at which a node's usage is no longer shown.
const USAGE_EXPIRY: Duration = Duration::from_secs(120);
/// Age at which the links are measured again, if a page asks for them.
const LINKS_MAX_AGE: Duration = Duration::from_secs(5);
/// Maximum number of histories kept in memory.
const MAX_CACHED_HISTORIES: usize = 4;
/// An object's history is read again only after this many times as long as the last read took.
const HISTORY_REST_FACTOR: u32 = 20;
/// Maximum length of that rest.
const MAX_HISTORY_REST: Duration = Duration::from_secs(10);
/// Maximum number of attempts at an undo while the object keeps changing.
const MAX_UNDO_ATTEMPTS: usize = 5;

/// A refused or failed read or action.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The HTTP status.
    pub status: StatusCode,
    /// The message for the user.
    pub message: String,
}

impl Failure {
    /// Creates a failure.
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    /// Creates a question. If the user agrees, the script repeats the request with `token` in the field `accepted`.
    pub(crate) fn question<'a>(lines: impl IntoIterator<Item = &'a str>, token: &str) -> Self {
        let text = Vec::from_iter(lines.into_iter().map(skein_object::text::printable)).join("\n");
        Self::new(StatusCode::PRECONDITION_REQUIRED, format!("{text}\0{token}"))
    }

    /// Gives a question a checkbox. The script sends its state in the field `option`, as `true` or `false`.
    pub(crate) fn with_option(self, label: &str) -> Self {
        Self { message: format!("{}\0{}", self.message, skein_object::text::printable(label)), ..self }
    }

    pub(crate) fn bad_request(message: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message.to_string())
    }

    pub(crate) fn internal(message: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message.to_string())
    }
}

/// Reads the change histories of objects. Both methods block.
pub trait Histories: Send + Sync {
    /// Returns an object's history in the form of `agent history -o json`, without a Secret's values.
    ///
    /// # Errors
    /// A message if it cannot be read.
    fn read(&self, key: &Key) -> Result<Value, String>;

    /// Returns `current` with one change reverted. With `force`, later changes to the same fields are lost.
    ///
    /// # Errors
    /// A message if the change is unknown or cannot be reverted.
    fn revert(&self, key: &Key, current: &Value, change: &str, force: bool) -> Result<Value, String>;
}

/// A request to revert one change.
#[derive(Clone, Copy)]
pub struct Undo<'a> {
    /// The change's id.
    pub change: &'a str,
    /// Whether later changes to the same fields are lost.
    pub force: bool,
    /// The warning that the user has accepted, or nothing.
    pub accepted: &'a str,
}

/// A node, and the namespace and name prefix of the pods whose history is wanted.
pub type Meter = (String, Option<(String, String)>);

/// The last measurement of a [`Meter`].
struct Measured {
    asked: Instant,
    usage: Option<(Instant, Arc<Usage>)>,
}

/// Measures the mesh links of this node.
pub type MeasureLinks = Box<dyn Fn() -> BoxFuture<'static, Vec<Link>> + Send>;

/// This node's links, as last measured.
struct Links {
    node: String,
    measure: MeasureLinks,
    is_fresh: bool,
    last: Vec<Link>,
}

/// A history, and the version of the object for which it was read.
#[derive(Clone)]
struct ReadHistory {
    entry: Arc<Entry>,
    history: Arc<Value>,
    /// The earliest time for the next read.
    rest_until: Instant,
}

/// The agent, as the UI uses it.
pub struct Backend {
    pub(crate) api: Arc<Api>,
    pub(crate) handle: Handle,
    containers: Arc<dyn Containers>,
    histories: Arc<dyn Histories>,
    usage: Mutex<BTreeMap<Meter, Measured>>,
    links: Mutex<Option<Links>>,
    pub(crate) inventories: Mutex<BTreeMap<String, crate::inventory::Cached>>,
    pub(crate) generations: Mutex<BTreeMap<String, crate::generations::Cached>>,
    pub(crate) survival: Mutex<Vec<crate::survival::Cached>>,
    /// The namespaces in which a job of the editor runs.
    pub(crate) edited: Mutex<BTreeSet<String>>,
    /// Counts the measurements that have arrived.
    pub(crate) measurements: watch::Sender<u64>,
    recent_histories: Mutex<VecDeque<ReadHistory>>,
    /// Reading a history loads the whole write-ahead log, so only one is read at a time.
    history_permit: Arc<Semaphore>,
}

impl Backend {
    /// Creates the backend. It starts no task.
    pub fn new(api: Arc<Api>, handle: Handle, containers: Arc<dyn Containers>, histories: Arc<dyn Histories>) -> Self {
        Self {
            api,
            handle,
            containers,
            histories,
            usage: Mutex::default(),
            links: Mutex::default(),
            inventories: Mutex::default(),
            generations: Mutex::default(),
            survival: Mutex::default(),
            edited: Mutex::default(),
            measurements: watch::Sender::new(0),
            recent_histories: Mutex::default(),
            history_permit: Arc::new(Semaphore::new(1)),
        }
    }

    /// Sends a request through the API as `caller`. An error status becomes a [`Failure`] with the API's message.
    pub(crate) async fn send(&self, caller: &Caller, head: Builder, body: Body) -> Result<Response<Body>, Failure> {
        let mut request = head.body(body).map_err(Failure::bad_request)?;
        caller.stamp(&mut request);
        let response = Box::pin(self.api.handle_as(request, Some(&caller.user))).await;
        let status = response.status();
        if status.as_u16() < 300 {
            return Ok(response);
        }
        let document = document(response).await.unwrap_or_default();
        Err(Failure::new(status, document["message"].as_str().unwrap_or(status.as_str())))
    }

    pub(crate) async fn request(
        &self,
        caller: &Caller,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Failure> {
        let media = match method {
            Method::PATCH if body.is_some_and(Value::is_array) => "application/json-patch+json",
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let head = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, media);
        document(self.send(caller, head, body.map_or_else(Body::empty, |body| body.to_string().into())).await?).await
    }

    /// Returns the last usage of a node, and measures it in the background if that is old.
    pub(crate) fn usage(self: &Arc<Self>, meter: Meter) -> Option<Arc<Usage>> {
        let mut all = lock(&self.usage);
        let last = all.get(&meter).and_then(|last| last.usage.clone()).filter(|(at, _)| at.elapsed() < USAGE_EXPIRY);
        if all.get(&meter).is_none_or(|last| last.asked.elapsed() >= USAGE_MAX_AGE) {
            all.retain(|_, other| other.asked.elapsed() < USAGE_EXPIRY);
            all.insert(meter.clone(), Measured { asked: Instant::now(), usage: last.clone() });
            task::spawn(Arc::clone(self).measure(meter));
        }
        last.map(|(_, usage)| usage)
    }

    async fn measure(self: Arc<Self>, meter: Meter) {
        let pods = meter.1.clone().map(|(namespace, prefix)| PodFilter { namespace, prefix });
        let usage = self.containers.recent_usage(&meter.0, pods).await.ok();
        if let Some(last) = lock(&self.usage).get_mut(&meter) {
            last.usage = usage.map(|usage| (Instant::now(), Arc::new(usage)));
        }
        self.measurements.send_modify(|count| *count += 1);
    }

    pub(crate) fn show_links(&self, node: String, measure: MeasureLinks) {
        *lock(&self.links) = Some(Links { node, measure, is_fresh: false, last: Vec::new() });
    }

    /// Returns this node's name and last links, and measures them in the background if they are old.
    pub(crate) fn links(self: &Arc<Self>) -> Option<(String, Vec<Link>)> {
        let mut links = lock(&self.links);
        let links = links.as_mut()?;
        if !std::mem::replace(&mut links.is_fresh, true) {
            task::spawn(Arc::clone(self).measure_links((links.measure)()));
        }
        Some((links.node.clone(), links.last.clone()))
    }

    /// Wakes the open pages for the result, and again when it is old, so that links are measured only while shown.
    async fn measure_links(self: Arc<Self>, measurement: BoxFuture<'static, Vec<Link>>) {
        let measured = measurement.await;
        lock(&self.links).iter_mut().for_each(|links| links.last.clone_from(&measured));
        self.measurements.send_modify(|count| *count += 1);
        tokio::time::sleep(LINKS_MAX_AGE).await;
        lock(&self.links).iter_mut().for_each(|links| links.is_fresh = false);
        self.measurements.send_modify(|count| *count += 1);
    }

    pub(crate) async fn history(&self, entry: Arc<Entry>) -> Result<Arc<Value>, Failure> {
        let last = || lock(&self.recent_histories).iter().find(|read| read.entry.key == entry.key).cloned();
        while let Some(last) = last() {
            if last.entry.revision >= entry.revision {
                return Ok(last.history);
            }
            if last.rest_until <= Instant::now() {
                break;
            }
            tokio::time::sleep_until(last.rest_until).await;
        }
        let (key, started) = (entry.key.clone(), Instant::now());
        let history = self.with_histories(Box::new(move |histories| histories.read(&key))).await?;
        let history = Arc::new(history.map_err(Failure::internal)?);
        let mut recent = lock(&self.recent_histories);
        recent.truncate(MAX_CACHED_HISTORIES - 1);
        let rest_until = Instant::now() + MAX_HISTORY_REST.min(started.elapsed() * HISTORY_REST_FACTOR);
        recent.push_front(ReadHistory { entry, history: Arc::clone(&history), rest_until });
        Ok(history)
    }

    pub(crate) async fn undo(&self, caller: &Caller, key: &Key, undo: Undo<'_>, now: Wall) -> Result<(), Failure> {
        let (Undo { change, force, accepted }, path) = (undo, object_path(key));
        for _ in 0..MAX_UNDO_ATTEMPTS {
            let current = self.request(caller, Method::GET, &path, None).await?;
            let (object, change) = (key.clone(), change.to_owned());
            let reverted =
                self.with_histories(Box::new(move |it| it.revert(&object, &current, &change, force))).await?;
            let reverted = reverted.map_err(|why| Failure::new(StatusCode::CONFLICT, why))?;
            if let Some(warning) = Warning::for_write(&self.handle.snapshot(), key, &reverted, now) {
                consent::to_undo(Operation::Undo, "Undo anyway?", &warning, accepted)?;
            }
            let url = format!("{path}?fieldManager={}", skein_object::managed::ROLLBACK);
            match self.request(caller, Method::PUT, &url, Some(&reverted)).await {
                Err(failure) if failure.status == StatusCode::CONFLICT => {}
                outcome => return outcome.map(drop),
            }
        }
        Err(Failure::new(StatusCode::CONFLICT, format!("{key} keeps being modified concurrently: try again")))
    }

    async fn with_histories(&self, work: HistoryWork) -> Result<Result<Value, String>, Failure> {
        let permit = Arc::clone(&self.history_permit).acquire_owned().await;
        let histories = Arc::clone(&self.histories);
        let work = move || {
            let _permit = permit;
            work(&*histories)
        };
        task::blocking(work).await.map_err(Failure::internal)
    }
}

type HistoryWork = Box<dyn FnOnce(&dyn Histories) -> Result<Value, String> + Send>;

pub(crate) async fn document(response: Response<Body>) -> Result<Value, Failure> {
    let bytes = response.into_body().collect().await.map_err(Failure::internal)?.to_bytes();
    serde_json::from_slice(&bytes).map_err(Failure::internal)
}

/// Returns the first value of a field in a query or a form; empty if there is none.
pub fn field(form: &str, name: &str) -> String {
    let mut fields = url::form_urlencoded::parse(form.as_bytes());
    fields.find(|(field, _)| field == name).map(|(_, value)| value.into_owned()).unwrap_or_default()
}

/// Locks a mutex whose content stays valid if a holder panics.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
