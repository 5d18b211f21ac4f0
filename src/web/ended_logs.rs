//! Reads the logs of ended containers for the log view, which sorts their lines in before those of the present ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt as _;
use hyper::{Method, Request, StatusCode};
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use skein_api::{Body, Caller, now};
use skein_base::ids::Uid;
use skein_insight::apps::log_owners::workload_of;
use skein_io::{EndedLog, EndedLogs};
use skein_object::typed::{ContainerStatus, Pod, Workload};
use skein_state::store::Entry;

use super::backend::{Backend, Failure, lock, object_path};
use super::log_lines::LineSplitter;
use super::logs::{Seen, Sources, tail_of};

/// The earlier logs of one view.
#[derive(Clone)]
pub struct EarlierLogs {
    pub backend: Arc<Backend>,
    pub caller: Caller,
    pub namespace: String,
    /// The workloads whose logs are shown.
    pub workloads: Vec<Uid>,
    /// The pods that the view follows. Their earlier containers are shown too.
    pub pods: Vec<Arc<Entry>>,
    pub sources: Sources,
    pub seen: Seen,
    /// The text that lines must contain, in lower case.
    pub search: String,
    /// The number of past lines for the whole view.
    pub budget: usize,
    pub lines: mpsc::Sender<Value>,
}

impl EarlierLogs {
    /// Sends the lines of the logs that are not seen yet. The view's first look adds a notice for whatever is missing.
    pub async fn send(self, is_first: bool) {
        let listed = match self.list().await {
            // The user may read only the logs of some pods.
            Err(failure) if failure.status == StatusCode::FORBIDDEN || !is_first => return,
            Err(failure) => return self.notice("earlier logs", &failure.message).await,
            Ok(listed) => listed,
        };
        for node in listed.unreachable.iter().filter(|_| is_first) {
            self.notice(node, "this machine does not answer, so any logs that it has are missing").await;
        }
        let mut series = BTreeMap::<_, Vec<&EndedLog>>::new();
        for log in listed.logs.iter().filter(|log| self.sources.shows(&log.container) && self.is_wanted(log)) {
            if lock(&self.seen).insert(log.id.clone()) {
                series.entry((log.workload, log.container.as_str())).or_default().push(log);
            }
        }
        let share = (self.budget / series.len().max(1)).max(1);
        for ((workload, container), logs) in series {
            // Earlier lines would hide that the start of a later log is left out.
            if self.is_cut(workload, container).await {
                continue;
            }
            let mut left = share;
            for log in logs.into_iter().rev() {
                match self.read(log, left).await {
                    Ok(count) if count >= left => break,
                    Ok(count) => left -= count,
                    Err(failure) => self.notice(&self.source(log), &failure.message).await,
                }
            }
        }
    }

    async fn list(&self) -> Result<EndedLogs, Failure> {
        let path = format!("/skein.dev/logs/{}", self.namespace);
        let listed = self.backend.request(&self.caller, Method::GET, &path, None).await?;
        serde_json::from_value(listed).map_err(Failure::internal)
    }

    fn is_wanted(&self, log: &EndedLog) -> bool {
        let Some(pod) = self.pods.iter().find(|pod| pod.key.name == log.pod) else {
            return self.workloads.contains(&log.workload);
        };
        let is_followed = |status: ContainerStatus<'_>| {
            let is_running = status.state().running().is_some();
            let exited = status.last_exit().and_then(|exit| exit.container_id()).filter(|_| !is_running);
            exited.unwrap_or(status.container_id()).ends_with(&log.id)
        };
        !Pod::of(&pod.value()).status().all_containers().any(is_followed)
    }

    /// Returns whether a present container of a workload has more lines than the view reads.
    async fn is_cut(&self, workload: Uid, container: &str) -> bool {
        let view = self.backend.handle.snapshot();
        for pod in &self.pods {
            if workload_of(&view, pod).is_none_or(|found| found.uid != workload) {
                continue;
            }
            let tail = tail_of(pod, self.pods.len(), self.budget);
            let uri = format!("{}/log?container={container}&tailLines={}", object_path(&pod.key), tail + 1);
            let Ok(response) = self.backend.send(&self.caller, Request::get(uri), Body::empty()).await else {
                continue;
            };
            let mut chunks = response.into_body().into_data_stream();
            let mut count = 0;
            while let Some(Ok(chunk)) = chunks.next().await {
                count += chunk.split(|byte| *byte == b'\n').count() - 1;
            }
            if count > tail {
                return true;
            }
        }
        false
    }

    /// Sends the matching ones of a log's last `tail` lines, and returns how many lines it has read.
    async fn read(&self, log: &EndedLog, tail: usize) -> Result<usize, Failure> {
        let EndedLog { id, node, started, .. } = log;
        let uri = format!("/skein.dev/logs/{}?node={node}&id={id}&tailLines={tail}", self.namespace);
        let response = self.backend.send(&self.caller, Request::get(uri), Body::empty()).await?;
        let source = self.source(log);
        let mut chunks = response.into_body().into_data_stream();
        let mut splitter = LineSplitter::default();
        let mut count = 0;
        loop {
            let chunk = chunks.next().await.transpose().map_err(Failure::internal)?;
            let lines = match &chunk {
                Some(chunk) => splitter.feed(chunk),
                None => Vec::from_iter(splitter.finish()),
            };
            count += lines.len();
            for (time, text) in lines {
                if self.search.is_empty() || text.to_lowercase().contains(&self.search) {
                    let micros = time.map_or(started.0, Timestamp::as_microsecond);
                    self.lines.send(json!([micros, source, text, false])).await.ok();
                }
            }
            if chunk.is_none() {
                return Ok(count);
            }
        }
    }

    fn source(&self, log: &EndedLog) -> String {
        match self.sources.service(&log.container) {
            Some(service) => service.to_owned(),
            None if self.has_one_container(log) => log.pod.clone(),
            None => format!("{}/{}", log.pod, log.container),
        }
    }

    fn has_one_container(&self, log: &EndedLog) -> bool {
        if let Some(pod) = self.pods.iter().find(|pod| pod.key.name == log.pod) {
            return Pod::of(&pod.value()).spec().all_containers().count() == 1;
        }
        let workload = self.backend.handle.snapshot().by_uid(log.workload).map(|found| found.value());
        workload.is_some_and(|workload| Workload::of(&workload).pod_spec().all_containers().count() == 1)
    }

    async fn notice(&self, source: &str, text: &str) {
        self.lines.send(json!([now().0, source, text, true])).await.ok();
    }
}
