//! Nodes: their cards with pods and use, and one node's page.

use std::sync::Arc;

use maud::{Markup, html};
use serde_json::Value;

use skein_object::Key;
use skein_object::kinds::{LEASE, NODE, POD};
use skein_object::text::{self, items, string};
use skein_state::store::Entry;
use skein_topology::roles::{CARETAKER, LEADER};

use super::chart::load_tiles;
use super::context::{Content, Context, object_url};
use super::parts::{Badge, Tone, action, empty, heading, link, scalar, section};
use super::pod_state::PodState;
use super::table::paginate;
use super::usage::{Amounts, Load, Measurements, Resource};
use super::{disk, links, partitions, pods};
use crate::backend::Failure;

/// Number of cards on a page.
pub const PAGE_CARDS: usize = 12;
/// Maximum number of pods that a card names.
const MAX_NAMED_PODS: usize = 5;
/// Maximum number of pods that a card shows as cells.
const MAX_POD_CELLS: usize = 60;
/// The namespace of the Leases that name the leader and the caretaker.
const ROLE_LEASES: &str = "kube-node-lease";
/// The prefix of the labels that give a node's roles.
const ROLE_PREFIX: &str = "node-role.kubernetes.io/";

/// A node with the pods on it that the user may see.
pub struct NodeState {
    entry: Arc<Entry>,
    /// The node's health.
    pub badge: Badge,
    /// Whether the node is ready.
    pub is_ready: bool,
    /// The allocatable resources.
    pub capacity: Amounts,
    /// The pods, those first that need attention.
    pub pods: Vec<PodState>,
}

impl NodeState {
    /// Reads a node and its pods.
    pub fn of(context: &Context<'_>, entry: &Arc<Entry>) -> Self {
        let node = entry.value();
        let pods = context.viewer.with_scope(|scope| PodState::worst_first(scope.pods_on(&entry.key.name)));
        let capacity = Amounts::of(&node["status"]["allocatable"]);
        Self { entry: entry.clone(), badge: badge(&node), is_ready: readiness(&node) == "True", capacity, pods }
    }

    /// Returns the node's name.
    pub fn name(&self) -> &str {
        &self.entry.key.name
    }

    /// Returns the machine's use beside its pods' requests.
    pub fn load(&self, measurements: &Measurements) -> Load {
        let requested = self.pods.iter().map(|pod| pod.requests).sum();
        Load { used: measurements.node(self.name()), requested, capacity: self.capacity }
    }
}

/// The nodes that lead, as this node sees it.
#[derive(Default)]
pub struct Leaders {
    /// Whether the user may know.
    is_visible: bool,
    leader: Option<String>,
    caretaker: Option<String>,
}

impl Leaders {
    /// Reads the Leases of the two roles.
    pub fn of(context: &Context<'_>) -> Self {
        context.viewer.with_scope(|scope| {
            let key = |name: &str| Key::new(&LEASE, ROLE_LEASES, name);
            let holder =
                |name| Some(scope.get(&key(name)).found()?.value()["spec"]["holderIdentity"].as_str()?.to_owned());
            Self { is_visible: scope.may_get(&key(LEADER)), leader: holder(LEADER), caretaker: holder(CARETAKER) }
        })
    }

    /// Says who leads.
    pub fn summary(&self) -> String {
        match (&self.leader, &self.caretaker) {
            (Some(leader), _) => format!("{leader} is the leader"),
            (None, Some(caretaker)) => format!("No leader; {caretaker} is the caretaker"),
            (None, None) if self.is_visible => "No leader".into(),
            (None, None) => String::new(),
        }
    }

    fn roles<'a>(&self, node: &'a Entry) -> Vec<&'a str> {
        let offices = [(&self.leader, "leader"), (&self.caretaker, "caretaker")];
        let held = offices.into_iter().filter(|(holder, _)| holder.as_ref() == Some(&node.key.name));
        let labelled = node.labels.keys().filter_map(|label| label.strip_prefix(ROLE_PREFIX));
        held.map(|(_, role)| role).chain(labelled.filter(|role| *role != "member").take(3)).collect()
    }
}

fn readiness(node: &Value) -> &str {
    text::condition(node, "Ready").map_or("Unknown", |ready| string(&ready["status"]))
}

/// Returns a node's health.
pub fn badge(node: &Value) -> Badge {
    let is_pressure = |it: &&Value| string(&it["type"]).ends_with("Pressure") && it["status"] == "True";
    match (readiness(node), items(&node["status"]["conditions"]).iter().find(is_pressure)) {
        ("False", _) => Badge::new(Tone::Bad, "Not ready"),
        ("True", Some(pressure)) => Badge::new(Tone::Warn, string(&pressure["type"])),
        ("True", None) if node["spec"]["unschedulable"] == true => Badge::new(Tone::Warn, "Cordoned"),
        ("True", None) => Badge::new(Tone::Ok, "Ready"),
        _ => Badge::new(Tone::Bad, "Unreachable"),
    }
}

/// Reads all nodes, those first that are not ready.
///
/// # Errors
/// 403 if the user may not list nodes.
pub fn all(context: &Context<'_>) -> Result<Vec<NodeState>, Failure> {
    let entries = context.viewer.list(&NODE, None)?;
    context.audit_list(&POD, None);
    let mut nodes: Vec<NodeState> = entries.iter().map(|entry| NodeState::of(context, entry)).collect();
    nodes.sort_by_cached_key(|node| if node.is_ready { Tone::Ok } else { Tone::Bad });
    Ok(nodes)
}

/// Renders the page of all nodes.
///
/// # Errors
/// As [`all`].
pub fn page(context: &Context<'_>) -> Result<Content, Failure> {
    let (nodes, leaders) = (all(context)?, Leaders::of(context));
    let (shown, pager) = paginate(context, &nodes, PAGE_CARDS);
    let measurements = Measurements::of(context.viewer, shown.iter().map(NodeState::name));
    let ready = nodes.iter().filter(|node| node.is_ready).count();
    let body = html! {
        (heading("Machines", format!("{ready} of {} ready. {}", nodes.len(), leaders.summary())))
        @if context.viewer.user().is_admin() {
            p { a.button href="/add-node" { "Add a machine" } " " a.button href="/disk" { "Disk use" } }
        }
        (partitions::ongoing(context))
        section aria-labelledby="machines" data-key="machines" {
            h2.sr-only #machines { "All machines" }
            (cards(context, shown, &measurements, &leaders))
            (pager)
        }
        (links::to_nodes(context, &shown.iter().map(NodeState::name).collect::<Vec<_>>()))
        (partitions::healed(context, None))
    };
    Ok(Content::new("Machines", body))
}

/// Renders a card for each node.
pub fn cards(context: &Context<'_>, nodes: &[NodeState], measurements: &Measurements, leaders: &Leaders) -> Markup {
    html! {
        div.cards {
            @for node in nodes {
                @let load = node.load(measurements);
                article.panel.card.down[!node.is_ready] data-key=(node.name()) {
                    div.card-head {
                        h3 { (link(&node.entry.key)) }
                        @for role in leaders.roles(&node.entry) { span.tag { (role) } }
                        (node.badge)
                    }
                    dl.loads {
                        @for resource in Resource::ALL { dt { (resource.name()) } dd { (load.gauge(resource)) } }
                    }
                    @if context.can_list(&POD) { (card_pods(node)) }
                }
            }
        }
    }
}

fn card_pods(node: &NodeState) -> Markup {
    let pods = &node.pods;
    let troubled = pods.iter().filter(|pod| pod.badge.tone.needs_attention()).count();
    html! {
        div.card-pods {
            p {
                a href=(object_url(&node.entry.key)) { (text::count(pods.len(), "pod")) }
                @if troubled > 0 { span.muted { ", " (troubled) " not ready" } }
            }
            span.cells aria-hidden="true" {
                @for pod in pods.iter().take(MAX_POD_CELLS) { i class=(pod.badge.tone.class()) {} }
            }
        }
        ul.named {
            @for pod in pods.iter().take(MAX_NAMED_PODS) {
                li data-key=(pod.entry.uid) { (link(&pod.entry.key)) (pod.badge) }
            }
            @if pods.len() > MAX_NAMED_PODS { li.muted { "and " (pods.len() - MAX_NAMED_PODS) " more" } }
        }
    }
}

/// Renders the body of a node's page.
pub fn details(context: &Context<'_>, entry: &Arc<Entry>) -> Markup {
    context.audit_list(&POD, None);
    let node = NodeState::of(context, entry);
    let measurements = Measurements::of(context.viewer, [node.name()].into_iter());
    let history = measurements.node_history();
    html! {
        div.tiles data-key="charts" { (load_tiles(&node.load(&measurements), Some(&history))) }
        (disk::of_machine(context, node.name()))
        @if !node.pods.is_empty() { (section("Pods", pods::list(context, &node.pods))) }
        @else if context.can_list(&POD) { (section("Pods", empty("No pods", "None runs on this node.", None))) }
    }
}

/// Returns the facts of a node.
pub fn facts(context: &Context<'_>, entry: &Entry, node: &Value) -> Vec<(&'static str, Markup)> {
    let info = &node["status"]["nodeInfo"];
    let taint = |taint: &Value| format!("{}:{}", string(&taint["key"]), string(&taint["effect"]));
    let taints: Vec<String> = items(&node["spec"]["taints"]).iter().map(taint).collect();
    vec![
        ("Roles", html! { (Leaders::of(context).roles(entry).join(", ")) }),
        ("Address", html! { (address(node).unwrap_or_default()) }),
        ("Version", scalar(&info["kubeletVersion"])),
        ("System", scalar(&info["osImage"])),
        ("Kernel", scalar(&info["kernelVersion"])),
        ("Runtime", scalar(&info["containerRuntimeVersion"])),
        ("Taints", scalar(&taints.join(", ").into())),
    ]
}

/// Returns a node's internal address.
pub fn address(node: &Value) -> Option<&str> {
    items(&node["status"]["addresses"]).iter().find(|address| address["type"] == "InternalIP")?["address"].as_str()
}

/// Renders the button that cordons or uncordons a node, if the user may use it.
pub fn buttons(context: &Context<'_>, key: &Key, node: &Value) -> Markup {
    html! {
        @if !context.may("patch", key, "") {}
        @else if node["spec"]["unschedulable"] == true {
            (action("uncordon", key, None, html! { button.primary { "Uncordon" } }))
        } @else { (action("cordon", key, None, html! { button { "Cordon" } })) }
    }
}
