//! Tells a Swarm stack from a Compose project.

use skein_object::container_options::docker::expand;

use super::value::is_set;
use crate::model;
use crate::project::Project;

/// The program that a project was written for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Docker Compose.
    Compose,
    /// Swarm.
    Swarm,
    /// It could be either.
    Mixed,
}

impl Dialect {
    /// Judges all services, so that the answer does not depend on those that a command names.
    pub fn of(project: &Project) -> Self {
        let any = |test: fn(model::Service<'_>) -> bool| project.all_services().any(|(_, spec)| test(spec));
        let has_overlay = project.view().networks().iter().any(|(_, network)| network.driver() == "overlay");
        let is_stack = has_overlay || any(needs_swarm);
        match project.view().settings().swarm() {
            Some(true) => Self::Swarm,
            Some(false) => Self::Compose,
            None if is_stack && !any(needs_compose) => Self::Swarm,
            None if is_stack || any(needs_cluster) => Self::Mixed,
            None => Self::Compose,
        }
    }

    /// Whether the node replaces placeholders in `text`.
    pub fn expands(self, text: &str) -> bool {
        self != Self::Compose && is_template(text)
    }
}

fn needs_swarm(spec: model::Service<'_>) -> bool {
    let deploy = spec.deploy();
    let mut values = spec.environment().iter().filter_map(|(_, value)| value.as_str());
    !matches!(deploy.mode(), "" | "replicated")
        || !deploy.endpoint_mode().is_empty()
        || is_template(spec.hostname())
        // The templates of other programs have a `.Service.Name` too.
        || values.any(|value| is_template(value) && (value.contains(".Task.") || value.contains(".Node.Hostname")))
}

/// These keys are also added to a Compose file for Skein, whose services that run once must not start to repeat.
fn needs_cluster(spec: model::Service<'_>) -> bool {
    is_set(spec.deploy().placement().json()) || is_set(spec.deploy().update_config().json())
}

fn needs_compose(spec: model::Service<'_>) -> bool {
    !spec.restart().is_null()
        || spec.container_name().is_some()
        || !spec.profiles().is_empty()
        || spec.build().is_some() && spec.image().is_none()
        || spec.depends_on().iter().any(|(_, it)| !matches!(it.condition(), "" | "service_started"))
}

/// Whether `text` has placeholders, and a node knows them all.
pub fn is_template(text: &str) -> bool {
    text.contains("{{") && expand(text, |_| Some(String::new())).is_some()
}
