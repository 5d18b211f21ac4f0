//! Prometheus metrics: the exposition formats, and the counters of API requests.

pub mod encode;
pub mod requests;

use futures_util::future::BoxFuture;

use skein_io::metrics::Metrics;

/// Collects a set of metrics.
pub type Source = Box<dyn Fn() -> BoxFuture<'static, Metrics> + Send + Sync>;

/// The sources of the metrics of the agent's other components.
pub struct Collector {
    /// Collects those of all components.
    pub all: Source,
    /// Collects only those of volumes.
    pub volumes: Source,
}
