//! Counts API requests under upstream's metric names. All label values are constants or names of served kinds.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt as _;

use skein_io::metrics::{Histogram, Metrics};

use crate::serving::audit::Trace;
use crate::serving::request_info::RequestInfo;

/// Maximum number of label sets. Requests of further ones count for the resource `other`.
const MAX_LABEL_SETS: usize = 400;
/// Upper bounds in seconds. The rules of kube-prometheus need 1, 5 and 30.
const BUCKETS: &[f64] = &[0.005, 0.025, 0.1, 0.5, 1.0, 5.0, 30.0];
/// The paths that are told apart. As upstream, they go into the label `subresource`.
const PATHS: [&str; 9] =
    ["/healthz", "/livez", "/readyz", "/version", "/metrics", "/stats", "/openapi", "/skein.dev", "/api"];
const SUBRESOURCES: [&str; 14] = [
    "status",
    "scale",
    "approval",
    "finalize",
    "log",
    "exec",
    "attach",
    "portforward",
    "binding",
    "eviction",
    "ephemeralcontainers",
    "resize",
    "proxy",
    "token",
];

/// The request counters of one API server.
#[derive(Default)]
pub struct Requests {
    by_labels: Mutex<BTreeMap<Labels, Counts>>,
    /// Requests without a response yet: those that read, and those that write.
    in_flight: [Arc<AtomicU64>; 2],
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Labels {
    resource: &'static str,
    verb: &'static str,
    scope: &'static str,
    subresource: &'static str,
    group: &'static str,
    version: &'static str,
}

#[derive(Clone)]
struct Counts {
    /// Responses by code, and by whether the request was a dry run.
    responses: BTreeMap<(u16, bool), u64>,
    durations: Histogram,
    /// Long-running responses that are being sent.
    open: Arc<AtomicU64>,
}

/// Adds one to a gauge until it is dropped.
struct Counted(Arc<AtomicU64>);

/// A request that is being timed.
pub struct Timer<'a> {
    requests: &'a Requests,
    started: Instant,
    verb: &'static str,
    is_dry_run: bool,
    _in_flight: Counted,
}

impl Requests {
    /// Starts to time `request`.
    pub fn start(&self, request: &Request<Body>) -> Timer<'_> {
        let is_apply = |media: &[u8]| media.starts_with(b"application/apply-patch");
        let verb = match *request.method() {
            Method::GET | Method::HEAD => "GET",
            Method::POST => "POST",
            Method::PUT => "PUT",
            Method::PATCH if request.headers().get(CONTENT_TYPE).is_some_and(|it| is_apply(it.as_bytes())) => "APPLY",
            Method::PATCH => "PATCH",
            Method::DELETE => "DELETE",
            _ => "other",
        };
        let is_write = verb != "GET";
        let is_dry_run = is_write && request.uri().query().is_some_and(|query| query.contains("dryRun=All"));
        let in_flight = Counted::new(&self.in_flight[usize::from(is_write)]);
        Timer { requests: self, started: Instant::now(), verb, is_dry_run, _in_flight: in_flight }
    }

    /// Adds the series to `metrics`. First forgets each group, version and resource that is not `is_served`.
    pub fn collect(&self, metrics: &mut Metrics, is_served: impl Fn(&str, &str, &str) -> bool) {
        let mut all = self.lock().clone();
        for (labels, _) in
            all.extract_if(.., |it, _| !it.group.is_empty() && !is_served(it.group, it.version, it.resource))
        {
            self.lock().remove(&labels);
        }
        for (labels, counts) in &all {
            counts.collect(labels, metrics);
        }
        for (kind, count) in ["readOnly", "mutating"].into_iter().zip(&self.in_flight) {
            metrics
                .gauge("apiserver_current_inflight_requests", "Requests that have no response yet.")
                .add(&[("request_kind", kind)], count.load(Ordering::Relaxed));
        }
    }

    fn record(&self, mut labels: Labels, response: (u16, bool), took: Option<Duration>) -> Option<Counted> {
        let mut all = self.lock();
        if all.len() >= MAX_LABEL_SETS && !all.contains_key(&labels) {
            labels = Labels { resource: "other", verb: labels.verb, scope: labels.scope, ..Labels::default() };
        }
        let counts = all.entry(labels).or_insert_with(|| Counts {
            responses: BTreeMap::new(),
            durations: Histogram::new(BUCKETS),
            open: Arc::default(),
        });
        *counts.responses.entry(response).or_default() += 1;
        let Some(took) = took else { return Some(Counted::new(&counts.open)) };
        counts.durations.observe(took);
        None
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Labels, Counts>> {
        self.by_labels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Timer<'_> {
    /// Counts the request. A long-running one stays in its gauge as long as the returned body lives.
    pub fn finish(self, path: &str, trace: &Trace, response: Response<Body>) -> Response<Body> {
        // A refused client must not be able to use up the label sets.
        let labels = match trace.info.as_ref().filter(|info| trace.allowed && !info.resource.is_empty()) {
            Some(info) => Labels::of_resource(self.verb, info),
            None => {
                let subresource = PATHS.into_iter().find(|known| path.starts_with(known)).unwrap_or_default();
                Labels { verb: self.verb, subresource, ..Labels::default() }
            }
        };
        let status = response.status();
        // A proxied server or a webhook may answer with any number.
        let code = if status.canonical_reason().is_some() { status.as_u16() } else { status.as_u16() / 100 * 100 };
        let took = (!trace.long || !trace.allowed).then(|| self.started.elapsed());
        match self.requests.record(labels, (code, self.is_dry_run), took) {
            Some(open) if status == StatusCode::OK => response.map(|body| {
                Body::new(body.map_frame(move |frame| {
                    let _held = &open;
                    frame
                }))
            }),
            _ => response,
        }
    }
}

impl Labels {
    fn of_resource(method: &'static str, info: &RequestInfo) -> Self {
        let subresource = SUBRESOURCES.into_iter().find(|known| *known == info.subresource).unwrap_or_default();
        let verb = match (info.verb.as_str(), subresource) {
            (_, "exec" | "attach" | "portforward" | "proxy" | "log") => "CONNECT",
            ("list", _) => "LIST",
            ("watch", _) => "WATCH",
            _ => method,
        };
        let scope = match (info.name.is_empty() && info.verb != "create", info.namespace.is_empty()) {
            (false, _) => "resource",
            (true, false) => "namespace",
            (true, true) => "cluster",
        };
        Self { resource: info.resource, verb, scope, subresource, group: info.group, version: info.version }
    }
}

impl Counts {
    fn collect(&self, labels: &Labels, metrics: &mut Metrics) {
        let Labels { resource, verb, scope, subresource, group, version } = *labels;
        let names = ["component", "group", "resource", "scope", "subresource", "verb", "version"];
        let labels: Vec<_> =
            names.into_iter().zip(["apiserver", group, resource, scope, subresource, verb, version]).collect();
        for ((code, is_dry_run), count) in &self.responses {
            let (code, dry_run) = (code.to_string(), if *is_dry_run { "All" } else { "" });
            let labels = [&[("code", &*code), ("dry_run", dry_run)][..], &labels].concat();
            metrics.counter("apiserver_request_total", "API requests by response code.").add(&labels, *count);
        }
        if !self.durations.is_empty() {
            for name in ["apiserver_request_duration_seconds", "apiserver_request_sli_duration_seconds"] {
                metrics.histogram(name, "Time until the response starts.").add_histogram(&labels, &self.durations);
            }
        }
        if verb == "WATCH" || subresource == "log" {
            metrics.gauge(LONG_RUNNING.0, LONG_RUNNING.1).add(&labels, self.open.load(Ordering::Relaxed));
        }
    }
}

/// The name and the help of the gauge of long-running requests.
pub const LONG_RUNNING: (&str, &str) = ("apiserver_longrunning_requests", "Open watches, followed logs and sessions.");

impl Counted {
    fn new(gauge: &Arc<AtomicU64>) -> Self {
        gauge.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(gauge))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(requests: &Requests, verb: &str, resource: &'static str, allowed: bool) -> Response<Body> {
        let info = RequestInfo { verb: verb.into(), group: "example.com", resource, ..RequestInfo::default() };
        let trace = Trace { info: Some(info), allowed, long: verb == "watch", ..Trace::default() };
        requests.start(&Request::default()).finish("/apis", &trace, Response::default())
    }

    fn values(requests: &Requests, name: &str, is_served: bool) -> Vec<f64> {
        let mut metrics = Metrics::default();
        requests.collect(&mut metrics, |_, _, _| is_served);
        let families = metrics.families.iter().filter(|family| family.name == name);
        families.flat_map(|family| &family.series).map(|series| series.value).collect()
    }

    #[test]
    fn label_sets_are_bounded_and_deleted_kinds_are_forgotten() {
        let requests = Requests::default();
        let kinds: Vec<&'static str> = (0..2 * MAX_LABEL_SETS).map(|number| &*number.to_string().leak()).collect();
        kinds.iter().for_each(|kind| drop(request(&requests, "list", kind, false)));
        assert_eq!(values(&requests, "apiserver_request_total", true), [kinds.len() as f64]);
        kinds.iter().for_each(|kind| drop(request(&requests, "list", kind, true)));
        let counts = values(&requests, "apiserver_request_total", true);
        assert_eq!((counts.len(), counts.iter().sum()), (MAX_LABEL_SETS + 1, 2.0 * kinds.len() as f64));
        assert_eq!(values(&requests, "apiserver_request_total", false).len(), 2);
    }

    #[test]
    fn a_watch_is_long_running_until_its_body_is_dropped() {
        let requests = Requests::default();
        let body = request(&requests, "watch", "things", true).into_body();
        assert_eq!(values(&requests, LONG_RUNNING.0, true), [1.0]);
        drop(body);
        assert_eq!(values(&requests, LONG_RUNNING.0, true), [0.0]);
        assert_eq!(values(&requests, "apiserver_current_inflight_requests", true), [0.0, 0.0]);
    }
}
