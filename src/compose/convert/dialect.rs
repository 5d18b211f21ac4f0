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
    /// It has keys that only Swarm heeds, and keys that only Compose heeds.
    Mixed,
}

impl Dialect {
    /// Judges all services, so that the answer does not depend on those that a command names.
    pub fn of(project: &Project) -> Self {
        let any = |test: fn(model::Service<'_>) -> bool| project.all_services().any(|(_, spec)| test(spec));
        let has_overlay = project.view().networks().iter().any(|(_, network)| network.driver() == "overlay");
        match project.view().settings().swarm() {
            Some(true) => Self::Swarm,
            Some(false) => Self::Compose,
            None if !has_overlay && !any(needs_swarm) => Self::Compose,
            None if any(needs_compose) => Self::Mixed,
            None => Self::Swarm,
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
        || is_set(deploy.placement().json())
        || is_set(deploy.update_config().json())
        || is_template(spec.hostname())
        // The templates of other programs have a `.Service.Name` too.
        || values.any(|value| is_template(value) && (value.contains(".Task.") || value.contains(".Node.Hostname")))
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
