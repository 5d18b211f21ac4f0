//! Validation of [container options](crate::container_options) against the pod that has them.

use crate::container_options::{self, ContainerOptions};
use crate::sysctl::{self, Namespace};
use crate::validation::field::{Causes, Field, quoted};

/// Checks the annotation of a pod or template with the given `spec`.
pub(super) fn check(annotation: &Field<'_>, spec: &Field<'_>, causes: &mut Causes) {
    let mut names = Vec::new();
    for list in ["initContainers", "containers"] {
        names.extend(spec.child(list).items().map(|container| container.child("name").text()));
    }
    let checked = container_options::parse(annotation.text()).and_then(|all| {
        for (name, options) in &all {
            check_container(name, options, &names, spec).map_err(|why| format!("container {}: {why}", quoted(name)))?;
        }
        Ok(())
    });
    if let Err(why) = checked {
        causes.invalid_unshown(annotation, &why);
    }
}

fn check_container(name: &str, options: &ContainerOptions, names: &[&str], spec: &Field<'_>) -> Result<(), String> {
    if !names.contains(&name) {
        return Err("the pod has no such container".into());
    }
    let mut siblings = options.dependencies().filter(|on| on.workload.is_none()).filter_map(|on| on.container);
    if let Some(missing) = siblings.find(|sibling| !names.contains(sibling)) {
        return Err(format!("waitFor names the container {}, which the pod does not have", quoted(missing)));
    }
    for (name, _) in options.entries("sysctls") {
        let of_host = if sysctl::namespace(name) == Some(Namespace::Net) { "hostNetwork" } else { "hostIPC" };
        if spec.child(of_host).is_true() {
            return Err(format!("the sysctl {} may not be set when {of_host} is true", quoted(name)));
        }
    }
    Ok(())
}
