//! The overview: figures, what is wrong now, and the nodes with their pods.

use std::time::Duration;

use maud::{Markup, html};

use skein_insight::Report;
use skein_object::kinds::{NODE, POD};

use super::chart::{load_tiles, tile};
use super::context::{Content, Context};
use super::nodes::{Leaders, NodeState, PAGE_CARDS};
use super::parts::{Badge, Tone, empty, section};
use super::pod_state::{PodState, load_of};
use super::table::namespace_choice;
use super::usage::{Load, Measurements};
use super::{findings, nodes, partitions, workloads};

/// Maximum number of findings on the overview.
const MAX_FINDINGS: usize = 5;
/// Maximum number of workloads on the overview.
const MAX_WORKLOADS: usize = 10;
/// Time for which the overview shows a heal report.
const HEAL_REPORT_DURATION: Duration = Duration::from_secs(3_600);

/// Renders the overview: of the cluster, or of the chosen namespace or those that the user has.
pub fn page(context: &Context<'_>) -> Content {
    let report = context.viewer.problems(context.namespace());
    let shows_nodes = context.namespace().is_none() && context.can_list(&NODE);
    let (tiles, rest) = if shows_nodes { cluster(context) } else { namespaces(context) };
    let body = html! {
        div.heading {
            div { h1 tabindex="-1" { "Overview" } p.muted { (subtitle(context, shows_nodes)) } }
            form.filters #filters method="get" action="/overview" data-auto { (namespace_choice(context)) }
        }
        div.tiles data-key="tiles" { (tiles) }
        @if context.can_list(&POD) || shows_nodes || !report.findings.is_empty() { (problems(context, &report)) }
        (partitions::ongoing(context))
        (rest)
        (partitions::healed(context, Some(HEAL_REPORT_DURATION)))
    };
    Content::new("Overview", body)
}

fn subtitle(context: &Context<'_>, shows_nodes: bool) -> String {
    match (context.namespace(), context.namespaces.as_slice()) {
        _ if shows_nodes => {
            format!("The cluster as {} sees it", context.viewer.with_scope(|scope| scope.node.to_owned()))
        }
        (Some(name), _) | (None, &[name]) => format!("Namespace {name}"),
        _ => "The namespaces that you may see".into(),
    }
}

fn problems(context: &Context<'_>, report: &Report) -> Markup {
    let shown = &report.findings[..report.findings.len().min(MAX_FINDINGS)];
    html! {
        section data-key="problems" {
            div.section-head {
                h2 { "What is wrong now" }
                @if !shown.is_empty() { a href=(context.url_in_namespace("/problems")) { (findings::verdict(report)) } }
            }
            @if shown.is_empty() { (findings::all_clear()) } @else { (findings::list(context, shown, false)) }
        }
    }
}

/// Returns the tiles and the sections of the whole cluster.
fn cluster(context: &Context<'_>) -> (Markup, Markup) {
    let (nodes, leaders) = (nodes::all(context).unwrap_or_default(), Leaders::of(context));
    let measurements = Measurements::of(context.viewer, nodes.iter().map(NodeState::name));
    let ready: Vec<Load> = nodes.iter().filter(|node| node.is_ready).map(|node| node.load(&measurements)).collect();
    let load = Load {
        used: ready.iter().filter_map(|load| load.used).reduce(|a, b| a + b),
        requested: ready.iter().map(|load| load.requested).sum(),
        capacity: ready.iter().map(|load| load.capacity).sum(),
    };
    let note = html! { (cells(nodes.iter().map(|node| node.badge.tone))) p.note { (leaders.summary()) } };
    let tiles = html! {
        (tile("Nodes", "", &ready.len().to_string(), &format!("of {} ready", nodes.len()), note))
        @if context.can_list(&POD) { (pod_tile(&cluster_pods(context, &nodes))) }
        (load_tiles(&load, Some(&measurements.node_history())))
    };
    let cards = html! {
        (nodes::cards(context, &nodes[..nodes.len().min(PAGE_CARDS)], &measurements, &leaders))
        @if nodes.len() > PAGE_CARDS { p.pager { a.button href="/nodes" { "All " (nodes.len()) " nodes" } } }
    };
    (tiles, section("Nodes", cards))
}

/// Returns the health of all pods. Those on `nodes` are parsed already, and those without a node are waiting.
fn cluster_pods(context: &Context<'_>, nodes: &[NodeState]) -> Vec<Tone> {
    let pods = context.viewer.list(&POD, None).unwrap_or_default();
    let unbound = pods.iter().filter(|pod| pod.node.as_deref().is_none_or(str::is_empty)).map(|_| Tone::Warn);
    nodes.iter().flat_map(|node| &node.pods).map(|pod| pod.badge.tone).chain(unbound).collect()
}

/// Returns the tiles and the sections of one or a few namespaces.
fn namespaces(context: &Context<'_>) -> (Markup, Markup) {
    let listed = context.can_list(&POD).then(|| context.list_any(&[&POD]).ok()).flatten();
    let tiles = html! { @if let Some(pods) = &listed { (namespace_tiles(context, &PodState::worst_first(pods))) } };
    let can_list = workloads::KINDS.iter().any(|kind| context.can_list(kind));
    let rest = match can_list.then(|| workloads::matching(context).ok()).flatten() {
        Some(all) => {
            let url = context.url_in_namespace("/workloads");
            let more = html! { @if all.len() > MAX_WORKLOADS { p.pager { a.button href=(url) { "All workloads" } } } };
            section("Workloads", html! { (workloads::list(context, &all[..all.len().min(MAX_WORKLOADS)])) (more) })
        }
        None if listed.is_some() => html! {},
        None => {
            let command = "kubectl create rolebinding NAME --clusterrole=view --serviceaccount=NAMESPACE:ACCOUNT";
            empty("You may not see any workloads here", "Ask an administrator for a role.", Some(command))
        }
    };
    (tiles, rest)
}

fn namespace_tiles(context: &Context<'_>, pods: &[PodState]) -> Markup {
    let load = load_of(pods, &Measurements::of(context.viewer, pods.iter().map(PodState::node)));
    html! {
        (pod_tile(&pods.iter().map(|pod| pod.badge.tone).collect::<Vec<_>>()))
        (load_tiles(&load, None))
    }
}

fn pod_tile(pods: &[Tone]) -> Markup {
    let count = |tone: Tone| pods.iter().filter(|other| **other == tone).count();
    let others = [(Tone::Bad, "failing"), (Tone::Warn, "waiting"), (Tone::Idle, "completed")];
    let more = html! {
        (cells(pods.iter().copied()))
        p.note {
            @for (tone, word) in others {
                @if count(tone) > 0 { (Badge::new(tone, format!("{} {word}", count(tone)))) " " }
            }
        }
    };
    tile("Pods", "", &count(Tone::Ok).to_string(), &format!("of {} ready", pods.len() - count(Tone::Idle)), more)
}

/// Renders a cell for each of the first few things.
fn cells(tones: impl Iterator<Item = Tone>) -> Markup {
    const MAX_CELLS: usize = 48;
    let mut tones: Vec<Tone> = tones.collect();
    tones.sort_unstable();
    html! { span.cells aria-hidden="true" { @for tone in tones.iter().take(MAX_CELLS) { i class=(tone.class()) {} } } }
}
