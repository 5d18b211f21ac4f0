//! Tiles with a figure, and charts of the last hour in SVG.

use std::fmt::Write as _;

use maud::{Markup, Render, html};

use super::usage::{Amounts, Load, Resource};

/// The chart's width in its own units: one for each minute.
const MINUTES: i64 = 60;
/// The chart's height in its own units.
const HEIGHT: f64 = 100.0;
/// The longest gap between two points that is still drawn as a line, in minutes.
const MAX_GAP_MINUTES: i64 = 2;

/// Renders a tile: a label, a large figure with a note, and `more` below.
pub fn tile(label: &str, figure: &str, note: &str, more: impl Render) -> Markup {
    html! {
        div.panel.tile data-key=(label) {
            p.label { (label) }
            p { span.figure { (figure) } " " span.muted { (note) } }
            (more)
        }
    }
}

/// Renders a tile for CPU and one for memory, each with its chart.
pub fn load_tiles(load: &Load, history: &[(i64, Amounts)]) -> Markup {
    html! {
        @for resource in Resource::ALL {
            @let used = load.used.map_or("–".into(), |used| resource.format(resource.of(used)));
            @let more = html! { (load.bar(resource)) (chart(resource, history)) };
            (tile(resource.name(), &used, load.caption(resource).trim_start_matches("· "), more))
        }
    }
}

fn chart(resource: Resource, history: &[(i64, Amounts)]) -> Markup {
    let start = history.last().map_or(0, |(minute, _)| minute - MINUTES);
    let points = history.iter().map(|(minute, amounts)| (minute - start, resource.of(*amounts)));
    let points: Vec<(i64, f64)> = points.filter(|(x, _)| *x >= 0).collect();
    if points.len() < 2 {
        return html! { p.axis.waiting { "The chart appears after two minutes of measurements." } };
    }
    let peak = points.iter().map(|(_, amount)| *amount).fold(0.0, f64::max);
    let (line, area) = paths(&points, (peak * 1.15).max(f64::MIN_POSITIVE));
    let peak = resource.format(peak);
    html! {
        svg.chart viewBox="0 0 60 100" preserveAspectRatio="none" role="img"
            aria-label={ (resource.name()) " in the last hour, at most " (peak) } {
            path.area d=(area) {}
            path.line d=(line) {}
        }
        p.axis aria-hidden="true" { span { "1 h ago" } span { "peak " (peak) } span { "now" } }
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
    fn an_hour_without_use_is_a_flat_line() {
        let chart = chart(Resource::Cpu, &[(7, Amounts::default()), (8, Amounts::default())]).0;
        assert!(chart.contains(r#"d="M59 100 60 100""#), "{chart}");
    }
}
