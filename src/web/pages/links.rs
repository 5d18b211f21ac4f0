//! The mesh links of the node that serves the page.

use maud::{Markup, Render, html};

use skein_insight::doctor::facts::{Link, LinkKind};

use super::context::Context;
use super::parts::{Badge, Tone, node_reference, none, section};
use super::table::{Row, table};

/// Renders the links to the nodes in `shown`, which the user must be allowed to list.
pub fn to_nodes(context: &Context<'_>, shown: &[&str]) -> Markup {
    let Some((node, links)) = context.viewer.backend().links() else { return html! {} };
    let rows: Vec<_> = links.iter().filter(|it| shown.contains(&&*it.to)).map(|it| row(context, it)).collect();
    let columns = ["Node", "Path", "Round trip", "Why no better path"];
    html! { @if !rows.is_empty() { (section(&format!("Links from {node}"), table("Links", &columns, &rows))) } }
}

fn row(context: &Context<'_>, link: &Link) -> Row {
    let tone = match link.kind {
        LinkKind::Down => Tone::Bad,
        LinkKind::Relayed(_) => Tone::Warn,
        _ => Tone::Ok,
    };
    let cells = vec![
        node_reference(context, Some(&link.to)),
        Badge::new(tone, &link.path).render(),
        link.round_trip.as_ref().map_or_else(none, Render::render),
        if link.reason.is_empty() { none() } else { link.reason.render() },
    ];
    Row::new(&link.to, cells)
}
