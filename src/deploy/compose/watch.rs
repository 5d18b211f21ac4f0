//! Follows the objects of some kinds in a project's namespace: a list, then watches.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{self, LocalBoxStream, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};
use http_body_util::BodyExt as _;
use hyper::Method;
use serde_json::Value;

use skein_client::{self as client, JSON};

use super::namespace::Namespace;
use super::objects::{self, Kind};

/// The longest wait for a change, so that callers can check their timeouts. It is also the pause after a failure.
const MAX_WAIT: Duration = Duration::from_millis(500);

/// The interval between lists, which reveal a connection that has died silently.
const RELIST_INTERVAL: Duration = Duration::from_secs(15);

/// A part of the response to a watch, with the index of its kind. `None` marks the end.
type Chunk = Option<(usize, Bytes)>;

/// The objects of some kinds, kept up to date.
pub struct Watch<'a> {
    namespace: &'a Namespace<'a>,
    kinds: &'a [Kind],
    objects: Vec<Value>,
    chunks: SelectAll<LocalBoxStream<'a, Chunk>>,
    /// The incomplete last line of each kind's response.
    partial: Vec<Vec<u8>>,
    /// The time of the last list, unless a watch has ended since.
    listed: Option<Instant>,
}

impl<'a> Watch<'a> {
    /// Creates a watch that has read nothing yet.
    pub fn new(namespace: &'a Namespace<'a>, kinds: &'a [Kind]) -> Self {
        Self { namespace, kinds, objects: Vec::new(), chunks: SelectAll::new(), partial: Vec::new(), listed: None }
    }

    /// Returns the objects.
    ///
    /// # Errors
    /// Fails if they have to be listed and the server refuses. A later call tries again.
    pub async fn read(&mut self) -> anyhow::Result<Vec<Value>> {
        if self.listed.is_none_or(|listed| listed.elapsed() > RELIST_INTERVAL) {
            *self = Self::new(self.namespace, self.kinds);
            let lists = try_join_all(self.kinds.iter().map(|&kind| self.namespace.list_kind(kind))).await?;
            for (index, (objects, version)) in lists.into_iter().enumerate() {
                self.objects.extend(objects);
                self.chunks.push(self.open(index, &version));
                self.partial.push(Vec::new());
            }
            self.listed = Some(Instant::now());
        }
        Ok(self.objects.clone())
    }

    /// Waits for a change, for at most `MAX_WAIT`.
    pub async fn changed(&mut self) {
        let mut next = tokio::time::timeout(MAX_WAIT, self.chunks.next()).await.ok();
        while let Some(chunk) = next {
            if chunk.flatten().and_then(|(index, bytes)| self.receive(index, &bytes)).is_none() {
                self.listed = None;
                return tokio::time::sleep(MAX_WAIT).await;
            }
            next = self.chunks.next().now_or_never();
        }
    }

    /// Returns a watch that connects when it is first polled.
    fn open(&self, index: usize, version: &str) -> LocalBoxStream<'a, Chunk> {
        let ((api_version, _, resource), Namespace { client, name, .. }) = (self.kinds[index], self.namespace);
        let path = format!("{}?watch=true&resourceVersion={version}", objects::collection(api_version, name, resource));
        let opened = async move {
            let response = client.open(Method::GET, &path, JSON, client::full(Bytes::new())).await;
            stream::iter(response).flat_map(|response| response.into_body().into_data_stream())
        };
        opened.flatten_stream().map(move |bytes| Some((index, bytes.ok()?))).chain(stream::iter([None])).boxed_local()
    }

    /// Applies the events that `bytes` complete. Returns `None` if one is an error.
    fn receive(&mut self, index: usize, bytes: &[u8]) -> Option<()> {
        for part in bytes.split_inclusive(|&byte| byte == b'\n') {
            self.partial[index].extend_from_slice(part);
            if part.ends_with(b"\n") {
                let mut event: Value = serde_json::from_slice(&std::mem::take(&mut self.partial[index])).ok()?;
                let object = event.get_mut("object")?.take();
                match (event["type"].as_str()?, self.objects.iter().position(|it| objects::is_same(it, &object))) {
                    ("ADDED" | "MODIFIED", Some(known)) => self.objects[known] = object,
                    ("ADDED" | "MODIFIED", None) => self.objects.push(object),
                    ("DELETED", Some(known)) => drop(self.objects.remove(known)),
                    _ => return None,
                }
            }
        }
        Some(())
    }
}
