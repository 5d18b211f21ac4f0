//! Metrics as plain data. Components fill in a [`Metrics`] when they are scraped, and the API server encodes it.

use std::borrow::Cow;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The result of one scrape.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Metrics {
    /// The families, each name once.
    pub families: Vec<Family>,
}

/// All series of one name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Family {
    /// The full name; a counter's ends in `_total`.
    pub name: Cow<'static, str>,
    /// One sentence that describes the metric.
    pub help: Cow<'static, str>,
    /// The metric type.
    pub kind: MetricKind,
    /// The series. A family without any is not encoded.
    pub series: Vec<Series>,
}

/// The type of a [`Family`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetricKind {
    /// A value that only grows until its process restarts.
    Counter,
    /// A value that goes up and down.
    Gauge,
    /// Observations counted in buckets.
    Histogram,
}

/// One series of a [`Family`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Series {
    /// Label names and values. Values may hold any text.
    pub labels: Vec<(Cow<'static, str>, String)>,
    /// The value, or a histogram's sum.
    pub value: f64,
    /// A histogram's upper bounds, each with the observations above the previous bound. JSON has no infinity, so the
    /// last bound is a placeholder for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub buckets: Vec<(f64, u64)>,
}

impl Metrics {
    /// Returns the gauge `name`, which is created on first use.
    pub fn gauge(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.family(name, help, MetricKind::Gauge)
    }

    /// Returns the counter `name`, which ends in `_total` and is created on first use.
    pub fn counter(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.family(name, help, MetricKind::Counter)
    }

    /// Returns the histogram `name`, which is created on first use.
    pub fn histogram(&mut self, name: &'static str, help: &'static str) -> &mut Family {
        self.family(name, help, MetricKind::Histogram)
    }

    /// Adds the series of `other`.
    pub fn extend(&mut self, other: Self) {
        for family in other.families {
            match self.families.iter_mut().find(|known| known.name == family.name) {
                Some(known) => known.series.extend(family.series),
                None => self.families.push(family),
            }
        }
    }

    fn family(&mut self, name: &'static str, help: &'static str, kind: MetricKind) -> &mut Family {
        let index = self.families.iter().rposition(|family| family.name == name).unwrap_or_else(|| {
            self.families.push(Family { name: name.into(), help: help.into(), kind, series: Vec::new() });
            self.families.len() - 1
        });
        &mut self.families[index]
    }
}

impl Family {
    /// Adds a series of a counter or a gauge.
    pub fn add(&mut self, labels: &[(&'static str, &str)], value: impl SampleValue) -> &mut Self {
        self.push(labels, value.to_f64(), Vec::new())
    }

    /// Adds a series of a histogram.
    pub fn add_histogram(&mut self, labels: &[(&'static str, &str)], histogram: &Histogram) -> &mut Self {
        let bounds = histogram.bounds.iter().copied().chain([0.0]);
        self.push(labels, histogram.sum, bounds.zip(histogram.counts.iter().copied()).collect())
    }

    fn push(&mut self, labels: &[(&'static str, &str)], value: f64, buckets: Vec<(f64, u64)>) -> &mut Self {
        let labels = labels.iter().map(|(name, value)| (Cow::Borrowed(*name), (*value).to_owned())).collect();
        // JSON cannot carry other numbers between nodes.
        self.series.extend(value.is_finite().then_some(Series { labels, value, buckets }));
        self
    }
}

/// A number that can be the value of a series.
pub trait SampleValue {
    /// Converts to Prometheus's only number type. Durations become seconds.
    fn to_f64(self) -> f64;
}

macro_rules! sample_values {
    ($($number:ty),*) => {$(
        impl SampleValue for $number {
            #[allow(clippy::cast_precision_loss, clippy::cast_lossless, clippy::unnecessary_cast)]
            fn to_f64(self) -> f64 {
                self as f64
            }
        }
    )*};
}
sample_values!(f64, u64, i64, u32, i32, usize);

impl SampleValue for bool {
    fn to_f64(self) -> f64 {
        f64::from(self)
    }
}

impl SampleValue for Duration {
    fn to_f64(self) -> f64 {
        self.as_secs_f64()
    }
}

/// Durations counted in fixed buckets.
#[derive(Clone, Debug)]
pub struct Histogram {
    bounds: &'static [f64],
    /// One count for each bound, and one for the rest.
    counts: Vec<u64>,
    sum: f64,
}

impl Histogram {
    /// Creates an empty histogram with ascending upper `bounds` in seconds.
    pub fn new(bounds: &'static [f64]) -> Self {
        Self { bounds, counts: vec![0; bounds.len() + 1], sum: 0.0 }
    }

    /// Counts one duration.
    pub fn observe(&mut self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        self.counts[self.bounds.partition_point(|bound| *bound < seconds)] += 1;
        self.sum += seconds;
    }

    /// Returns whether nothing has been counted.
    pub fn is_empty(&self) -> bool {
        self.counts.iter().all(|count| *count == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_in_the_first_bucket_that_holds_it() {
        let (mut histogram, mut metrics) = (Histogram::new(&[0.5, 1.0]), Metrics::default());
        for millis in [250, 500, 750, 4_000] {
            histogram.observe(Duration::from_millis(millis));
        }
        metrics.histogram("a_seconds", "A.").add_histogram(&[], &histogram);
        assert_eq!(metrics.families[0].series[0].buckets, [(0.5, 2), (1.0, 1), (0.0, 1)]);
    }

    #[test]
    fn each_name_has_one_family() {
        let (mut metrics, mut other) = (Metrics::default(), Metrics::default());
        metrics.gauge("a", "A.").add(&[("n", "1")], 1);
        metrics.gauge("a", "A.").add(&[("n", "2")], true);
        other.gauge("a", "A.").add(&[("n", "3")], 0.5);
        metrics.extend(other);
        assert_eq!(metrics.families.iter().map(|family| family.series.len()).collect::<Vec<_>>(), [3]);
    }
}
