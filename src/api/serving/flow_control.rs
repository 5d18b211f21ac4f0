//! API priority and fairness: classifies requests, and makes each wait for a seat of its priority level.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use axum::body::Body;
use axum::http::{HeaderValue, Response};
use tokio::sync::oneshot;
use tokio::time::timeout;

use skein_auth::trust::User;
use skein_base::ids::Revision;
use skein_base::order::Order as _;
use skein_object::flow_control::{self, Arrival, FlowSchema, QueueSet, RequestDigest, Ticket};
use skein_object::kinds::{FLOW_SCHEMA, PRIORITY_LEVEL_CONFIGURATION};
use skein_state::store::{Entry, Snapshot};

use crate::serving::request_info::RequestInfo;
use crate::serving::routes::Route;
use crate::serving::status::{Details, Status};

/// Maximum time in a queue. Same as upstream's.
const MAX_WAIT: Duration = Duration::from_secs(15);
/// Maximum time that a request holds its seats. One that takes longer waits for something else: a slow client, or a
/// webhook or extension server whose own requests need a seat.
const MAX_SEAT_TIME: Duration = Duration::from_secs(1);
/// A list takes one more seat for each so many objects.
const OBJECTS_PER_SEAT: usize = 100;
/// Maximum number of seats of one request.
const MAX_SEATS: usize = 10;

/// Cache of the most recently built [`Config`].
#[derive(Debug, Default)]
pub struct FlowControl(ArcSwapOption<Config>);

/// The FlowSchemas and priority levels at one revision.
#[derive(Debug)]
struct Config {
    at: [Revision; 2],
    /// The schemas whose level exists, in matching order, each with its uid.
    schemas: Vec<(FlowSchema, HeaderValue)>,
    /// The levels by name, each with its uid and, unless it is exempt, its seats.
    levels: BTreeMap<String, (HeaderValue, Option<Arc<Level>>)>,
}

/// The seats and waiting requests of a priority level. They outlive changes of the configuration.
#[derive(Debug, Default)]
struct Level(Mutex<LevelState>);

#[derive(Debug, Default)]
struct LevelState {
    queues: QueueSet,
    waiters: BTreeMap<Ticket, oneshot::Sender<()>>,
}

/// A classified request.
pub struct Flow {
    /// The uids of its FlowSchema and priority level.
    uids: [HeaderValue; 2],
    /// The level at which it needs seats, if it does.
    level: Option<Arc<Level>>,
    hash: u64,
    seats: u64,
}

impl FlowControl {
    /// Classifies a request. Returns `None` if no FlowSchema matches. One that `is_long` running needs no seat.
    pub fn classify(
        &self,
        view: &Snapshot,
        user: &User,
        info: &RequestInfo,
        route: Option<&Route>,
        is_long: bool,
    ) -> Option<Flow> {
        let (config, attributes) = (self.current(view), info.attributes());
        let request = RequestDigest {
            user: &user.name,
            groups: &user.groups,
            verb: attributes.verb,
            group: attributes.group,
            resource: attributes.resource,
            subresource: attributes.subresource,
            namespace: attributes.namespace,
            path: attributes.path,
        };
        let (schema, schema_uid) = config.schemas.iter().find(|(schema, _)| schema.matches(&request))?;
        let (level_uid, level) = config.levels.get(schema.level())?;
        let level = level.clone().filter(|_| !is_long);
        let (hash, seats) = if level.is_some() { (schema.flow(&request), seats(view, info, route)) } else { (0, 0) };
        Some(Flow { uids: [schema_uid.clone(), level_uid.clone()], level, hash, seats })
    }

    fn current(&self, view: &Snapshot) -> Arc<Config> {
        let at = [&FLOW_SCHEMA, &PRIORITY_LEVEL_CONFIGURATION].map(|kind| view.last_change(kind));
        let before = self.0.load_full();
        if let Some(known) = before.as_ref().filter(|known| known.at == at) {
            return Arc::clone(known);
        }
        let config = Arc::new(Config::of(view, at, before.as_deref()));
        self.0.store(Some(Arc::clone(&config)));
        config
    }
}

impl Config {
    fn of(view: &Snapshot, at: [Revision; 2], before: Option<&Self>) -> Self {
        let read = |entry: &Arc<Entry>| {
            let uid = HeaderValue::try_from(entry.uid.to_string()).expect("a uid is ASCII");
            (entry.key.name.clone(), uid, entry.value()["spec"].take())
        };
        let specs: Vec<_> = view.list(&PRIORITY_LEVEL_CONFIGURATION, None).map(read).collect();
        let all_shares = specs.iter().map(|(_, _, spec)| flow_control::shares(spec)).sum();
        let mut levels = BTreeMap::new();
        for (name, uid, spec) in specs {
            let level = flow_control::limits(&spec, all_shares).map(|limits| {
                let level = before.and_then(|before| before.levels.get(&name)?.1.clone()).unwrap_or_default();
                level.change(|state| state.queues.set_limits(limits));
                level
            });
            levels.insert(name, (uid, level));
        }
        let schemas =
            view.list(&FLOW_SCHEMA, None).map(read).map(|(name, uid, spec)| (FlowSchema::new(name, spec), uid));
        let mut schemas: Vec<_> = schemas.filter(|(schema, _)| levels.contains_key(schema.level())).collect();
        // The sort is stable, and the snapshot lists by name.
        schemas.order_by_key(|(schema, _)| schema.precedence());
        Self { at, schemas, levels }
    }
}

/// Estimates the seats of a request from the number of objects that it reads.
fn seats(view: &Snapshot, info: &RequestInfo, route: Option<&Route>) -> u64 {
    let Some(Route::Collection { kind, namespace }) = route.filter(|_| info.verb == "list" && info.name.is_empty())
    else {
        return 1;
    };
    let objects = view.list(kind.stored(), namespace.as_deref()).take(MAX_SEATS * OBJECTS_PER_SEAT).count();
    objects.div_ceil(OBJECTS_PER_SEAT).max(1) as u64
}

impl Flow {
    /// Runs `work` once the request has its seats, or answers 429. The response names the FlowSchema and the level.
    pub async fn run(self, work: impl Future<Output = Result<Response<Body>, Status>>) -> Response<Body> {
        let result = match self.level {
            None => work.await,
            Some(level) => match level.enter(self.hash, self.seats).await {
                Some(place) => place.hold_during(work).await,
                None => Err(too_many_requests()),
            },
        };
        let (mut response, [schema, level]) = (result.unwrap_or_else(|status| status.response()), self.uids);
        response.headers_mut().insert("x-kubernetes-pf-flowschema-uid", schema);
        response.headers_mut().insert("x-kubernetes-pf-prioritylevel-uid", level);
        response
    }
}

/// Returns the 429 for a request that finds no room.
pub fn too_many_requests() -> Status {
    let details = Details { retry_after_seconds: Some(1), ..Details::default() };
    Status::new(429, "TooManyRequests", "Too many requests, please try again later.").with_details(details)
}

impl Level {
    /// Waits for seats. Returns `None` if the flow's queues are full, or after [`MAX_WAIT`].
    async fn enter(self: Arc<Self>, flow: u64, seats: u64) -> Option<Place> {
        let (wake, seated) = oneshot::channel();
        let arrival = self.change(|state| {
            let arrival = state.queues.arrive(flow, seats);
            if let Arrival::Queued(ticket) = arrival {
                state.waiters.insert(ticket, wake);
            }
            arrival
        });
        match arrival {
            Arrival::Rejected => None,
            Arrival::Seated(ticket) => Some(Place { level: self, ticket }),
            Arrival::Queued(ticket) => {
                let place = Place { level: self, ticket };
                timeout(MAX_WAIT, seated).await.is_ok().then_some(place)
            }
        }
    }

    /// Applies `edit`, and wakes the requests that get a seat as a result.
    fn change<T>(&self, edit: impl FnOnce(&mut LevelState) -> T) -> T {
        let mut state: MutexGuard<'_, LevelState> = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let result = edit(&mut state);
        while let Some(ticket) = state.queues.dispatch() {
            if let Some(wake) = state.waiters.remove(&ticket) {
                // A request that has given up is about to leave.
                let _ = wake.send(());
            }
        }
        result
    }
}

/// A request's seats or its place in a queue, released on drop.
struct Place {
    level: Arc<Level>,
    ticket: Ticket,
}

impl Place {
    async fn hold_during<T>(self, work: impl Future<Output = T>) -> T {
        // Most handlers never yield. Without this a flood would wait in the runtime's queue, which is not fair.
        tokio::task::yield_now().await;
        let mut work = pin!(work);
        if let Ok(result) = timeout(MAX_SEAT_TIME, &mut work).await {
            return result;
        }
        drop(self);
        work.await
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.level.change(|state| {
            state.waiters.remove(&self.ticket);
            state.queues.leave(self.ticket);
        });
    }
}
