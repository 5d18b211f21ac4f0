//! Tiles with a figure, and charts of the last hour in SVG.

use std::fmt::Write as _;

use maud::{Markup, Render, html};

use super::usage::{Amounts, Load, Resource};

/// The longest time that a chart covers, in minutes.
const MAX_MINUTES: i64 = 60;
/// The chart's height in its own units.
const HEIGHT: f64 = 100.0;
/// The longest gap between two points that is still drawn as a line, in minutes.
const MAX_GAP_MINUTES: i64 = 2;

/// Renders a tile: a label with a remark beside it, a large figure with a note, and `more` below.
pub fn tile(label: &str, aside: &str, figure: &str, note: &str, more: impl Render) -> Markup {
    html! {
        div.panel.tile data-key=(label) {
            p.label { span { (label) } " " span.request { (aside) } }
            p { span.figure { (figure) } " " span.muted { (note) } }
            (more)
        }
    }
}

/// Renders a tile for CPU and one for memory, each with its chart if there is a `history`.
pub fn load_tiles(load: &Load, history: Option<&[(i64, Amounts)]>) -> Markup {
    html! {
        @for resource in Resource::ALL {
            @let used = load.used.map_or("–".into(), |used| resource.format(resource.of(used)));
            @let capacity = resource.of(load.capacity);
            @let note = if capacity > 0.0 { format!("of {}", resource.format(capacity)) } else { "used".into() };
            @let history = history.filter(|_| load.used.is_some());
            @let more = html! { (load.bar(resource)) @if let Some(history) = history { (chart(resource, history)) } };
            (tile(resource.name(), &load.request(resource), &used, &note, more))
        }
    }
}

fn chart(resource: Resource, history: &[(i64, Amounts)]) -> Markup {
    let (first, last) = history.first().zip(history.last()).map_or((0, 0), |(first, last)| (first.0, last.0));
    let minutes = (last - first).min(MAX_MINUTES);
    let points = history.iter().map(|(minute, amounts)| (minute - last + minutes, resource.of(*amounts)));
    let points: Vec<(i64, f64)> = points.filter(|(x, _)| *x >= 0).collect();
    if points.len() < 2 {
        return html! { p.axis.waiting { "A chart appears within two minutes." } };
    }
    let peak = points.iter().map(|(_, amount)| *amount).fold(0.0, f64::max);
    let (line, area) = paths(&points, (peak * 1.15).max(f64::MIN_POSITIVE));
    let peak = resource.format(peak);
    html! {
        svg.chart viewBox={ "0 0 " (minutes) " " (HEIGHT) } preserveAspectRatio="none" role="img"
            aria-label={ (resource.name()) " in the last " (minutes) " min, at most " (peak) } {
            path.area d=(area) {}
            path.line d=(line) {}
        }
        p.axis aria-hidden="true" { span { (minutes) " min ago" } span { "peak " (peak) } span { "now" } }
    }
}

/// Returns the path data of the line and of the area below it. Both are interrupted where points are missing.
fn paths(points: &[(i64, f64)], top: f64) -> (String, String) {
    let (mut line, mut area) = (String::new(), String::new());
    for run in points.chunk_by(|a, b| b.0 - a.0 <= MAX_GAP_MINUTES) {
        let pairs: Vec<_> = run.iter().map(|(x, y)| format!("{x} {:.0}", HEIGHT - y / top * HEIGHT)).collect();
        let pairs = pairs.join(" ");
        let _ = write!(line, "M{pairs}");
        let _ = write!(area, "M{pairs}V{HEIGHT}H{}Z", run[0].0);
    }
    (line, area)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_interrupts_the_line() {
        let (line, area) = paths(&[(1, 0.0), (2, 5.0), (9, 10.0), (10, 10.0)], 10.0);
        assert_eq!(line, "M1 100 2 50M9 0 10 0");
        assert_eq!(area, "M1 100 2 50V100H1ZM9 0 10 0V100H9Z");
    }

    #[test]
    fn a_time_without_use_is_a_flat_line() {
        let chart = chart(Resource::Cpu, &[(7, Amounts::default()), (8, Amounts::default())]).0;
        assert!(chart.contains(r#"d="M0 100 1 100""#), "{chart}");
    }
}
