//! `/skein.dev/why`, `/rollback` and `/preflight`: explanations within the rights of the user who asks.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Response;
use serde_json::{Value, to_value};
use tokio::sync::Semaphore;

use skein_app::{Lookup, Scope};
use skein_auth::authorization::Attributes;
use skein_auth::trust::{TrustState, User};
use skein_insight::naming::Name;
use skein_insight::rollback::{Progress, history_kind, propose};
use skein_insight::why::Topic;
use skein_insight::words::Glossary;
use skein_insight::{Report, preflight, reference, why};
use skein_io::task;
use skein_object::{Key, Kind};
use skein_state::store::Snapshot;
use skein_topology::partition::Partition;

use crate::auth::authorize::refused;
use crate::serving::clock::now;
use crate::serving::params::Params;
use crate::serving::request_info::RequestInfo;
use crate::serving::state::{Api, CachedRules, Call};
use crate::serving::status::Status;
use crate::serving::{body, respond};

/// Maximum time that a question waits for its turn.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(8);

/// Permits for the questions that are answered at once. Every authenticated user may ask, so the work must not crowd
/// out the event loop.
static QUESTIONS: Semaphore = Semaphore::const_new(2);

/// Everything that a [`Scope`] borrows, so that it can be used on another thread.
pub(super) struct Capture {
    user: User,
    /// `None` for an administrator.
    rules: Option<Arc<CachedRules>>,
    snapshot: Snapshot,
    node: String,
    trust: Arc<TrustState>,
    partitions: Arc<Vec<Partition>>,
}

impl Capture {
    pub(super) fn with_scope<T>(&self, work: impl FnOnce(&Scope<'_>) -> T) -> T {
        let Self { user, rules, snapshot, node, trust, partitions } = self;
        let rights = |verb: &str, kind: &Kind, namespace: &str, name: &str| {
            let (group, resource) = (kind.group, kind.plural);
            let attributes = Attributes { verb, group, resource, namespace, name, ..Attributes::default() };
            rules.as_ref().is_none_or(|rules| rules.1.decide(user, &attributes).allowed)
        };
        work(&Scope::new(snapshot, now(), node, trust, partitions, &rights))
    }
}

impl Api {
    /// Runs `work` on the current state as `user` may see it. The caller audits the access.
    pub fn with_scope<T>(&self, user: &User, work: impl FnOnce(&Scope<'_>) -> T) -> T {
        self.capture(user).with_scope(work)
    }

    pub(super) fn capture(&self, user: &User) -> Capture {
        let trust = self.handle.trust_state();
        let own = self.tokens.as_ref().and_then(|tokens| trust.members.get(&tokens.issuer.id()));
        Capture {
            user: user.clone(),
            rules: (!user.is_admin()).then(|| self.rules()),
            snapshot: self.handle.snapshot(),
            node: own.map(|member| member.name.clone()).unwrap_or_default(),
            partitions: self.handle.partitions(),
            trust,
        }
    }

    /// Resolves `KIND/NAME`, with any name of a built-in or custom kind that kubectl accepts.
    ///
    /// # Errors
    /// Fails if `text` is malformed or the kind is unknown.
    pub fn resolve(&self, text: &str, namespace: &str) -> Result<Key, reference::BadReference> {
        reference::key(text, namespace, &self.crds().catalog)
    }
}

/// Explains the parameter `object` or `app`, or without them lists all problems. `namespace` narrows each, and
/// `brief=true` asks for [the short form](why::brief).
///
/// # Errors
/// 400 for a malformed reference, 403 if the user may not read the object, 429 while other questions take too long.
pub async fn why(api: &Api, user: &User, params: &Params) -> Result<Response<Body>, Status> {
    let namespace = params.text("namespace").filter(|namespace| !namespace.is_empty()).map(str::to_owned);
    let resolve = |object| api.resolve(object, namespace.as_deref().unwrap_or("default"));
    let key = params.text("object").map(resolve).transpose().map_err(|error| Status::bad_request(error.to_string()))?;
    let app = params.text("app").map(str::to_owned);
    let is_brief = params.text("brief") == Some("true");
    let question = move |scope: &Scope<'_>, user: &User| {
        let shorten =
            |report: Report, topic: Topic<'_>| if is_brief { why::brief(scope, report, topic) } else { report };
        let report = match (&key, &app) {
            (None, None) => shorten(why::overview(scope, namespace.as_deref()), Topic::All(namespace.as_deref())),
            (None, Some(name)) => {
                let app = skein_app::find(scope, name, namespace.as_deref());
                let app = app.map_err(|error| Status::bad_request(error.to_string()))?;
                shorten(why::of_app(scope, &app), Topic::App(&app))
            }
            (Some(key), _) => {
                let report =
                    why::explain(scope, key).ok_or_else(|| refused(user, &RequestInfo::of_key("get", key), ""));
                shorten(report?, Topic::Object(key))
            }
        };
        to_value(report).map_err(Status::internal)
    };
    answer(api, user, Box::new(question)).await
}

/// Returns the [`Glossary`] of the Compose projects that the user may see.
///
/// # Errors
/// 429 while other questions take too long.
pub async fn glossary(api: &Api, user: &User) -> Result<Response<Body>, Status> {
    let question = |scope: &Scope<'_>, _: &User| to_value(Glossary::of(scope, None)).map_err(Status::internal);
    answer(api, user, Box::new(question)).await
}

/// Resolves the [`Name`] in the request's body.
///
/// # Errors
/// 400 for a name that needs correcting, 429 while other questions take too long.
pub(crate) async fn resolve(api: &Api, call: Call) -> Result<Response<Body>, Status> {
    let (bytes, crds) = (body::read(&call.head.headers, call.body).await?, api.crds());
    let name: Name = serde_json::from_slice(&bytes).map_err(|error| Status::bad_request(error.to_string()))?;
    let question = move |scope: &Scope<'_>, _: &User| {
        let named = name.resolve(scope, &crds.catalog).map_err(|error| Status::bad_request(error.to_string()))?;
        to_value(named).map_err(Status::internal)
    };
    answer(api, &call.identity, Box::new(question)).await
}

/// Answers the [`preflight::Question`] in the request's body. Writes nothing.
///
/// # Errors
/// 400 for a malformed question, 429 while other questions take too long.
pub(crate) async fn preflight(api: &Api, call: Call) -> Result<Response<Body>, Status> {
    let bytes = body::read(&call.head.headers, call.body).await?;
    let asked: preflight::Question =
        serde_json::from_slice(&bytes).map_err(|error| Status::bad_request(error.to_string()))?;
    let question =
        move |scope: &Scope<'_>, _: &User| to_value(preflight::answer(scope, &asked)).map_err(Status::internal);
    answer(api, &call.identity, Box::new(question)).await
}

/// Reports the progress of the workload in the parameter `object`, or plans the parameter `action`. Writes nothing.
///
/// # Errors
/// As [`why()`], and 404 if the workload does not exist, 409 if the action is impossible.
pub async fn rollback(api: &Api, user: &User, params: &Params) -> Result<Response<Body>, Status> {
    let key = api.resolve(params.text("object").unwrap_or_default(), params.text("namespace").unwrap_or("default"));
    let key = key.map_err(|error| Status::bad_request(error.to_string()))?;
    if !skein_object::typed::has_rollouts(key.kind) {
        return Err(Status::bad_request(format!("{key} is not a Deployment, a StatefulSet or a DaemonSet")));
    }
    let action = params.text("action").unwrap_or_default().to_owned();
    let question = move |scope: &Scope<'_>, user: &User| {
        let history = Key::new(history_kind(key.kind), key.namespace.clone(), "");
        match scope.get(&key) {
            Lookup::Hidden => Err(refused(user, &RequestInfo::of_key("get", &key), "")),
            Lookup::Absent => Err(Status::not_found(&key)),
            Lookup::Found(entry) if action.is_empty() => to_value(Progress::of(scope, entry)).map_err(Status::internal),
            Lookup::Found(entry) if scope.may_list(history.kind, Some(&key.namespace)) => {
                let proposal = propose(scope, entry, &action).map_err(|why| Status::new(409, "Conflict", why))?;
                to_value(proposal).map_err(Status::internal)
            }
            Lookup::Found(_) => Err(refused(user, &RequestInfo::of_key("list", &history), "")),
        }
    };
    answer(api, user, Box::new(question)).await
}

type Question = Box<dyn FnOnce(&Scope<'_>, &User) -> Result<Value, Status> + Send>;

/// Answers a question on another thread, when it is its turn.
pub(super) async fn answer(api: &Api, user: &User, question: Question) -> Result<Response<Body>, Status> {
    let busy = |_| Status::new(429, "TooManyRequests", "this node is busy with other questions; try again later");
    let permit = tokio::time::timeout(QUEUE_TIMEOUT, QUESTIONS.acquire()).await.map_err(busy)?;
    let capture = api.capture(user);
    let answer = move || {
        let _permit = permit;
        capture.with_scope(|scope| question(scope, &capture.user))
    };
    Ok(respond::value(&task::blocking(answer).await.map_err(Status::internal)??))
}
