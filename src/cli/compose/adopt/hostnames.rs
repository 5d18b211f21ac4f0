//! Finds the host names that an adopted project keeps, since programs such as RabbitMQ name their data after them.

use serde_json::{Value, json};

use skein_compose::Project;
use skein_deploy::compose::adopted::can_keep_hostname;
use skein_deploy::compose::import::say;
use skein_object::typed::Metadata;

use super::containers::Container;

/// Returns the host names of the `containers` by service. Returns `None` if the cluster may have run the project since
/// Docker did, so that its data goes by the names that it had there. `contents` are the objects in its namespace.
pub fn find(project: &Project, containers: &[Container], contents: &[Value]) -> Option<Value> {
    let last_run = containers.iter().filter_map(|it| it.view().state().finished()).max();
    let is_later = |object: &Value| Metadata::of_object(object).creation_timestamp() > last_run;
    if !containers.iter().any(Container::is_running) && contents.iter().any(is_later) {
        return None;
    }
    let mut names = json!({});
    for (service, spec) in project.view().services().iter().filter(|(_, spec)| spec.hostname().is_empty()) {
        match Vec::from_iter(containers.iter().filter(|it| it.service() == service))[..] {
            [only] if can_keep_hostname(spec) => names[service] = only.view().config().hostname().into(),
            [_, _, ..] => say(&format!("warning: the replicas of {service} get new host names")),
            _ => {}
        }
    }
    Some(names)
}
