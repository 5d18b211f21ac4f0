//! The frame around every page: the navigation and the user's menu.

use maud::{Markup, html};

use skein_object::Kind;
use skein_object::kinds::{EVENT, NODE, PERSISTENT_VOLUME_CLAIM, POD};

use super::context::Context;
use super::{routes, workloads};

/// The path, the label and the icon of an item of the navigation. An icon is SVG path data on a grid of 20 by 20.
type Item = (&'static str, &'static str, &'static str);

/// The items that are always in view.
const EVERYDAY: [Item; 5] = [
    ("/", "Apps", "M3 3h5.5v5.5H3zM11.5 3H17v5.5h-5.5zM3 11.5h5.5V17H3zM11.5 11.5H17V17h-5.5z"),
    ("/problems", "Problems", "M10 3l8 14H2zM10 8.5v3.5M10 14.5v.01"),
    ("/updates", "Updates", "M10 13V3M6 7l4-4 4 4M3 12v5h14v-5"),
    ("/backups", "Backups", "M2.5 4h15v3.5h-15zM4 7.5V17h12V7.5M8 11h4"),
    ("/nodes", "Machines", "M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.01M6 14h.01"),
];
/// The first item under "More".
const TRASH: Item = ("/trash", "Trash", "M3 5.5h14M8 5.5V3h4v2.5M5 5.5L6 17h8l1-11.5");
/// The other items under "More".
const KUBERNETES: [Item; 7] = [
    ("/overview", "Overview", "M3 3h6v8H3zM12 3h5v4h-5zM12 10h5v7h-5zM3 14h6v3H3z"),
    ("/workloads", "Workloads", "M10 2.5l8 4-8 4-8-4zM2 10l8 4 8-4M2 13.5l8 4 8-4"),
    ("/pods", "Pods", "M10 2l7 4v8l-7 4-7-4V6zM3 6l7 4 7-4M10 10v8"),
    ("/routes", "Routes", "M2 10h5l4-5h6M7 10l4 5h6M15 2.5L17.5 5 15 7.5M15 12.5l2.5 2.5-2.5 2.5"),
    ("/volumes", "Volumes", "M3.5 5c0-3 13-3 13 0s-13 3-13 0v10c0 3 13 3 13 0V5M3.5 10c0 3 13 3 13 0"),
    ("/events", "Events", "M2 10h3.5L8 4l4 12 2.5-6H18"),
    ("/objects", "Objects", "M5 2.5h7l3.5 3.5v11.5H5zM8 10h4.5M8 13.5h4.5"),
];
/// The icon of "More".
const MORE_ICON: &str = "M5 7.5l5 5 5-5";
/// The icon of the button that changes the colour scheme.
const THEME_ICON: &str = "M16.5 12A7 7 0 018 3.5a7 7 0 108.5 8.5z";
/// The icon of the button that logs out.
const LOGOUT_ICON: &str = "M8 3H4v14h4M8 10h9M14 6.5l3.5 3.5-3.5 3.5";

/// Renders the frame around `main`. `current` is the path of the item of the navigation to mark.
pub fn frame(context: &Context<'_>, current: &str, main: &Markup) -> Markup {
    let user = &context.viewer.user().name;
    html! {
        header.sidebar {
            a.brand href="/" { img src="/assets/icon.svg" alt="" width="26" height="26"; "Skein" }
            (navigation(context, current))
            div.account {
                span.user title=(user) {
                    span.sr-only { "Logged in as " } (user.trim_start_matches("system:serviceaccount:"))
                }
                button type="button" data-theme-toggle title="Dark or light" aria-label="Dark or light" {
                    (icon(THEME_ICON))
                }
                button type="button" data-logout title="Log out" { (icon(LOGOUT_ICON)) span.sr-only { "Log out" } }
            }
        }
        main #main { (main) }
    }
}

fn navigation(context: &Context<'_>, current: &str) -> Markup {
    let links = |items: &[Item]| {
        html! {
            @for (path, label, shape) in items.iter().copied().filter(|(path, ..)| is_offered(context, path)) {
                a href=(context.url_in_namespace(path)) aria-current=[(path == current).then_some("page")] {
                    (icon(shape)) (label)
                }
            }
        }
    };
    let is_under_more = current == TRASH.0 || KUBERNETES.iter().any(|(path, ..)| *path == current);
    html! {
        nav aria-label="Main" {
            div.everyday { (links(&EVERYDAY)) }
            details open[is_under_more] {
                summary { (icon(MORE_ICON)) "More" }
                div.more { (links(&[TRASH])) span.label { "Kubernetes" } (links(&KUBERNETES)) }
            }
        }
    }
}

/// Returns the path of the item of the navigation that objects of a kind belong to.
pub fn item_of(kind: &'static Kind) -> &'static str {
    // Updates lists workloads too, so the order decides that they belong to Workloads.
    let mut paths = KUBERNETES.iter().chain(&EVERYDAY).map(|(path, ..)| *path);
    paths.find(|path| kinds_of(path).contains(&kind)).unwrap_or("/objects")
}

fn kinds_of(path: &str) -> Vec<&'static Kind> {
    match path {
        "/nodes" => vec![&NODE],
        "/workloads" => workloads::KINDS.to_vec(),
        "/pods" => vec![&POD],
        "/routes" => routes::kinds(),
        "/volumes" => vec![&PERSISTENT_VOLUME_CLAIM],
        "/updates" => workloads::RESTARTABLE.to_vec(),
        "/events" => vec![&EVENT],
        _ => Vec::new(),
    }
}

fn is_offered(context: &Context<'_>, path: &str) -> bool {
    if matches!(path, "/backups" | "/trash") {
        return context.viewer.user().is_admin();
    }
    let kinds = kinds_of(path);
    kinds.is_empty() || kinds.into_iter().any(|kind| context.can_list(kind))
}

fn icon(shape: &str) -> Markup {
    html! { svg.icon viewBox="0 0 20 20" aria-hidden="true" { path d=(shape) {} } }
}
