//! `/stats/summary`: upstream's `stats/v1alpha1.Summary`. A value that is not known is left out.

use serde_json::{Map, Value, json};

use skein_base::order::IntoMap as _;
use skein_io::metrics::Metrics;
use skein_io::stats::{CgroupStats, ContainerStats, FsUsage, InterfaceStats, NodeStats, PodStats};
use skein_object::Key;
use skein_object::kinds::POD;
use skein_object::time::KubeTime;
use skein_state::store::Snapshot;

/// The fields of a volume, each with the metric that holds its value.
const VOLUME_FIELDS: [(&str, &str); 6] = [
    ("availableBytes", "kubelet_volume_stats_available_bytes"),
    ("capacityBytes", "kubelet_volume_stats_capacity_bytes"),
    ("usedBytes", "kubelet_volume_stats_used_bytes"),
    ("inodes", "kubelet_volume_stats_inodes"),
    ("inodesFree", "kubelet_volume_stats_inodes_free"),
    ("inodesUsed", "kubelet_volume_stats_inodes_used"),
];

/// Builds the summary of the node `name`. The use of claims is taken from the `kubelet_volume_stats_*` in `volumes`.
pub fn document(name: &str, node: &NodeStats, view: &Snapshot, volumes: &Metrics) -> Value {
    let writer = Writer { time: json!(node.at.time()), view, volumes };
    let (machine, fs) = (&node.machine, |fs: &Option<FsUsage>| fs.as_ref().map(|fs| writer.fs(fs)));
    let runtime = fs(&node.image_fs).map(|fs| json!({"imageFs": fs, "containerFs": fs}));
    let rlimit =
        machine.threads.map(|threads| writer.timed([("maxpid", machine.max_threads), ("curproc", Some(threads))]));
    let parts = [
        ("network", writer.network(&node.interfaces)),
        ("fs", fs(&node.node_fs)),
        ("runtime", runtime),
        ("rlimit", rlimit),
    ];
    let own = writer.usage(json!({"nodeName": name, "startTime": node.booted.time()}), machine, &parts);
    json!({"node": own, "pods": node.pods.iter().map(|pod| writer.pod(pod)).collect::<Vec<_>>()})
}

struct Writer<'a> {
    time: Value,
    view: &'a Snapshot,
    volumes: &'a Metrics,
}

impl Writer<'_> {
    fn pod(&self, pod: &PodStats) -> Value {
        let containers: Vec<Value> = pod.containers.iter().map(|container| self.container(container)).collect();
        let reference = json!({"name": pod.name, "namespace": pod.namespace, "uid": pod.uid});
        let head = json!({"podRef": reference, "startTime": pod.started.time(), "containers": containers});
        self.usage(head, &pod.total, &[("network", self.network(&pod.interfaces)), ("volume", self.claims(pod))])
    }

    fn container(&self, container: &ContainerStats) -> Value {
        let logs = container.log_bytes.map(|bytes| self.timed([("usedBytes", Some(bytes))]));
        let head = json!({"name": container.name, "startTime": container.started.time()});
        self.usage(head, &container.stats, &[("logs", logs)])
    }

    /// Adds CPU, memory and those `parts` that are known to `object`.
    fn usage(&self, mut object: Value, stats: &CgroupStats, parts: &[(&str, Option<Value>)]) -> Value {
        object["cpu"] = self.timed([("usageNanoCores", stats.nano_cores), ("usageCoreNanoSeconds", Some(stats.cpu))]);
        object["memory"] = self.timed([
            ("availableBytes", stats.memory_limit.map(|limit| limit.saturating_sub(stats.working_set))),
            ("usageBytes", Some(stats.memory)),
            ("workingSetBytes", Some(stats.working_set)),
            ("rssBytes", stats.rss),
            ("pageFaults", stats.faults),
            ("majorPageFaults", stats.major_faults),
        ]);
        for (name, part) in parts.iter().filter_map(|(name, part)| Some((*name, part.clone()?))) {
            object[name] = part;
        }
        object
    }

    /// Lists all interfaces, and repeats `eth0` or else the busiest as the default.
    fn network(&self, interfaces: &[InterfaceStats]) -> Option<Value> {
        let one = |InterfaceStats { name, received, transmitted }: &InterfaceStats| {
            json!({
                "name": name, "rxBytes": received.bytes, "rxErrors": received.errors,
                "txBytes": transmitted.bytes, "txErrors": transmitted.errors,
            })
        };
        let mut network = one(interfaces.iter().max_by_key(|found| (found.name == "eth0", found.received.bytes))?);
        network["time"] = self.time.clone();
        network["interfaces"] = interfaces.iter().map(one).collect();
        Some(network)
    }

    fn fs(&self, fs: &FsUsage) -> Value {
        let fields = [
            ("availableBytes", fs.available),
            ("capacityBytes", fs.capacity),
            ("usedBytes", fs.used),
            ("inodes", fs.inodes),
            ("inodesFree", fs.inodes_free),
            ("inodesUsed", fs.inodes.saturating_sub(fs.inodes_free)),
        ];
        self.timed(fields.map(|(name, value)| (name, Some(value))))
    }

    /// Lists the pod's volumes whose claims are measured.
    fn claims(&self, pod: &PodStats) -> Option<Value> {
        let entry = self.view.get(&Key::new(&POD, &*pod.namespace, &*pod.name))?;
        let object = (!entry.ties.is_empty() && !self.volumes.families.is_empty()).then(|| entry.value())?;
        let volumes = object["spec"]["volumes"].as_array()?.iter().filter_map(|volume| {
            let name = volume["name"].as_str()?;
            let claim = match volume["persistentVolumeClaim"]["claimName"].as_str() {
                Some(claim) => claim.to_owned(),
                None => volume.get("ephemeral").map(|_| format!("{}-{name}", pod.name))?,
            };
            let mut stats =
                self.timed(VOLUME_FIELDS.map(|(field, metric)| (field, self.of_claim(metric, pod, &claim))));
            stats.get("capacityBytes")?;
            stats["name"] = name.into();
            stats["pvcRef"] = json!({"name": claim, "namespace": pod.namespace});
            Some(stats)
        });
        Some(volumes.collect::<Vec<_>>()).filter(|volumes| !volumes.is_empty()).map(Value::Array)
    }

    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the values were counts")]
    fn of_claim(&self, metric: &str, pod: &PodStats, claim: &str) -> Option<u64> {
        let wanted = [("namespace", pod.namespace.as_str()), ("persistentvolumeclaim", claim)];
        let mut series = self.volumes.families.iter().find(|family| family.name == metric)?.series.iter();
        let found =
            series.find(|s| wanted.iter().all(|w| s.labels.iter().any(|(name, value)| (&**name, &**value) == *w)));
        found.map(|series| series.value as u64)
    }

    /// Builds an object of the time and those `fields` that are known.
    fn timed<'a>(&self, fields: impl IntoIterator<Item = (&'a str, Option<u64>)>) -> Value {
        let known = fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), Value::from(value?))));
        Value::Object([("time".to_owned(), self.time.clone())].into_iter().chain(known).into_map::<Map<_, _>>())
    }
}
