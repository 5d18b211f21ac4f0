//! The findings of `why`, and the page that lists all problems.

use maud::{Markup, html};

use skein_insight::finding::LOG_PREFIX;
use skein_insight::words::Glossary;
use skein_insight::{Finding, Report, Severity};
use skein_object::text;

use super::context::{Content, Context, reference_url};
use super::parts::{Badge, Tone, ago_text, heading, shell_command, whole_prose};
use super::table::{namespace_choice, paginate};

/// Number of findings on a page.
const PAGE_FINDINGS: usize = 20;

/// Renders the page of everything that is wrong.
pub fn page(context: &Context<'_>) -> Content {
    let report = context.viewer.problems(context.namespace());
    let (shown, pager) = paginate(context, &report.findings, PAGE_FINDINGS);
    let body = html! {
        (heading("Problems", "Everything that is wrong now, with its cause."))
        form.filters #filters method="get" action="/problems" data-auto { (namespace_choice(context)) }
        @if shown.is_empty() { (all_clear()) } @else { (list(context, shown, false)) }
        (pager)
        @if report.omitted > 0 { p.muted { (report.omitted) " more are left out. Choose a namespace to see them." } }
    };
    Content::new("Problems", body)
}

/// Renders the notice that nothing is wrong.
pub fn all_clear() -> Markup {
    html! { p.panel.clear { (Badge::new(Tone::Ok, "All clear")) " Nothing is wrong right now." } }
}

/// Sums up a report: `2 problems, 1 warning`.
pub fn verdict(report: &Report) -> String {
    let count = |severity| report.findings.iter().filter(|finding| finding.severity == severity).count();
    let counts = [(count(Severity::Problem), "problem"), (count(Severity::Warning), "warning")];
    let counts: Vec<_> = counts.iter().filter(|(n, _)| *n > 0).map(|(n, noun)| text::count(*n, noun)).collect();
    let more = if report.omitted > 0 { format!(" and {} more", report.omitted) } else { String::new() };
    counts.join(", ") + &more
}

/// Renders findings, each of which unfolds to its evidence. With `unfold_first`, the first does if it is a fault.
pub fn list(context: &Context<'_>, findings: &[Finding], unfold_first: bool) -> Markup {
    let glossary = glossary(context, findings);
    html! {
        div.panel.findings {
            @for (index, finding) in findings.iter().enumerate() {
                (one(context, &glossary.finding(finding), &glossary, unfold_first && index == 0 && finding.severity != Severity::Info))
            }
        }
    }
}

/// Reads the names that `findings` need. The page of a Kubernetes object keeps Kubernetes' words.
fn glossary(context: &Context<'_>, findings: &[Finding]) -> Glossary {
    let Some(first) = findings.first().filter(|_| !context.path.starts_with("/o/")) else { return Glossary::default() };
    let namespace = first.object.namespace.as_str();
    let is_common = !namespace.is_empty() && findings.iter().all(|it| it.object.namespace == namespace);
    context.viewer.with_scope(|scope| Glossary::of(scope, is_common.then_some(namespace)))
}

fn one(context: &Context<'_>, finding: &Finding, glossary: &Glossary, is_open: bool) -> Markup {
    let badge = match finding.severity {
        Severity::Problem => Badge::new(Tone::Bad, "Problem"),
        Severity::Warning => Badge::new(Tone::Warn, "Warning"),
        Severity::Info => Badge::new(Tone::Idle, "Note"),
    };
    let object = &finding.object;
    let url = reference_url(&object.resource, &object.namespace, &object.name);
    let is_here = context.path == url || object.kind == "Node" && context.path == format!("/nodes/{}", object.name);
    let evidence = |line: &str| {
        if line.starts_with(LOG_PREFIX) {
            html! { (line) }
        } else {
            whole_prose(line)
        }
    };
    let title = glossary.text(
        &object.namespace,
        &format!(
            "Open {}",
            match object.key() {
                Some(key) if glossary.project(&object.namespace).is_some() || object.kind == "Namespace" =>
                    text::name(&key),
                _ => format!("{} {}", object.kind, object.name),
            }
        ),
    );
    html! {
        details data-key={ (finding.cause) (url) } open[is_open] {
            summary { (badge) span { (whole_prose(&finding.summary)) } @if let Some(since) = &finding.since { (ago_text(since)) } }
            div.evidence {
                @if let Some(hop) = &finding.hop { p { "Fails at: " strong { (hop) } } }
                @if !finding.evidence.is_empty() { ul { @for line in &finding.evidence { li { (evidence(line)) } } } }
                @if let Some(command) = &finding.command { (shell_command(command)) }
                p.muted {
                    @if !object.name.is_empty() && !is_here {
                        a href=(url) { (title) } " · "
                    }
                    (finding.cause)
                }
            }
        }
    }
}
