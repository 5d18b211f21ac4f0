//! Prometheus metrics: the exposition formats, and the counters of API requests.

pub mod encode;
pub mod requests;

use futures_util::future::BoxFuture;

use skein_io::metrics::Metrics;

/// Collects the metrics of the agent's other components.
pub type Collector = Box<dyn Fn() -> BoxFuture<'static, Metrics> + Send + Sync>;
