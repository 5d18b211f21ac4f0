//! The first page, which lists the apps, and the page of each.

mod actions;
mod detail;
mod git;
mod restart;
mod services;
mod terminal;

use maud::{Markup, Render as _, html};

use skein_insight::apps::{Answer, Safety, State, Summary};
use skein_object::kinds::NODE;
use skein_object::text;

use super::context::{Content, Context, app_url};
use super::parts::{Badge, Tone, empty, heading, node_reference, none, prose};
use super::table::{PAGE_ROWS, Row, filters, nothing, paginate, search, table};
use super::{addresses, editor, nodes};

pub use actions::act;
pub use detail::page as detail;
pub use restart::act as restart;

/// Maximum number of addresses in a row.
const MAX_URLS: usize = 3;

/// Renders the list of apps.
pub async fn page(context: &Context<'_>) -> Content {
    let mut all = context.viewer.with_scope(skein_app::list);
    // Each Compose project is its own namespace, so a choice of those would only repeat the list.
    let offers_namespaces =
        context.namespace().is_some() || all.iter().any(|app| app.source != skein_app::Source::Compose);
    all.retain(|app| {
        context.namespace().is_none_or(|it| it == app.namespace) && context.matches(&[&app.name, &app.namespace])
    });
    let (shown, pager) = paginate(context, &all, PAGE_ROWS);
    let troubles = git::Troubles::read(context.viewer);
    let rows = Vec::from_iter(context.viewer.summarize(shown).await.iter().map(|app| row(context, &troubles, app)));
    let columns = [&["App", "Status", "Addresses"][..], &questions(shown)].concat();
    let advice = "Deploy a Compose project, a Helm chart or manifests, and the app appears here.";
    let body = html! {
        div.section-head {
            (heading("Apps", text::count(all.len(), "app")))
            @if editor::may_create(context) { a.button.primary href="/new-app" { "New app" } }
        }
        @for notice in &troubles.notices { (notice) }
        (failed_nodes(context))
        @if offers_namespaces { (filters(context, "")) } @else { (search(context, "")) }
        @if rows.is_empty() { (nothing(context, empty("No apps yet", advice, Some("agent compose up -d")))) }
        @else { div.apps { (table("Apps", &columns, &rows)) } (pager) }
    };
    Content::new("Apps", body)
}

/// Returns the three questions, in Compose's words if `apps` are all Compose projects.
fn questions<'a>(apps: impl IntoIterator<Item = &'a skein_app::App>) -> [&'static str; 3] {
    let mut questions = Safety::QUESTIONS;
    if apps.into_iter().all(|app| app.source == skein_app::Source::Compose) {
        questions[0] = "Survives the loss of a machine";
    }
    questions
}

fn failed_nodes(context: &Context<'_>) -> Markup {
    let all = if context.can_list(&NODE) { context.viewer.list(&NODE, None).unwrap_or_default() } else { Vec::new() };
    let badges = all.iter().map(|node| (&node.key.name, nodes::badge(&node.value())));
    html! {
        @for (name, badge) in badges.filter(|(_, badge)| badge.tone == Tone::Bad) {
            p.panel.clear data-key=(name) { (badge) " Machine " (node_reference(context, Some(name))) " does not work." }
        }
    }
}

fn row(context: &Context<'_>, troubles: &git::Troubles, summary: &Summary) -> Row {
    let Summary { app, state, urls, nodes, safety, .. } = summary;
    let mut cells = vec![
        html! { a href=(app_url(app)) { (app.name) } small { (app.source) @if app.namespace != app.name { " · " (app.namespace) } } },
        html! { (badge(*state)) (failure_mark(summary.has_failed_update())) (troubles.mark(app)) small { (node_list(context, nodes)) } },
        html! {
            @for url in urls.iter().take(MAX_URLS) { div.entry { (addresses::link(url)) } }
            @if urls.len() > MAX_URLS { small { "and " (urls.len() - MAX_URLS) " more" } }
            @if urls.is_empty() { (none()) }
        },
    ];
    let cell = |answer: &Answer| html! { (verdict(answer)) small { (prose(answer.causes.first().map_or(&answer.terms, |it| &it.summary))) } };
    cells.extend(safety.iter().flat_map(Safety::answers).map(cell));
    Row::new(&app_url(app), cells)
}

fn node_list(context: &Context<'_>, nodes: &[String]) -> Markup {
    html! { @for (index, node) in nodes.iter().enumerate() { @if index > 0 { ", " } (node_reference(context, Some(node))) } }
}

fn badge(state: State) -> Badge {
    let tone = match state {
        State::Down | State::Degraded => Tone::Bad,
        State::Starting => Tone::Warn,
        State::Running => Tone::Ok,
        State::Stopped | State::Idle => Tone::Idle,
    };
    Badge::new(tone, format!("{state:?}"))
}

fn failure_mark(has_failed: bool) -> Markup {
    html! { @if has_failed { " " (Badge::new(Tone::Warn, "Update failed")) } }
}

fn verdict(answer: &Answer) -> Markup {
    match answer.yes {
        Some(true) => Badge::new(Tone::Ok, "Yes"),
        Some(false) if answer.not_now => Badge::new(Tone::Warn, "Not now"),
        Some(false) => Badge::new(Tone::Warn, "No"),
        None if answer.is_pending() => return html! { span.muted { "Checking…" } },
        None => Badge::new(Tone::Idle, "Unknown"),
    }
    .render()
}
