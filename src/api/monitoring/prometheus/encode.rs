//! Encodes [`Metrics`] in Prometheus's text format or as OpenMetrics.

use std::fmt;
use std::io::Write as _;

use axum::body::Body;
use axum::http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use flate2::Compression;
use flate2::write::GzEncoder;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use skein_io::metrics::{Family, MetricKind, Metrics, Series};

use crate::serving::respond::with_type;
use crate::serving::status::Status;

/// Maximum size of an encoded page. The text repeats names and labels, so it can be far larger than the data.
const MAX_TEXT_BYTES: usize = 32 << 20;
const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Builds the response to a scrape, in the format and the encoding that `headers` ask for.
///
/// `metrics` may come from an untrusted worker, so families and series with invalid names are left out.
///
/// # Errors
/// 503 if the text is too large.
pub fn respond(metrics: Metrics, headers: &HeaderMap) -> Result<Response<Body>, Status> {
    let is_open = quality(headers, ACCEPT, "application/openmetrics-text") > quality(headers, ACCEPT, "text/plain");
    let (mut registry, mut body) = (Registry::default(), BoundedText::default());
    registry.register_collector(Box::new(Scrape(metrics)));
    let written =
        if is_open { text::encode(&mut body, &registry) } else { prometheus_text::encode(&mut body, &registry) };
    written.map_err(|_| Status::unavailable(format!("the metrics exceed {} MiB as text", MAX_TEXT_BYTES >> 20)))?;
    let BoundedText(body) = body;
    let media = if is_open { OPEN_METRICS } else { TEXT };
    let Some(packed) = (quality(headers, ACCEPT_ENCODING, "gzip") > 0.0).then(|| gzip(&body)).flatten() else {
        return Ok(with_type(StatusCode::OK, media, body));
    };
    let mut response = with_type(StatusCode::OK, media, packed);
    response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    Ok(response)
}

/// A string that refuses to grow past [`MAX_TEXT_BYTES`].
#[derive(Default)]
struct BoundedText(String);

impl fmt::Write for BoundedText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.0.len() + text.len() > MAX_TEXT_BYTES {
            return Err(fmt::Error);
        }
        self.0.push_str(text);
        Ok(())
    }
}

/// Returns the highest `q` with which the header `name` lists `value`, or 0.
fn quality(headers: &HeaderMap, name: HeaderName, value: &str) -> f32 {
    let items =
        headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(','));
    let weigh = |item: &str| {
        let mut parts = item.split(';').map(str::trim);
        parts.next().filter(|first| first.eq_ignore_ascii_case(value))?;
        Some(parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    };
    items.filter_map(weigh).fold(0.0, f32::max)
}

fn gzip(text: &str) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).ok()
}

#[derive(Debug)]
struct Scrape(Metrics);

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let mut families = self.0.families.iter().filter(|family| !family.series.is_empty() && is_name(&family.name));
        families.try_for_each(|family| encode_family(family, &mut encoder))
    }
}

fn encode_family(family: &Family, encoder: &mut DescriptorEncoder) -> fmt::Result {
    // The library appends a counter's suffix.
    let (name, kind) = match (family.kind, family.name.strip_suffix("_total")) {
        (MetricKind::Counter, Some(stem)) if is_name(stem) => (stem, MetricType::Counter),
        (MetricKind::Counter, _) => (&*family.name, MetricType::Unknown),
        (MetricKind::Gauge, _) => (&*family.name, MetricType::Gauge),
        (MetricKind::Histogram, _) => (&*family.name, MetricType::Histogram),
    };
    // The library does not escape the help of OpenMetrics.
    let help = family.help.replace(|letter: char| letter.is_control() || letter == '\\' || letter == '"', " ");
    let mut encoder = encoder.encode_descriptor(name, &help, None, kind)?;
    for series in family.series.iter().filter(|series| series.labels.iter().all(|(name, _)| is_name(name))) {
        let labels: Vec<(&str, &str)> = series.labels.iter().map(|(name, value)| (&**name, &**value)).collect();
        encode_series(series, kind, &mut encoder.encode_family(&labels)?)?;
    }
    Ok(())
}

fn encode_series(series: &Series, kind: MetricType, encoder: &mut MetricEncoder) -> fmt::Result {
    let (value, whole) = (series.value, series.value as i64);
    let is_whole = whole as f64 == value;
    match kind {
        MetricType::Histogram => {
            let mut buckets = series.buckets.clone();
            let count = buckets.iter().try_fold(0_u64, |count, bucket| count.checked_add(bucket.1));
            let (Some(last), Some(count)) = (buckets.last_mut(), count) else { return Ok(()) };
            last.0 = f64::INFINITY;
            encoder.encode_histogram::<NoLabelSet>(value, count, &buckets, None)
        }
        MetricType::Counter => match u64::try_from(whole) {
            Ok(whole) if is_whole => encoder.encode_counter::<NoLabelSet, _, f64>(&whole, None),
            _ => encoder.encode_counter::<NoLabelSet, _, f64>(&value, None),
        },
        _ if is_whole => encoder.encode_gauge(&whole),
        _ => encoder.encode_gauge(&value),
    }
}

fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http_body_util::BodyExt as _;
    use skein_io::metrics::Histogram;

    use super::*;

    async fn encoded(metrics: Metrics, accept: &'static str) -> String {
        let response = respond(metrics, &HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))])).unwrap();
        String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().into()).unwrap()
    }

    #[tokio::test]
    async fn the_preferred_format_is_served() {
        let (mut metrics, mut histogram) = (Metrics::default(), Histogram::new(&[0.5]));
        histogram.observe(Duration::from_secs(2));
        metrics.counter("a_total", "A.").add(&[], 3);
        metrics.histogram("b_seconds", "B.").add_histogram(&[], &histogram);
        let open = encoded(metrics.clone(), "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3").await;
        assert!(open.contains("# TYPE a counter\na_total 3\n") && open.ends_with("# EOF\n"), "{open}");
        for accept in ["*/*", "application/openmetrics-text;q=0.1, text/plain"] {
            let text = encoded(metrics.clone(), accept).await;
            assert!(text.contains("# TYPE a_total counter\na_total 3\n") && !text.contains("EOF"), "{text}");
            assert!(text.contains("b_seconds_bucket{le=\"0.5\"} 0\nb_seconds_bucket{le=\"+Inf\"} 1\n"), "{text}");
        }
    }

    #[tokio::test]
    async fn text_cannot_add_lines() {
        let mut metrics = Metrics::default();
        metrics.gauge("a", "A.\nforged 1").add(&[("n", "\"}\nforged 1")], 1).add(&[("\nforged", "")], 1);
        metrics.gauge("b 1\nforged", "B.").add(&[], 1);
        for accept in ["text/plain", "application/openmetrics-text"] {
            let text = encoded(metrics.clone(), accept).await;
            let samples: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
            assert_eq!(samples, [r#"a{n="\"}\nforged 1"} 1"#]);
        }
    }

    #[test]
    fn a_page_that_expands_past_the_limit_is_refused() {
        let mut metrics = Metrics::default();
        let family = metrics.gauge("a", "A.");
        for number in 0..40 {
            family.add(&[("n", &number.to_string())], 1);
        }
        metrics.families[0].name = "a".repeat(1 << 20).into();
        for accept in ["text/plain", "application/openmetrics-text"] {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(respond(metrics.clone(), &headers).unwrap_err().response().status(), 503);
        }
    }
}
