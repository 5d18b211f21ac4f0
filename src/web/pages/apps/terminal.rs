//! The tab with a terminal in one of an app's containers.

use maud::{Markup, html};

use skein_app::parts::Service;
use skein_app::{App, Scope};
use skein_base::order::Order as _;
use skein_object::Key;
use skein_object::kinds::POD;

use crate::pages::context::{Context, app_url, url};
use crate::pages::parts::empty;
use crate::pages::pods;
use crate::services::{members, replica_suffix};
use crate::widgets;

/// Maximum number of pods of one workload that are offered.
const MAX_REPLICAS: usize = 20;
/// Maximum number of links on the tab.
const MAX_CHOICES: usize = 200;

/// A place in which a terminal can run.
struct Choice {
    service: String,
    /// The name of a Compose service's container, or else that of the pod.
    title: String,
    pod: Key,
    containers: Vec<String>,
}

/// Returns whether the user may run commands in an app's containers.
pub fn is_allowed(context: &Context<'_>, app: &App) -> bool {
    context.viewer.may("create", &POD, "exec", &app.namespace, "")
}

/// Renders the terminal for the parameters `service` and `container`. The default is the first that runs.
pub fn tab(context: &Context<'_>, app: &App) -> Markup {
    let all = context.viewer.with_scope(|scope| choices(scope, app));
    let service = context.query.get("service");
    let title = context.query.get("container");
    // A shell in another container than the one asked for could do harm.
    let is_asked =
        |it: &&Choice| (service.is_empty() || it.service == service) && (title.is_empty() || it.title == title);
    let chosen = all.iter().find(is_asked);
    let path = format!("{}/terminal", app_url(app));
    let asked = [title, service, app.name.as_str()].into_iter().find(|it| !it.is_empty()).unwrap_or_default();
    html! {
        @if !all.is_empty() {
            nav.choices aria-label="Container" {
                @for choice in all.iter().take(MAX_CHOICES) {
                    @let is_chosen = chosen.is_some_and(|it| it.title == choice.title);
                    a href=(url(&path, &[("container", &choice.title)])) aria-current=[is_chosen.then_some("true")] {
                        (choice.title)
                    }
                }
            }
        }
        @match chosen {
            Some(choice) => { (widgets::terminal(&choice.pod, &choice.containers)) }
            None => { (empty(&format!("{asked} does not run"), "A terminal needs a running container.", None)) }
        }
    }
}

fn choices(scope: &Scope<'_>, app: &App) -> Vec<Choice> {
    let mut all = Vec::new();
    for service in Service::all(scope, app) {
        let replicas = Vec::from_iter(service.pods.iter().copied().take(MAX_REPLICAS).cloned());
        for member in members(&service.object) {
            for pod in replicas.iter().filter(|pod| pod.phase.as_deref() == Some("Running")) {
                let (title, containers) = match &member.container {
                    Some(name) => (format!("{}{}", member.service, replica_suffix(pod, &replicas)), vec![name.clone()]),
                    None => (pod.key.name.clone(), pods::container_names(&pod.value())),
                };
                all.push(Choice { service: member.service.clone(), title, pod: pod.key.clone(), containers });
            }
        }
    }
    all.order_by(|a, b| a.title.cmp(&b.title));
    all
}
