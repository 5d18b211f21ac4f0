//! Chooses the services by profile and by name, and the resources that they use.

use std::collections::BTreeSet;

use serde_json::Value;

use super::json::{each, entries, items, retain, text};
use super::lookup::setting;
use super::node::quoted;
use super::options::Options;
use crate::diagnostic::{Error, Position};
use crate::project::Project;

/// The sections that services refer to.
pub const RESOURCES: [&str; 5] = ["networks", "volumes", "secrets", "configs", "models"];

/// Disables the services whose profiles are not active. Naming a service activates its profiles.
pub fn apply_profiles(project: &mut Project, options: &Options) {
    let services = &project.model["services"];
    let mut active = BTreeSet::new();
    active.extend(options.profiles.iter().map(String::as_str));
    if active.is_empty() {
        // Without the variable the empty profile is active, which `profiles: ["${PROFILE:-}"]` relies on.
        active.extend(setting(&project.environment, "COMPOSE_PROFILES").unwrap_or_default().split(',').map(str::trim));
    }
    let is_enabled = |active: &BTreeSet<&str>, service: &Value| {
        let profiles = items(&service["profiles"]);
        profiles.is_empty() || active.contains("*") || profiles.iter().any(|profile| active.contains(text(profile)))
    };
    let named: Vec<_> =
        options.services.iter().map(|name| &services[name]).filter(|s| !is_enabled(&active, s)).collect();
    active.extend(named.iter().flat_map(|service| items(&service["profiles"])).map(text));
    let off = entries(services).filter(|(_, service)| !is_enabled(&active, service)).map(|(name, _)| name.clone());
    let off: Vec<String> = off.collect();
    disable(project, off);
}

/// Disables all but the named services and those that they depend on.
pub fn apply_names(project: &mut Project, options: &Options) -> Result<(), Error> {
    if options.services.is_empty() {
        return Ok(());
    }
    let services = &project.model["services"];
    if let Some(name) = options.services.iter().find(|name| services[name].is_null()) {
        return Err(Error::new(Position::default(), format!("the project has no service {}", quoted(name))));
    }
    let mut chosen = BTreeSet::new();
    let mut pending = options.services.clone();
    while let Some(name) = pending.pop() {
        let Some(service) = services.get(&name) else { continue };
        if chosen.insert(name) && !options.no_deps {
            pending.extend(entries(&service["depends_on"]).map(|(name, _)| name.clone()));
        }
    }
    let off = entries(services).map(|(name, _)| name.clone()).filter(|name| !chosen.contains(name)).collect();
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
        for (_, service) in entries(&model["services"]) {
            used.extend(references(service, section).into_iter().map(|(name, _)| name.to_owned()));
        }
        retain(model, section, &|name, _| used.contains(name));
    }
}

/// Returns the resources of a section that a service uses, each with the key or index under which it does.
pub fn references<'a>(service: &'a Value, section: &str) -> Vec<(&'a str, String)> {
    let mut found: Vec<_> = entries(&service[section]).map(|(name, _)| (name.as_str(), name.clone())).collect();
    for (index, mount) in items(&service[section]).iter().chain(items(&service["build"][section])).enumerate() {
        if section != "volumes" || (mount["type"] == "volume" && mount["source"].is_string()) {
            found.push((text(&mount["source"]), index.to_string()));
        }
    }
    found
}
