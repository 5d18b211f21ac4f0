//! The names of a service's single replicas.

use std::collections::BTreeMap;

use skein_object::container_options::docker::{Placeholder, expand};

use crate::convert::context::{Context, Service};
use crate::convert::pod::docker::hostname;
use crate::convert::services::replicas;
use crate::convert::settings::is_global;
use crate::convert::stack::service_name;

/// Maximum number of replicas that get a name such as `shop-web-2`.
const MAX_NUMBERED_NAMES: u32 = 16;

/// Returns the container names and host names of a pod's `members`, each with its replica's number if it has just one.
pub(super) fn names(cx: &Context<'_>, members: &[&Service<'_>]) -> BTreeMap<String, Option<u32>> {
    let (owner, mut names) = (cx.owner(members[0]), BTreeMap::new());
    let template = hostname(cx, owner).filter(|_| !is_global(owner));
    for number in 1..=replicas(cx, owner).min(MAX_NUMBERED_NAMES) {
        let value = |placeholder| match placeholder {
            Placeholder::ServiceName => Some(service_name(cx, owner)),
            Placeholder::TaskSlot => Some(number.to_string()),
            Placeholder::Node | Placeholder::TaskId | Placeholder::TaskName => None,
        };
        let unnamed = members.iter().filter(|member| member.spec.container_name().is_none());
        let containers = unnamed.map(|member| format!("{}-{}-{number}", cx.project.name, member.name));
        for name in containers.chain(template.as_ref().and_then(|template| expand(template, value))) {
            let replica = names.entry(name.to_ascii_lowercase()).or_insert(Some(number));
            *replica = replica.filter(|first| *first == number);
        }
    }
    names
}
