//! API clients that list and watch ConfigMaps, and check what they see against the node's published snapshots.

mod oracle;
pub mod watcher;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde_json::Value;

use skein_auth::trust::{ADMINS, User};
use skein_io::{LogOptions, LogStream, Logs, Meters, Session, SessionChannel, Sessions};

pub use oracle::{Oracle, Violation};
pub use watcher::{Delivery, Scope, Watcher};

/// A stub for containers without logs, metrics or sessions.
pub struct NoLogs;

impl Logs for NoLogs {
    fn open(&self, _: &str, container: &str, _: LogOptions) -> BoxFuture<'static, Result<LogStream, String>> {
        futures_util::future::ready(Err(format!("{container} says nothing"))).boxed()
    }
}

impl Meters for NoLogs {}

impl Sessions for NoLogs {
    fn start_session(&self, _: &str, _: Session) -> BoxFuture<'static, Result<SessionChannel, String>> {
        Box::pin(async { Err("no sessions here".to_owned()) })
    }
}

/// Returns a cluster administrator.
pub fn admin() -> User {
    User { name: "admin".into(), groups: vec![ADMINS.into()], ..User::default() }
}

/// Returns an object's `resourceVersion`.
pub fn version(object: &Value) -> u64 {
    let text = object["metadata"]["resourceVersion"].as_str().expect("a version");
    text.parse().expect("a number")
}
