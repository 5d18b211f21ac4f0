//! The contents of `/metrics` and `/metrics/slis`: the API server's own series, and those of the other components.

use std::collections::BTreeMap;

use skein_io::metrics::Metrics;

use crate::monitoring::prometheus::requests::LONG_RUNNING;
use crate::monitoring::prometheus::{Collector, Source};
use crate::serving::state::Api;
use crate::{discovery::version, serving::routes};

impl Api {
    /// Sets the sources of all other components' metrics, and of the volumes' alone. Only the first call has an effect.
    pub fn set_collector(&self, all: Source, volumes: Source) {
        self.collector.set(Collector { all, volumes }).ok();
    }

    /// Returns the metrics of this node's volumes.
    pub(crate) async fn volume_metrics(&self) -> Metrics {
        match self.collector.get() {
            Some(collector) => (collector.volumes)().await,
            None => Metrics::default(),
        }
    }

    /// Returns this node's metrics, apart from those of pods. A worker serves no API and has no `apiserver_*` series.
    pub async fn node_metrics(&self) -> Metrics {
        let mut metrics = match self.collector.get() {
            Some(collector) => (collector.all)().await,
            None => Metrics::default(),
        };
        build_info(&mut metrics);
        if self.tokens.as_ref().is_none_or(|it| self.handle.trust_state().members.is_trusted(&it.issuer.id())) {
            self.collect_requests(&mut metrics);
            self.collect_objects(&mut metrics);
        }
        metrics
    }

    /// Returns the results of the health checks.
    pub fn sli_metrics(&self) -> Metrics {
        let (mut metrics, has_snapshots) = (Metrics::default(), self.handle.snapshots().has_changed().is_ok());
        let checks = metrics.gauge("kubernetes_healthcheck", "Whether a health check passes.");
        for endpoint in ["healthz", "livez", "readyz"] {
            checks.add(&[("name", "ping"), ("type", endpoint)], true);
            checks.add(&[("name", "snapshot"), ("type", endpoint)], has_snapshots);
        }
        checks.add(&[("name", "shutdown"), ("type", "readyz")], !self.shutdown.is_cancelled());
        metrics
    }

    fn collect_requests(&self, metrics: &mut Metrics) {
        let crds = self.crds();
        self.requests.collect(metrics, |group, version, resource| {
            crds.catalog.find(group, version, resource).is_some()
                || routes::parse(&format!("/apis/{group}/{version}")).is_some()
        });
        let labels = [("component", "apiserver"), ("resource", "pods"), ("verb", "CONNECT"), ("version", "v1")];
        let sessions = self.sessions.in_use();
        metrics.gauge(LONG_RUNNING.0, LONG_RUNNING.1).add(&labels, sessions);
    }

    fn collect_objects(&self, metrics: &mut Metrics) {
        let (view, mut counts) = (self.handle.snapshot(), BTreeMap::new());
        for kind in view.kinds() {
            let count = view.list(kind, None).count();
            if count > 0 || !kind.is_custom() {
                *counts.entry((kind.group, kind.plural)).or_insert(0) += count;
            }
        }
        for ((group, plural), count) in counts {
            let name = if group.is_empty() { plural.to_owned() } else { format!("{plural}.{group}") };
            metrics.gauge("apiserver_storage_objects", "Objects by resource.").add(&[("resource", &name)], count);
            metrics
                .gauge("apiserver_resource_objects", "Objects by group and resource.")
                .add(&[("group", group), ("resource", plural)], count);
        }
    }
}

fn build_info(metrics: &mut Metrics) {
    let document = version::document();
    let labels = [
        ("build_date", "buildDate"),
        ("compiler", "compiler"),
        ("git_commit", "gitCommit"),
        ("git_tree_state", "gitTreeState"),
        ("git_version", "gitVersion"),
        ("go_version", "goVersion"),
        ("major", "major"),
        ("minor", "minor"),
        ("platform", "platform"),
    ];
    let labels = labels.map(|(label, field)| (label, document[field].as_str().unwrap_or_default()));
    metrics.gauge("kubernetes_build_info", "The version of this build, in labels.").add(&labels, 1);
}
