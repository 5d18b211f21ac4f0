//! Reads container logs from the daemon.

use std::collections::VecDeque;
use std::sync::Arc;

use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::{LogsOptions, LogsOptionsBuilder};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use skein_base::time::Wall;
use skein_io::{LogOptions, LogStream};
use skein_kubelet::action::labels;

use super::client::{READ_TIMEOUT, label_of};
use super::container::{is_running, state_of};
use super::daemon::LOCAL_LOG_DRIVER;
use super::lines::{Lines, is_partial, time_of};
use super::{Engine, wall};

/// Number of entries beyond the wanted lines that are searched for the parts of split lines. They hold 4 MiB.
const MAX_EXTRA_ENTRIES: u64 = 256;
/// More lines than fit into a log of Podman, which reserves memory for as many as it is asked for.
const MAX_PODMAN_LINES: u64 = 1 << 20;
/// Time by which the daemon may stamp a container's start after its first lines.
const START_MARGIN_SECS: i64 = 5;

/// Opens the log of a container managed by this node.
pub fn open(
    engine: Arc<Engine>,
    container: String,
    options: LogOptions,
) -> BoxFuture<'static, Result<LogStream, String>> {
    Box::pin(async move {
        let client = engine.client().map_err(|e| e.to_string())?;
        let found = match client.inspect(&container).await {
            Ok(found) if label_of(&found, labels::NODE) == Some(&engine.config.node) => found,
            Err(error) if !error.is_missing() => return Err(error.to_string()),
            _ => return Err(format!("No such container: {container}")),
        };
        let end = end_of_previous_run(&found).filter(|_| options.previous);
        let driver = found.host_config.and_then(|host| host.log_config?.typ);
        let lacks_newlines = driver.as_deref() == Some(LOCAL_LOG_DRIVER) && client.omits_newlines();
        let mut lines = Lines::new(options.timestamps, lacks_newlines);
        let tail_lines = match options.tail_lines {
            // The daemon would count from the end of the present run.
            _ if end.is_some() => None,
            Some(MAX_PODMAN_LINES..) if client.is_podman => None,
            Some(lines @ 1..) => {
                Some(lines.saturating_add(extra_entries(&engine, &container, lines).await.unwrap_or(0)))
            }
            other => other,
        };
        let follow = options.follow && end.is_none();
        let chunks = client.logs(&container, query(LogOptions { timestamps: true, tail_lines, follow, ..options }));
        let chunks = chunks
            .try_take_while(move |chunk| std::future::ready(Ok(end.is_none_or(|end| time_of(chunk) <= Some(end)))));
        let chunks = chunks.map_ok(move |chunk| lines.decode(chunk, super::now())).map_err(|e| e.to_string());
        let chunks = chunks.try_filter(|chunk| std::future::ready(!chunk.is_empty()));
        let chunks = match options.tail_lines.filter(|_| end.is_some()) {
            Some(count) => stream::iter(last_lines(chunks, count).await?).map(Ok).boxed(),
            None => chunks.boxed(),
        };
        Ok(limited(chunks, options.limit_bytes).boxed())
    })
}

/// Returns a time between the last exit of a running container and its start, if it has run before. The daemon stamps a
/// line a little after it is written, and some versions stamp a start after its first lines.
fn end_of_previous_run(found: &ContainerInspectResponse) -> Option<Wall> {
    let state = state_of(found);
    let finished = wall(state.finished_at.as_deref());
    let started = wall(state.started_at.as_deref());
    let has_run_before = is_running(found) && Wall::default() < finished && finished < started;
    has_run_before.then(|| Wall(finished.0.midpoint(started.0)))
}

/// Returns the chunks that hold the last `count` lines.
async fn last_lines(chunks: impl Stream<Item = Result<Bytes, String>>, count: u64) -> Result<VecDeque<Bytes>, String> {
    let mut chunks = std::pin::pin!(chunks);
    let mut kept = VecDeque::new();
    let mut lines = 0;
    while let Some(chunk) = chunks.try_next().await? {
        lines += u64::from(chunk.ends_with(b"\n"));
        kept.push_back(chunk);
        while lines > count {
            lines -= u64::from(kept.pop_front().is_some_and(|oldest| oldest.ends_with(b"\n")));
        }
    }
    Ok(kept)
}

/// Returns how many more entries than `lines` hold that many last lines. The daemon counts each part of a split line.
async fn extra_entries(engine: &Engine, container: &str, lines: u64) -> Option<u64> {
    let options = LogOptions { tail_lines: Some(lines.saturating_add(MAX_EXTRA_ENTRIES)), ..LogOptions::default() };
    let partial = engine.client().ok()?.logs(container, query(options)).map_ok(|chunk| is_partial(&chunk));
    let partial: Vec<_> = tokio::time::timeout(READ_TIMEOUT, partial.try_collect()).await.ok()?.ok()?;
    let (mut ends, mut parts) = (0, 0);
    for is_partial in partial.into_iter().rev() {
        *if is_partial { &mut parts } else { &mut ends } += 1;
        if ends > lines {
            break;
        }
    }
    Some(parts)
}

/// Returns the log tail of a run for its termination message, with Kubernetes' limits: 80 lines and 2,048 bytes.
pub async fn tail(engine: &Engine, container: &str, started: Wall) -> Option<String> {
    let since = Some(started.millis().div_euclid(1_000) - START_MARGIN_SECS);
    let options = LogOptions { tail_lines: Some(80), since, ..LogOptions::default() };
    let chunks = engine.client().ok()?.logs(container, query(options));
    let end = chunks.try_fold(Vec::new(), |mut end, chunk| {
        end.extend_from_slice(chunk.as_ref());
        end.drain(..end.len().saturating_sub(2_048));
        std::future::ready(Ok(end))
    });
    let end = tokio::time::timeout(READ_TIMEOUT, end).await.ok()?.ok()?;
    Some(String::from_utf8_lossy(&end).into_owned())
}

fn query(options: LogOptions) -> LogsOptions {
    let tail = options.tail_lines.map_or_else(|| "all".to_owned(), |lines| lines.to_string());
    let since = options.since.map_or(0, |s| i32::try_from(s.max(0)).unwrap_or(i32::MAX));
    LogsOptionsBuilder::default()
        .stdout(true)
        .stderr(true)
        .follow(options.follow)
        .timestamps(options.timestamps)
        .since(since)
        .tail(&tail)
        .build()
}

/// Truncates a log stream after `limit` bytes.
fn limited<S>(chunks: S, limit: Option<u64>) -> impl Stream<Item = Result<Bytes, String>> + Send
where
    S: Stream<Item = Result<Bytes, String>> + Send + Unpin,
{
    stream::unfold((chunks, limit), |(mut chunks, limit)| async move {
        if limit == Some(0) {
            return None;
        }
        let chunk = match chunks.next().await? {
            Ok(chunk) => chunk,
            Err(error) => return Some((Err(error), (chunks, Some(0)))),
        };
        let remaining = limit.map_or(usize::MAX, |left| usize::try_from(left).unwrap_or(usize::MAX));
        let chunk = chunk.slice(..chunk.len().min(remaining));
        let left = limit.map(|left| left.saturating_sub(chunk.len() as u64));
        Some((Ok(chunk), (chunks, left)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(chunks: &[Result<&'static str, &str>], limit: Option<u64>) -> Vec<Result<String, String>> {
        let chunks = chunks.iter().map(|p| p.map(|t| Bytes::from_static(t.as_bytes())).map_err(str::to_owned));
        let read = limited(stream::iter(chunks.collect::<Vec<_>>()), limit).boxed();
        read.map(|p| p.map(|b| String::from_utf8(b.to_vec()).unwrap())).collect().await
    }

    fn ok(text: &str) -> Result<String, String> {
        Ok(text.into())
    }

    #[tokio::test]
    async fn limit_truncates_within_a_chunk() {
        let chunks = [Ok("hello\n"), Ok("goose\n")];
        assert_eq!(read(&chunks, None).await, [ok("hello\n"), ok("goose\n")]);
        assert_eq!(read(&chunks, Some(8)).await, [ok("hello\n"), ok("go")]);
        assert_eq!(read(&chunks, Some(0)).await, []);
    }

    #[tokio::test]
    async fn an_error_ends_a_log() {
        let chunks = [Ok("hello\n"), Err("gone"), Ok("never\n")];
        assert_eq!(read(&chunks, None).await, [ok("hello\n"), Err("gone".into())]);
    }

    #[tokio::test]
    async fn the_last_lines_are_whole() {
        let chunks = ["one\n", "t", "wo\n", "thr", "ee\n"].map(|text| Ok(Bytes::from(text)));
        for (count, expected) in [(0, ""), (2, "two\nthree\n"), (9, "one\ntwo\nthree\n")] {
            let kept = last_lines(stream::iter(chunks.clone()), count).await.unwrap();
            assert_eq!(Vec::from(kept).concat(), expected.as_bytes());
        }
    }

    #[test]
    fn options_reach_docker() {
        let options = LogOptions {
            follow: true,
            tail_lines: Some(3),
            since: Some(1 << 40),
            timestamps: true,
            ..LogOptions::default()
        };
        let query = query(options);
        assert_eq!((query.follow, query.tail.as_str(), query.since, query.timestamps), (true, "3", i32::MAX, true));
    }
}
