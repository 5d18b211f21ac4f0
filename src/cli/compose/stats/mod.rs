//! `agent compose stats`.

mod counters;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::{Value, json};

use skein_app::join_names;
use skein_compose::Project;
use skein_deploy::compose::namespace::Namespace;
use skein_deploy::compose::objects;
use skein_deploy::compose::snapshot::{Container, Snapshot};
use skein_object::Quantity;
use skein_object::text::{printable, string};
use skein_object::typed::{List, Metadata, StringMap};

use super::ps::{align, fill};
use crate::output;
use counters::Counters;

/// Interval between two outputs. A node repeats its last measurement for that long.
const INTERVAL: Duration = Duration::from_secs(5);
/// Docker's mark of a figure that is not known.
const UNKNOWN: &str = "--";
/// Moves the cursor home, and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";
/// The template of the default table.
const TABLE: &str =
    "{{.ID}}\t{{.Name}}\t{{.CPUPerc}}\t{{.MemUsage}}\t{{.MemPerc}}\t{{.NetIO}}\t{{.BlockIO}}\t{{.PIDs}}\t{{.Node}}";
/// The fields of a row with their headers. They have Docker's names, and `Node` and `Service` are added.
const FIELDS: [(&str, &str); 11] = [
    ("BlockIO", "BLOCK I/O"),
    ("CPUPerc", "CPU %"),
    ("Container", "CONTAINER"),
    ("ID", "CONTAINER ID"),
    ("MemPerc", "MEM %"),
    ("MemUsage", "MEM USAGE / LIMIT"),
    ("Name", "NAME"),
    ("NetIO", "NET I/O"),
    ("Node", "MACHINE"),
    ("PIDs", "PIDS"),
    ("Service", "SERVICE"),
];

skein_object::views! {
    struct PodMetricsList {
        "items" => items: List<'a, PodMetrics<'a>>,
    }

    struct PodMetrics {
        "metadata" => metadata: Metadata<'a>,
        "containers" => containers: List<'a, ContainerMetrics<'a>>,
    }

    struct ContainerMetrics {
        "name" => name: &'a str,
        "usage" => usage: StringMap<'a>,
    }
}

/// The arguments of `stats`.
#[derive(clap::Args)]
pub struct Stats {
    /// The services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Also list the containers that do not run
    #[arg(short, long)]
    all: bool,
    /// `table`, `json`, or a template of fields such as '{{.Name}} {{.CPUPerc}}'
    #[arg(long, default_value = "table")]
    format: String,
    /// Print the figures once, and exit
    #[arg(long)]
    no_stream: bool,
    /// Print whole container IDs
    #[arg(long)]
    no_trunc: bool,
}

/// One reading of all containers.
#[derive(Default)]
struct Frame {
    rows: Vec<Value>,
    warnings: Vec<String>,
}

/// Prints the containers' resource use, once or until it is interrupted.
pub async fn run(namespace: &Namespace<'_>, project: Option<&Project>, args: &Stats) -> anyhow::Result<()> {
    // A bad template fails before anything is measured.
    render(&[], &args.format)?;
    let redraws = !args.no_stream && args.format != "json" && io::stdout().is_terminal();
    let mut warned = Vec::new();
    let mut frame = read(namespace, project, args).await?;
    loop {
        let text = format!("{}{}", if redraws { CLEAR } else { "" }, render(&frame.rows, &args.format)?);
        output::try_stdout(text.as_bytes()).map_err(|error| output::quiet_if_closed(error.into()))?;
        for warning in frame.warnings.iter().filter(|it| redraws || !warned.contains(*it)) {
            eprintln!("warning: {}", printable(warning));
        }
        if args.no_stream {
            return Ok(());
        }
        warned = frame.warnings;
        tokio::time::sleep(INTERVAL).await;
        // The stream outlasts a restart of the agent.
        let failed = |error: anyhow::Error| Frame { rows: Vec::new(), warnings: vec![format!("{error:#}")] };
        frame = read(namespace, project, args).await.unwrap_or_else(failed);
    }
}

async fn read(namespace: &Namespace<'_>, project: Option<&Project>, args: &Stats) -> anyhow::Result<Frame> {
    let snapshot = Snapshot::read(namespace).await?;
    let services = snapshot.select(&args.services, project.filter(|_| !args.services.is_empty()))?;
    let mut containers = snapshot.containers_of(&services);
    containers.retain(|it| args.all || was_running(it));
    let nodes = BTreeSet::from_iter(containers.iter().filter(|it| was_running(it)).map(node_of));
    let path = format!("/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods", namespace.name);
    let pages = join_all(nodes.iter().map(|node| Counters::of(namespace.client, node)));
    let (metrics, pages) = tokio::join!(namespace.client.get(&path), pages);
    let metrics = metrics?;
    let mut frame = Frame::default();
    for (node, page) in nodes.iter().zip(&pages) {
        let running = containers.iter().filter(|it| node_of(it) == *node && was_running(it));
        let unknown = Vec::from_iter(running.filter(|it| usage(&metrics, it).is_none()).map(Container::name));
        if !unknown.is_empty() {
            frame.warnings.push(format!("machine {node} has not reported the use of {}", join_names(&unknown)));
        } else if let Err(error) = page {
            frame.warnings.push(format!("the I/O and the processes on machine {node} are unknown: {error:#}"));
        }
    }
    let blank = Counters::default();
    for container in &containers {
        let page = nodes.iter().zip(&pages).find(|(node, _)| **node == node_of(container));
        let counters = page.and_then(|(_, page)| page.as_ref().ok()).filter(|_| was_running(container));
        frame.rows.push(row(container, usage(&metrics, container), counters.unwrap_or(&blank), args.no_trunc));
    }
    Ok(frame)
}

/// Returns whether a container ran when its node last reported. That of a lost node may still do so.
fn was_running(container: &Container<'_>) -> bool {
    container.status.state().running().is_some()
}

fn node_of<'a>(container: &Container<'a>) -> &'a str {
    objects::node_of(container.pod).unwrap_or_default()
}

fn usage<'a>(metrics: &'a Value, container: &Container<'_>) -> Option<StringMap<'a>> {
    let pod = PodMetricsList::of(metrics).items().find(|it| it.metadata().name() == objects::name(container.pod))?;
    Some(pod.containers().find(|it| it.name() == container.spec.name())?.usage())
}

fn row(container: &Container<'_>, usage: Option<StringMap<'_>>, counters: &Counters, is_whole: bool) -> Value {
    let amount = |all: StringMap<'_>, name: &str| Some(all.get(name)?.parse::<Quantity>().ok()?.as_f64());
    let memory = usage.and_then(|it| amount(it, "memory"));
    let limit = amount(container.spec.resources().limits(), "memory");
    let limit = limit.or_else(|| counters.sum("machine_memory_bytes", &[])).filter(|it| *it > 0.0);
    let pod = Metadata::of_object(container.pod);
    let of_pod = [("namespace", pod.namespace()), ("pod", pod.name())];
    let of_container = [of_pod[0], of_pod[1], ("container", container.spec.name())];
    let traffic = |metrics: [&str; 2], labels: &[(&str, &str)]| {
        metrics.map(|metric| known(counters.sum(metric, labels), decimal_size)).join(" / ")
    };
    let id = container.status.container_id().trim_start_matches("docker://");
    json!({
        "BlockIO": traffic(["container_fs_reads_bytes_total", "container_fs_writes_bytes_total"], &of_container),
        "CPUPerc": known(usage.and_then(|it| amount(it, "cpu")), percent),
        "Container": id,
        "ID": if is_whole { id.to_owned() } else { format!("{id:.12}") },
        "MemPerc": known(memory.zip(limit).map(|(used, limit)| used / limit), percent),
        "MemUsage": format!("{} / {}", known(memory, binary_size), known(limit, binary_size)),
        "Name": container.name(),
        "NetIO": traffic(["container_network_receive_bytes_total", "container_network_transmit_bytes_total"], &of_pod),
        "Node": node_of(container),
        "PIDs": known(counters.sum("container_threads", &of_container), |count| count.to_string()),
        "Service": container.service,
    })
}

fn known(figure: Option<f64>, format: fn(f64) -> String) -> String {
    figure.map_or_else(|| UNKNOWN.to_owned(), format)
}

fn percent(share: f64) -> String {
    format!("{:.2}%", share * 100.0)
}

fn binary_size(bytes: f64) -> String {
    scaled(bytes, 1024.0, ["B", "KiB", "MiB", "GiB", "TiB"], 4)
}

fn decimal_size(bytes: f64) -> String {
    scaled(bytes, 1000.0, ["B", "kB", "MB", "GB", "TB"], 3)
}

/// Formats a size as Docker does: in its largest unit, with at most so many significant `digits`.
fn scaled(mut amount: f64, base: f64, units: [&str; 5], digits: i32) -> String {
    let mut unit = 0;
    while amount >= base && unit + 1 < units.len() {
        amount /= base;
        unit += 1;
    }
    let whole_digits = amount.max(1.0).log10() as i32 + 1;
    let precision = 10_f64.powi((digits - whole_digits).max(0));
    format!("{}{}", (amount * precision).round() / precision, units[unit])
}

fn render(rows: &[Value], format: &str) -> anyhow::Result<String> {
    let (template, is_table) = match format {
        "table" => (TABLE, true),
        "json" | "{{json .}}" => return Ok(rows.iter().map(|row| format!("{row}\n")).collect()),
        format => format.strip_prefix("table ").map_or((format, false), |template| (template, true)),
    };
    let template = template.replace("\\t", "\t");
    let names = FIELDS.map(|(name, _)| name);
    let header = |field: &str| FIELDS.iter().find(|it| it.0 == field).map_or("", |it| it.1).to_owned();
    let mut lines = vec![fill(&template, &names, &header)?];
    for row in rows {
        lines.push(fill(&template, &names, &|field| printable(string(&row[field])))?);
    }
    Ok(if is_table { align(&lines) } else { lines.into_iter().skip(1).map(|line| line + "\n").collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_written_as_docker_writes_them() {
        assert_eq!([0.0, 815_104.0, 2_879_390.0, 67_108_864.0].map(binary_size), ["0B", "796KiB", "2.746MiB", "64MiB"]);
        assert_eq!([648.0, 1_266.0, 12_400_000.0].map(decimal_size), ["648B", "1.27kB", "12.4MB"]);
    }
}
