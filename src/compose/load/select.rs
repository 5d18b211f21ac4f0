//! Chooses the services by profile and by name, and the resources that they use.

use std::collections::BTreeSet;

use serde_json::Value;

use super::json::{each, entries, items, retain};
use super::lookup::setting;
use super::node::quoted;
use super::options::Options;
use crate::diagnostic::{Error, Position};
use crate::model::{Build, Model, Mount, Service};
use crate::project::Project;

/// The sections that services refer to.
pub const RESOURCES: [&str; 5] = ["networks", "volumes", "secrets", "configs", "models"];

/// Disables the services whose profiles are not active. Naming a service activates its profiles.
pub fn apply_profiles(project: &mut Project, options: &Options) {
    let model = project.view();
    let mut active = BTreeSet::new();
    active.extend(options.profiles.iter().map(String::as_str));
    if active.is_empty() {
        // Without the variable the empty profile is active, which `profiles: ["${PROFILE:-}"]` relies on.
        active.extend(setting(&project.environment, "COMPOSE_PROFILES").unwrap_or_default().split(',').map(str::trim));
    }
    let is_enabled = |active: &BTreeSet<&str>, service: Service<'_>| {
        service.profiles().is_empty()
            || active.contains("*")
            || service.profiles().any(|profile| active.contains(profile))
    };
    let named: Vec<_> =
        options.services.iter().map(|name| model.service(name)).filter(|s| !is_enabled(&active, *s)).collect();
    active.extend(named.iter().flat_map(|service| service.profiles()));
    let off = model.services().iter().filter(|(_, service)| !is_enabled(&active, *service));
    let off: Vec<String> = off.map(|(name, _)| name.to_owned()).collect();
    disable(project, off);
}

/// Disables all but the named services and those that they depend on.
pub fn apply_names(project: &mut Project, options: &Options) -> Result<(), Error> {
    if options.services.is_empty() {
        return Ok(());
    }
    let model = project.view();
    if let Some(name) = options.services.iter().find(|name| !model.services().contains(name)) {
        return Err(Error::new(Position::default(), format!("the project has no service {}", quoted(name))));
    }
    let mut chosen = BTreeSet::new();
    let mut pending = options.services.clone();
    while let Some(name) = pending.pop() {
        let service = model.service(&name);
        if !service.json().is_null() && chosen.insert(name) && !options.no_deps {
            pending.extend(service.depends_on().keys().map(str::to_owned));
        }
    }
    let off = model.services().keys().map(str::to_owned).filter(|name| !chosen.contains(name)).collect();
    disable(project, off);
    each(&mut project.model, "services.*", &mut |service| {
        retain(service, "depends_on", &|name, _| chosen.contains(name));
    });
    Ok(())
}

fn disable(project: &mut Project, names: Vec<String>) {
    for name in names {
        let service = super::json::remove(&mut project.model["services"], &name);
        project.disabled.insert(name, service);
    }
}

/// Removes the resources that no enabled service uses.
pub fn prune(model: &mut Value) {
    for section in RESOURCES {
        let mut used = BTreeSet::new();
        for (_, service) in Model::of(model).services().iter() {
            used.extend(references(service, section).into_iter().map(|(name, _)| name.to_owned()));
        }
        retain(model, section, &|name, _| used.contains(name));
    }
}

/// Returns the resources of a section that a service uses, each with the key or index under which it does.
pub fn references<'a>(service: Service<'a>, section: &str) -> Vec<(&'a str, String)> {
    let (listed, of_build) = (&service.json()[section], service.build().filter(|_| section == "secrets"));
    let mut found: Vec<_> = entries(listed).map(|(name, _)| (name.as_str(), name.clone())).collect();
    let mounts = items(listed).iter().map(Mount::of).chain(of_build.into_iter().flat_map(Build::secrets));
    for (index, mount) in mounts.enumerate() {
        if section != "volumes" || (mount.kind() == "volume" && !mount.source().is_empty()) {
            found.push((mount.source(), index.to_string()));
        }
    }
    found
}
