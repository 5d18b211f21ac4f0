//! A client that lists and then watches, and checks what it receives against the oracle.

use std::collections::BTreeSet;

use axum::body::{Body, BodyDataStream};
use axum::http::Request;
use futures_util::{FutureExt as _, StreamExt as _};
use http_body_util::BodyExt as _;
use serde_json::Value;

use skein_api::Api;

use super::oracle::{Objects, Oracle, Violation, name};
use super::{admin, version};

/// The ConfigMaps that a watcher selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    All,
    Namespace(&'static str),
    Label(&'static str),
    Name(&'static str),
}

impl Scope {
    fn path(self) -> String {
        match self {
            Self::All => "/api/v1/configmaps?".into(),
            Self::Namespace(namespace) => format!("/api/v1/namespaces/{namespace}/configmaps?"),
            Self::Label(app) => format!("/api/v1/configmaps?labelSelector=app%3D{app}&"),
            Self::Name(name) => format!("/api/v1/configmaps?fieldSelector=metadata.name%3D{name}&"),
        }
    }

    fn has(self, object: &Value) -> bool {
        let meta = &object["metadata"];
        match self {
            Self::All => true,
            Self::Namespace(namespace) => meta["namespace"] == namespace,
            Self::Label(app) => meta["labels"]["app"] == app,
            Self::Name(name) => meta["name"] == name,
        }
    }

    fn of(self, objects: &Objects) -> Objects {
        objects.iter().filter(|(_, o)| self.has(o)).map(|(n, o)| (n.clone(), o.clone())).collect()
    }
}

/// The fault injected into a watch event on its way to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    Intact,
    Lost,
    Twice,
    /// Delivered after the next event.
    Late,
}

/// The state of one watching client.
pub struct Watcher {
    scope: Scope,
    /// The client's cache of the objects.
    cache: Objects,
    /// The version from which a new watch would resume.
    at: u64,
    /// The version of the last list.
    base: u64,
    /// The versions received since the list.
    seen: BTreeSet<u64>,
    /// Whether the client must list before it can watch.
    pub needs_list: bool,
    session: Option<Session>,
    /// Number of steps for which the client does not read.
    pub pause_steps: u32,
}

struct Session {
    stream: BodyDataStream,
    rest: Vec<u8>,
    /// Whether the watch started at a version that this process has not issued.
    must_expire: bool,
    /// Whether the watch may have fallen out of the server's history.
    may_expire: bool,
    /// Whether the initial objects are still being sent. They come in no order of versions.
    initial: bool,
}

impl Session {
    fn new(stream: BodyDataStream) -> Self {
        Self { stream, rest: Vec::new(), must_expire: false, may_expire: false, initial: false }
    }
}

impl Watcher {
    pub fn new(scope: Scope) -> Self {
        Self {
            scope,
            cache: Objects::new(),
            at: 0,
            base: 0,
            seen: BTreeSet::new(),
            needs_list: true,
            session: None,
            pause_steps: 0,
        }
    }

    pub fn is_watching(&self) -> bool {
        self.session.is_some()
    }

    /// Ends the watch, from the client's side or because the server has stopped.
    pub fn disconnect(&mut self) {
        // A partial initial list is useless.
        self.needs_list |= self.session.take().is_some_and(|session| session.initial);
    }

    /// Notes that more events have happened than the server's history holds.
    #[allow(dead_code, reason = "in the simulator that never happens")]
    pub fn overrun(&mut self) {
        if let Some(session) = &mut self.session {
            session.may_expire = true;
        }
    }

    /// Lists in pages of `limit`, and checks the result against the snapshot at its version.
    pub async fn list(&mut self, api: &Api, oracle: &mut Oracle, limit: usize) -> Result<(), Violation> {
        let (mut held, mut at, mut token) = (Objects::new(), None, String::new());
        loop {
            let list = get(api, &format!("{}limit={limit}&continue={token}", self.scope.path())).await?;
            if at.is_some_and(|at| at != version(&list)) {
                return Err(format!("chunks of one list have two versions: {list}"));
            }
            at = Some(version(&list));
            for mut item in list["items"].as_array().cloned().unwrap_or_default() {
                item["apiVersion"] = "v1".into();
                item["kind"] = "ConfigMap".into();
                oracle.observe(&item)?;
                held.insert(name(&item), item);
            }
            token = list["metadata"]["continue"].as_str().unwrap_or_default().to_owned();
            if token.is_empty() {
                break;
            }
        }
        (self.at, self.base) = (at.unwrap_or_default(), at.unwrap_or_default());
        self.cache = held;
        self.seen.clear();
        self.needs_list = false;
        self.check_cache(oracle, "a list")
    }

    /// Starts a watch from version `from`.
    pub async fn watch(&mut self, api: &Api, oracle: &Oracle, from: u64) -> Result<(), Violation> {
        let path = format!("{}watch=true&allowWatchBookmarks=true&resourceVersion={from}", self.scope.path());
        let must_expire = !oracle.is_of_this_process(from) || from & 0xffff != oracle.newest & 0xffff;
        let session = Session { must_expire, ..Session::new(open(api, &path).await?) };
        self.session = Some(session);
        Ok(())
    }

    /// Starts a watch with `sendInitialEvents`, instead of a list.
    pub async fn watch_list(&mut self, api: &Api) -> Result<(), Violation> {
        let initial = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan";
        let path = format!("{}watch=true&allowWatchBookmarks=true&{initial}", self.scope.path());
        self.cache.clear();
        self.seen.clear();
        self.session = Some(Session { initial: true, ..Session::new(open(api, &path).await?) });
        Ok(())
    }

    /// Returns the version from which a new watch would resume.
    pub fn at(&self) -> u64 {
        self.at
    }

    /// Reads all available events, then compares the cache with the oracle. Returns the number of lines read.
    pub async fn read(
        &mut self,
        oracle: &mut Oracle,
        mut delivery: impl FnMut() -> Delivery,
    ) -> Result<u64, Violation> {
        let (mut count, mut late) = (0, None);
        while let Some(session) = &mut self.session {
            if let Some(end) = session.rest.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = session.rest.drain(..=end).collect();
                let line: Value =
                    serde_json::from_slice(&line).map_err(|e| format!("a watch line is not valid JSON: {e}"))?;
                count += 1;
                let is_event = line["type"] != "ERROR" && line["type"] != "BOOKMARK";
                match if is_event { delivery() } else { Delivery::Intact } {
                    Delivery::Lost => continue,
                    Delivery::Twice => self.apply_event(oracle, &line)?,
                    Delivery::Late if late.is_none() => {
                        late = Some(line);
                        continue;
                    }
                    Delivery::Late | Delivery::Intact => {}
                }
                self.apply_event(oracle, &line)?;
                late.take().map_or(Ok(()), |late| self.apply_event(oracle, &late))?;
                continue;
            }
            // Nothing more can become ready: all other tasks have already run in this step.
            match tokio::task::unconstrained(session.stream.next()).now_or_never() {
                Some(Some(chunk)) => session.rest.extend_from_slice(&chunk.map_err(|e| e.to_string())?),
                Some(None) if session.must_expire => {
                    return Err("a watch from an unknown version ended without an error".into());
                }
                Some(None) => self.disconnect(),
                None => {
                    late.take().map_or(Ok(()), |late| self.apply_event(oracle, &late))?;
                    self.caught_up(oracle)?;
                    break;
                }
            }
        }
        Ok(count)
    }

    /// Checks that a watcher with no pending events has seen everything published.
    fn caught_up(&mut self, oracle: &Oracle) -> Result<(), Violation> {
        let Some(session) = &self.session else { return Ok(()) };
        if session.must_expire {
            return Err(format!("the unknown version {} is accepted", self.at));
        }
        if session.initial {
            return Err("the bookmark that ends the initial events is missing".into());
        }
        let missed = |(version, object): &(&u64, &Value)| !self.seen.contains(version) && self.scope.has(object);
        if let Some((_, object)) = oracle.after(self.base).find(missed) {
            return Err(format!("something is missed by {:?}: {object}", self.scope));
        }
        if self.cache != self.scope.of(oracle.now()) {
            let (held, now) = (&self.cache, self.scope.of(oracle.now()));
            return Err(format!("something is missed by {:?}: it has {held:?}, there is {now:?}", self.scope));
        }
        Ok(())
    }

    fn check_cache(&self, oracle: &Oracle, what: &str) -> Result<(), Violation> {
        match oracle.at(self.at) {
            Some(shown) if self.scope.of(shown) == self.cache => Ok(()),
            Some(shown) => {
                let (held, shown) = (&self.cache, self.scope.of(shown));
                Err(format!("{what} of {:?} differs from the published snapshot: {held:?}, not {shown:?}", self.scope))
            }
            None => Err(format!("{what} has the version {}, at which no snapshot was published", self.at)),
        }
    }

    fn apply_event(&mut self, oracle: &mut Oracle, line: &Value) -> Result<(), Violation> {
        let Some(session) = &mut self.session else { return Ok(()) };
        let object = &line["object"];
        if line["type"] == "ERROR" {
            let expired = object["code"] == 410 && (session.must_expire || session.may_expire);
            (self.session, self.needs_list) = (None, true);
            return if expired { Ok(()) } else { Err(format!("a watch ends without a reason: {line}")) };
        }
        if session.must_expire {
            return Err(format!("the unknown version {} is accepted: {line}", self.at));
        }
        let (now, key) = (version(object), name(object));
        if line["type"] == "BOOKMARK" {
            if !object["metadata"]["annotations"]["k8s.io/initial-events-end"].is_null() {
                (session.initial, self.base, self.needs_list) = (false, now, false);
            }
            self.at = now;
            return self.check_cache(oracle, "a bookmark");
        }
        if !session.initial {
            if now <= self.at {
                return Err(format!("something is repeated or late after {}: {line}", self.at));
            }
            (self.at, _) = (now, self.seen.insert(now));
        }
        let held = self.cache.get(&key).map(|held| &held["metadata"]["uid"]);
        let same = held.is_some_and(|uid| *uid == object["metadata"]["uid"]);
        match line["type"].as_str().unwrap_or_default() {
            "ADDED" if held.is_none() => {}
            "MODIFIED" if same => {}
            "DELETED" if same => {
                self.cache.remove(&key);
                return Ok(());
            }
            _ => return Err(format!("something is missed or repeated before {line}, {held:?} was held")),
        }
        oracle.check_version(object)?;
        self.cache.insert(key, object.clone());
        Ok(())
    }
}

/// Sends a GET request and returns the JSON response.
pub async fn get(api: &Api, path: &str) -> Result<Value, Violation> {
    let request = Request::get(path).body(Body::empty()).expect("a request");
    let response = api.handle_as(request, Some(&admin())).await;
    let code = response.status();
    let bytes = response.into_body().collect().await.expect("a whole body").to_bytes();
    let value = serde_json::from_slice(&bytes).map_err(|e| format!("{path} did not return JSON: {e}"))?;
    if code == 200 || code == 404 { Ok(value) } else { Err(format!("{path} answers {value}")) }
}

async fn open(api: &Api, path: &str) -> Result<BodyDataStream, Violation> {
    let request = Request::get(path).body(Body::empty()).expect("a request");
    let response = api.handle_as(request, Some(&admin())).await;
    if response.status() == 200 {
        Ok(response.into_body().into_data_stream())
    } else {
        Err(format!("{path}: no watch"))
    }
}
