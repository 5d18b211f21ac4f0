//! CPU and memory usage of the host and its containers, from kernel counters.
//!
//! For [`usage`], the previous request's sample starts the next window if its age is within bounds. Otherwise a new
//! window starts and the response takes one second. [`recent`] starts at a sample of the history instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use skein_io::{PodFilter, Usage};

use super::sample::{self, Sample, between};
use super::{Engine, lock};

/// Bounds on the length of a window between two requests.
const MIN_WINDOW: Duration = Duration::from_secs(5);
const MAX_WINDOW: Duration = Duration::from_secs(120);
/// Length of a window that starts with the request.
const FRESH_WINDOW: Duration = Duration::from_secs(1);

/// The last sample and the cached response.
#[derive(Debug, Default)]
pub struct Meter {
    start: Option<Sample>,
    cached: Option<(Instant, Usage)>,
}

/// Measures this machine and its containers.
pub async fn usage(engine: Arc<Engine>) -> Result<Usage, String> {
    // Concurrent requests wait here and share the cached response.
    let mut meter = engine.meter.lock().await;
    if let Some((at, answer)) = &meter.cached
        && at.elapsed() < MIN_WINDOW
    {
        return Ok(answer.clone());
    }
    engine.client().map_err(|e| e.to_string())?;
    let mut now = sample::take(&engine).await?;
    let usable = |seen: &Sample| (MIN_WINDOW..=MAX_WINDOW).contains(&now.taken.duration_since(seen.taken));
    let start = match meter.start.take().filter(usable) {
        Some(start) => start,
        None => {
            tokio::time::sleep(FRESH_WINDOW).await;
            std::mem::replace(&mut now, sample::take(&engine).await?)
        }
    };
    let answer = Usage { history: lock(&engine.history).of_node(), ..between(&start, &now) };
    *meter = Meter { start: Some(now), cached: Some((Instant::now(), answer.clone())) };
    Ok(answer)
}

/// Measures without waiting, except just after the agent has started, and adds the history of `pods`.
pub async fn recent(engine: Arc<Engine>, pods: Option<PodFilter>) -> Result<Usage, String> {
    let baseline = lock(&engine.history).baseline();
    let Some(start) = baseline else { return usage(engine).await };
    let now = sample::take(&engine).await?;
    let history = lock(&engine.history);
    let pod_history = pods.map(|filter| history.of_pods(&filter)).unwrap_or_default();
    Ok(Usage { history: history.of_node(), pod_history, ..between(&start, &now) })
}

/// Returns how many bytes of memory each pod uses now, by namespace and name.
pub async fn memory_by_pod(engine: &Engine) -> BTreeMap<(String, String), u64> {
    let mut pods = BTreeMap::new();
    for (container, counts) in sample::take(engine).await.into_iter().flat_map(|seen| seen.containers.into_values()) {
        *pods.entry((container.pod.namespace.clone(), container.pod.name.clone())).or_default() += counts.memory;
    }
    pods
}
