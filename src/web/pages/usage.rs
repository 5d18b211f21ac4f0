//! CPU and memory: measured use, requests, and the bars that compare them.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Sum;
use std::ops::Add;

use maud::{Markup, html};
use serde::Deserialize;
use serde_json::Value;

use skein_base::time::Wall;
use skein_io::{ResourceUsage, UsagePoint};
use skein_object::{Key, Quantity};

use super::parts::none;
use crate::viewer::Viewer;

/// An amount of CPU and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
#[serde(from = "ResourceList")]
pub struct Amounts {
    /// CPU, in cores.
    pub cores: f64,
    /// Memory, in bytes.
    pub bytes: f64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ResourceList {
    cpu: Value,
    memory: Value,
}

impl From<ResourceList> for Amounts {
    fn from(list: ResourceList) -> Self {
        Self { cores: quantity(&list.cpu), bytes: quantity(&list.memory) }
    }
}

impl From<ResourceUsage> for Amounts {
    fn from(usage: ResourceUsage) -> Self {
        Self { cores: usage.nano_cores as f64 / 1e9, bytes: usage.bytes as f64 }
    }
}

impl Amounts {
    /// Reads a Kubernetes resource list.
    pub fn of(list: &Value) -> Self {
        Self { cores: quantity(&list["cpu"]), bytes: quantity(&list["memory"]) }
    }

    /// Returns the larger amount of each resource.
    pub fn max(self, other: Self) -> Self {
        Self { cores: self.cores.max(other.cores), bytes: self.bytes.max(other.bytes) }
    }
}

impl Add for Amounts {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { cores: self.cores + other.cores, bytes: self.bytes + other.bytes }
    }
}

impl Sum for Amounts {
    fn sum<I: Iterator<Item = Self>>(amounts: I) -> Self {
        amounts.fold(Self::default(), Add::add)
    }
}

fn quantity(value: &Value) -> f64 {
    if value.is_null() { 0.0 } else { Quantity::of(value).map_or(0.0, Quantity::as_f64) }
}

/// One of the two measured resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// CPU.
    Cpu,
    /// Memory.
    Memory,
}

impl Resource {
    /// Both resources.
    pub const ALL: [Self; 2] = [Self::Cpu, Self::Memory];

    /// Returns the name for a label.
    pub fn name(self) -> &'static str {
        if self == Self::Cpu { "CPU" } else { "Memory" }
    }

    /// Picks this resource's amount.
    pub fn of(self, amounts: Amounts) -> f64 {
        if self == Self::Cpu { amounts.cores } else { amounts.bytes }
    }

    /// Formats an amount in the units of kubectl: `250m`, `1.5 cores`, `64 Mi`.
    pub fn format(self, amount: f64) -> String {
        let rounded = |amount: f64| (amount * 10.0).round() / 10.0;
        match self {
            Self::Cpu if amount < 0.9995 => format!("{:.0}m", amount * 1e3),
            Self::Cpu if rounded(amount) == 1.0 => "1 core".into(),
            Self::Cpu => format!("{} cores", rounded(amount)),
            Self::Memory => {
                let units = [(40, "Ti"), (30, "Gi"), (20, "Mi")].map(|(power, unit)| (amount / 2f64.powi(power), unit));
                let (count, unit) = units.into_iter().find(|(count, _)| *count >= 1.0).unwrap_or(units[2]);
                format!("{} {unit}", if count < 100.0 { rounded(count) } else { count.round() })
            }
        }
    }
}

/// The use of something beside what it has requested and what it could have.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// The measured use, if it is known.
    pub used: Option<Amounts>,
    /// The sum of requests.
    pub requested: Amounts,
    /// The allocatable amounts of nodes, or zero.
    pub capacity: Amounts,
}

impl Load {
    /// Renders one resource in words and as a bar, on which a tick marks the request.
    pub fn gauge(&self, resource: Resource) -> Markup {
        let (used, requested) = (self.used.map(|used| resource.of(used)), resource.of(self.requested));
        if used.is_none() && requested == 0.0 && resource.of(self.capacity) == 0.0 {
            return none();
        }
        html! {
            div.gauge {
                span {
                    @if let Some(used) = used { b { (resource.format(used)) } span.sr-only { " used," } " " }
                    span.muted { (self.caption(resource)) }
                }
                (self.bar(resource))
            }
        }
    }

    /// Describes the request.
    pub fn request(&self, resource: Resource) -> String {
        let requested = resource.of(self.requested);
        if requested > 0.0 { resource.format(requested) + " requested" } else { "no request".into() }
    }

    fn caption(&self, resource: Resource) -> String {
        let (request, capacity) = (self.request(resource), resource.of(self.capacity));
        match (capacity > 0.0, self.used.is_some()) {
            (true, true) => format!("of {} · {request}", resource.format(capacity)),
            (true, false) => format!("{} in all · {request}", resource.format(capacity)),
            (false, true) => format!("· {request}"),
            (false, false) => request,
        }
    }

    /// Renders the bar alone, or nothing if there is nothing to compare.
    pub fn bar(&self, resource: Resource) -> Markup {
        let (requested, capacity) = (resource.of(self.requested), resource.of(self.capacity));
        let used = self.used.map_or(0.0, |used| resource.of(used));
        let full = if capacity > 0.0 { capacity } else { used.max(requested) * 1.25 };
        let share = |amount: f64| format!("{:.0}%", (amount / full * 100.0).clamp(1.0, 99.0));
        html! {
            @if capacity > 0.0 || requested > 0.0 && self.used.is_some() {
                svg.bar aria-hidden="true" {
                    @if used > 0.0 { rect.used.high[capacity > 0.0 && used > 0.9 * capacity] width=(share(used)) {} }
                    @if requested > 0.0 { rect.tick x=(share(requested)) {} }
                }
            }
        }
    }
}

/// The latest measurements of some nodes and their pods.
#[derive(Default)]
pub struct Measurements {
    nodes: BTreeMap<String, (Amounts, Vec<UsagePoint>)>,
    /// Each container's use, by namespace and pod.
    pods: BTreeMap<String, BTreeMap<String, Vec<(String, Amounts)>>>,
}

impl Measurements {
    /// Collects what is known of `nodes`, which may repeat.
    pub fn of<'a>(viewer: &Viewer, nodes: impl Iterator<Item = &'a str>) -> Self {
        let mut all = Self::default();
        for node in nodes.filter(|node| !node.is_empty()).collect::<BTreeSet<_>>() {
            let Some(usage) = viewer.usage(node) else { continue };
            if usage.node.bytes > 0 {
                all.nodes.insert(node.to_owned(), (usage.node.into(), usage.history));
            }
            for container in usage.containers {
                let pod = all.pods.entry(container.namespace).or_default().entry(container.pod).or_default();
                pod.push((container.name, container.amounts.into()));
            }
        }
        all
    }

    /// Returns the use of a whole machine.
    pub fn node(&self, name: &str) -> Option<Amounts> {
        self.nodes.get(name).map(|(amounts, _)| *amounts)
    }

    /// Returns the last hour of all measured machines together.
    pub fn node_history(&self) -> Vec<(i64, Amounts)> {
        by_minute(self.nodes.values().map(|(_, history)| history.as_slice()))
    }

    /// Returns the use of a pod.
    pub fn pod(&self, key: &Key) -> Option<Amounts> {
        Some(self.containers(key)?.iter().map(|(_, amounts)| *amounts).sum())
    }

    /// Returns the use of one container.
    pub fn container(&self, pod: &Key, name: &str) -> Option<Amounts> {
        self.containers(pod)?.iter().find(|(other, _)| other == name).map(|(_, amounts)| *amounts)
    }

    fn containers(&self, pod: &Key) -> Option<&Vec<(String, Amounts)>> {
        self.pods.get(&pod.namespace)?.get(&pod.name)
    }
}

/// Adds up series by their minute since the Unix epoch.
///
/// Nodes take their samples at different moments, so a series that ends a minute early is continued: otherwise every
/// sum would end in a dip.
pub fn by_minute<'a>(series: impl Iterator<Item = &'a [UsagePoint]>) -> Vec<(i64, Amounts)> {
    let minute = |at: Wall| at.millis() / 60_000;
    let points = |points: &[UsagePoint]| points.iter().map(|point| (minute(point.at), point.amounts.into())).collect();
    let series: Vec<BTreeMap<i64, Amounts>> = series.map(points).collect();
    let minutes: BTreeSet<i64> = series.iter().flat_map(|points| points.keys().copied()).collect();
    let at = |minute: i64| series.iter().filter_map(move |points| points.range(minute - 1..=minute).next_back());
    minutes.into_iter().map(|minute| (minute, at(minute).map(|(_, amounts)| *amounts).sum())).collect()
}
