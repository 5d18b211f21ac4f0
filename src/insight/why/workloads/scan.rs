//! Byte searches in an object's canonical JSON, for questions that are asked of thousands of pods.
//!
//! Every pattern has a quote next to a colon, which cannot occur inside a JSON string. Searches are confined to the
//! status, so that labels and annotations cannot imitate a field.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

use memchr::memmem::{self, Finder, FinderRev};
use serde_json::Value;

use skein_state::store::Entry;

static STATUS: LazyLock<FinderRev<'static>> = LazyLock::new(|| FinderRev::new(r#","status":{"#));
static READY: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""status":"True","type":"Ready""#));
static EXITED: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""lastState":{"terminated""#));
static RUNNING: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""running":{"startedAt":""#));
static REASON: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""reason":""#));
static MESSAGE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""message":""#));
static WAITING: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""waiting":{"message":""#));
static EXIT_CODE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""exitCode":"#));
static CREATED: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""creationTimestamp":""#));

/// Returns whether a pod's `Ready` condition is true.
pub fn is_ready(pod: &Entry) -> bool {
    READY.find(status(&pod.json.get())).is_some()
}

/// Returns whether a pod is ready, and has had no container restarted after `time`, which is in RFC 3339.
pub fn is_steady(pod: &Entry, time: &str) -> bool {
    let json = pod.json.get();
    let status = status(&json);
    READY.find(status).is_some()
        && (EXITED.find(status).is_none() || values(&RUNNING, status, b'"').all(|started| started < time.as_bytes()))
}

/// Returns whether an object's status contains `pattern`.
pub fn status_has(entry: &Entry, pattern: &str) -> bool {
    memmem::find(status(&entry.json.get()), pattern.as_bytes()).is_some()
}

/// Hashes a pod's symptoms. Pods of one template with equal symptoms nearly always have the same cause.
pub fn symptoms(pod: &Entry) -> u64 {
    let json = pod.json.get();
    let (status, mut hasher) = (status(&json), DefaultHasher::new());
    (&pod.phase, pod.terminating, pod.node.is_some()).hash(&mut hasher);
    values(&REASON, status, b'"').for_each(|reason| reason.hash(&mut hasher));
    if pod.node.is_some() {
        values(&EXIT_CODE, status, b',').for_each(|code| code.hash(&mut hasher));
        // The message of a crash back-off has the delay and the pod's name.
        let errors = values(&WAITING, status, b'}').filter(|state| !state.ends_with(br#""reason":"CrashLoopBackOff""#));
        errors.for_each(|error| error.hash(&mut hasher));
    } else {
        values(&MESSAGE, status, b'"').for_each(|message| message.hash(&mut hasher));
    }
    hasher.finish()
}

/// Returns an object's creation time in a form that sorts by age.
pub fn created(entry: &Entry) -> (Vec<u8>, u32) {
    (values(&CREATED, &entry.json.get(), b'"').next().unwrap_or_default().to_vec(), entry.created_micros)
}

/// Parses only the spec of a pod.
pub fn spec(pod: &Entry) -> Value {
    let pattern = br#","spec":{"#;
    let json = pod.json.get();
    let start = memmem::find(&json, pattern).map_or(json.len(), |at| at + pattern.len() - 1);
    let mut values = serde_json::Deserializer::from_slice(&json[start..]).into_iter();
    values.next().and_then(Result::ok).unwrap_or_default()
}

fn status(json: &[u8]) -> &[u8] {
    STATUS.rfind(json).map_or(&[], |at| &json[at..])
}

/// Lists the text between each occurrence of `field` and the next `end`.
fn values<'a>(field: &'a Finder<'static>, json: &'a [u8], end: u8) -> impl Iterator<Item = &'a [u8]> {
    field.find_iter(json).map(move |at| {
        let rest = &json[at + field.needle().len()..];
        &rest[..memchr::memchr(end, rest).unwrap_or(rest.len())]
    })
}
