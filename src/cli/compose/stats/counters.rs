//! Reads the figures that the resource metrics lack from a node's `/metrics/cadvisor`.

use hyper::Method;
use hyper::body::Bytes;

use skein_client::Client;

/// A node's page, in Prometheus's text format. The default one knows nothing.
#[derive(Default)]
pub struct Counters(String);

impl Counters {
    /// Fetches the page of `node`.
    pub async fn of(client: &Client, node: &str) -> anyhow::Result<Self> {
        let path = format!("/api/v1/nodes/{node}/proxy/metrics/cadvisor");
        let (status, body) = client.raw(Method::GET, &path, "application/json", Bytes::new()).await?;
        if !status.is_success() {
            return Err(client.refusal(status, &body).into());
        }
        Ok(Self(String::from_utf8_lossy(&body).into_owned()))
    }

    /// Sums the series of `metric` that have all `labels`, whose values need no escaping. `None` if there is none.
    pub fn sum(&self, metric: &str, labels: &[(&str, &str)]) -> Option<f64> {
        let wanted = Vec::from_iter(labels.iter().map(|(name, value)| format!("{name}=\"{value}\"")));
        let read = |line: &str| {
            let rest = line.strip_prefix(metric)?;
            let (own, value) = match rest.strip_prefix('{') {
                Some(rest) => rest.rsplit_once('}')?,
                None => ("", rest.strip_prefix(' ')?),
            };
            let has_all = wanted.iter().all(|label| own.split(',').any(|it| it == label));
            value.split_whitespace().next().filter(|_| has_all)?.parse::<f64>().ok()
        };
        self.0.lines().filter_map(read).reduce(|sum, value| sum + value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_series_of_that_name_and_container_are_summed() {
        let lines = [
            "# HELP reads Reads.",
            r#"reads{container="db",device="a",pod="p"} 1"#,
            r#"reads{container="db",device="b",pod="p"} 2e0 1700000000"#,
            r#"reads{container="db",device="a",pod="p2"} 4"#,
            r#"reads_max{container="db",pod="p"} 8"#,
            "memory 16",
        ];
        let counters = Counters(lines.join("\n"));
        assert_eq!(counters.sum("reads", &[("pod", "p"), ("container", "db")]), Some(3.0));
        assert_eq!(counters.sum("reads", &[("pod", "p"), ("container", "web")]), None);
        assert_eq!(counters.sum("memory", &[]), Some(16.0));
    }
}
