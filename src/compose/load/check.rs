//! Refuses a model that contradicts itself or refers to what it lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde_json::Value;

use super::json::{entries, items, text};
use super::node::quoted;
use super::select::{RESOURCES, references};
use super::units;
use crate::diagnostic::Error;
use crate::project::Project;

/// The services of a cycle that a message names.
const MAX_CYCLE_NAMES: usize = 12;

/// Keys of a service, and the keys below `deploy` that say the same.
const SYNONYMS: [(&str, &str); 5] = [
    ("scale", "/deploy/replicas"),
    ("cpus", "/deploy/resources/limits/cpus"),
    ("mem_limit", "/deploy/resources/limits/memory"),
    ("pids_limit", "/deploy/resources/limits/pids"),
    ("mem_reservation", "/deploy/resources/reservations/memory"),
];

/// Checks the top-level volumes, secrets and configs.
pub fn resources(project: &Project) -> Result<(), Error> {
    let fail = |section, name, fault: &str| {
        Err(Error::new(project.position(&[section, name]), format!("{section}.{name} {fault}")))
    };
    for (name, volume) in entries(&project.model["volumes"]).filter(|(_, volume)| volume["external"] == true) {
        if let Some(key) = ["driver", "driver_opts", "labels"].iter().find(|key| !volume[key].is_null()) {
            return fail("volumes", name, &format!("is external, so it cannot have `{key}`"));
        }
    }
    for (section, keys) in [("secrets", "`file` and `environment`"), ("configs", "`file`, `environment` and `content`")]
    {
        for (name, file) in entries(&project.model[section]) {
            let sources = ["file", "environment", "content"].iter().filter(|key| !file[key].is_null()).count();
            if sources > 1 || (sources == 0 && file["external"] != true) {
                return fail(section, name, &format!("must have exactly one of {keys}"));
            }
        }
    }
    Ok(())
}

/// Checks the enabled services.
pub fn services(project: &Project) -> Result<(), Error> {
    let mut containers = BTreeMap::new();
    for (name, value) in entries(&project.model["services"]) {
        let service = Service { project, name, value };
        service.image()?;
        service.references()?;
        service.values()?;
        service.contradictions()?;
        service.mounts()?;
        if let Some(other) = value["container_name"].as_str().and_then(|container| containers.insert(container, name)) {
            return service.fail(&["container_name"], &format!("has the same container_name as {other}"));
        }
    }
    cycles(project)
}

struct Service<'a> {
    project: &'a Project,
    name: &'a str,
    value: &'a Value,
}

impl Service<'_> {
    fn fail(&self, path: &[&str], fault: &str) -> Result<(), Error> {
        let at = self.project.position(&[&["services", self.name], path].concat());
        Err(Error::new(at, format!("the service {} {fault}", self.name)))
    }

    fn has(&self, key: &str) -> bool {
        !self.value[key].is_null()
    }

    fn image(&self) -> Result<(), Error> {
        let build = &self.value["build"];
        if !self.has("image") && !self.has("build") && !self.has("provider") {
            return self.fail(&["image"], "has neither `image` nor `build`");
        }
        if build["dockerfile"].is_string() && build["dockerfile_inline"].is_string() {
            return self.fail(&["build", "dockerfile"], "has both `dockerfile` and `dockerfile_inline`");
        }
        if self.has("platform")
            && build["platforms"].as_array().is_some_and(|all| !all.contains(&self.value["platform"]))
        {
            return self.fail(&["platform"], "has a `platform` that is not among `build.platforms`");
        }
        for (key, context) in entries(&build["additional_contexts"]) {
            let other = text(context).strip_prefix("service:");
            if let Some(other) = other.filter(|other| self.project.model["services"][other]["build"].is_null()) {
                let fault = format!("builds on the service {}, which is missing or has no `build`", quoted(other));
                return self.fail(&["build", "additional_contexts", key], &fault);
            }
        }
        Ok(())
    }

    fn references(&self) -> Result<(), Error> {
        let model = &self.project.model;
        for section in RESOURCES {
            if let Some((name, key)) = references(self.value, section).iter().find(|r| model[section][r.0].is_null()) {
                let fault = format!("uses {}, which the top-level `{section}` does not define", quoted(name));
                return self.fail(&[section, key], &fault);
            }
        }
        for (name, dependency) in
            entries(&self.value["depends_on"]).filter(|(name, _)| model["services"][name].is_null())
        {
            let reason = match self.project.disabled.contains_key(name) {
                true if dependency["required"] == false => continue,
                true => "whose profile is not active",
                false => "which is not defined",
            };
            return self.fail(&["depends_on", name], &format!("depends on {}, {reason}", quoted(name)));
        }
        Ok(())
    }

    fn values(&self) -> Result<(), Error> {
        let test = items(&self.value["healthcheck"]["test"]).first();
        if test.is_some_and(|word| !matches!(text(word), "CMD" | "CMD-SHELL" | "NONE")) {
            return self
                .fail(&["healthcheck", "test"], "has a health test that starts with none of CMD, CMD-SHELL and NONE");
        }
        let policy = text(&self.value["pull_policy"]);
        let is_known = matches!(
            policy,
            "" | "always" | "never" | "build" | "missing" | "if_not_present" | "refresh" | "daily" | "weekly"
        );
        if !is_known && policy.strip_prefix("every_").and_then(units::duration).is_none() {
            return self.fail(&["pull_policy"], &format!("has the unknown pull_policy {}", quoted(policy)));
        }
        for (index, port) in items(&self.value["ports"]).iter().enumerate() {
            if let Some(address) = port["host_ip"].as_str().filter(|address| address.parse::<IpAddr>().is_err()) {
                let fault = format!("has the host_ip {}, which is not an IP address", quoted(address));
                return self.fail(&["ports", &index.to_string(), "host_ip"], &fault);
            }
        }
        Ok(())
    }

    fn contradictions(&self) -> Result<(), Error> {
        if self.has("network_mode") && self.has("networks") {
            return self.fail(&["network_mode"], "has both `network_mode` and `networks`");
        }
        for (key, pointer) in SYNONYMS {
            if self.has(key) && self.value.pointer(pointer).is_some_and(|other| *other != self.value[key]) {
                return self.fail(
                    &[key],
                    &format!("has different values for `{key}` and `{}`", pointer[1..].replace('/', ".")),
                );
            }
        }
        let replicas = self.value["scale"].as_i64().or(self.value["deploy"]["replicas"].as_i64()).unwrap_or(1);
        if replicas > 1 && self.has("container_name") {
            return self
                .fail(&["container_name"], &format!("has {replicas} replicas, which cannot share a container_name"));
        }
        let reserved = items(&self.value["deploy"]["resources"]["reservations"]["devices"]);
        if reserved.iter().chain(items(&self.value["gpus"])).any(|r| r["count"].is_i64() && r["device_ids"].is_array())
        {
            return self.fail(&["deploy"], "asks for devices by both `count` and `device_ids`");
        }
        Ok(())
    }

    fn mounts(&self) -> Result<(), Error> {
        let mut targets = BTreeSet::new();
        for key in ["tmpfs", "volumes"] {
            for (index, mount) in items(&self.value[key]).iter().enumerate() {
                let target = mount.as_str().and_then(|tmpfs| tmpfs.split(':').next()).unwrap_or(text(&mount["target"]));
                if mount["type"] == "bind" && mount["source"].is_null() {
                    return self.fail(&[key, &index.to_string()], &format!("binds {} to no `source`", quoted(target)));
                }
                if !targets.insert(target) {
                    return self.fail(&[key, &index.to_string()], &format!("mounts {} twice", quoted(target)));
                }
            }
        }
        Ok(())
    }
}

/// Searches depth first, with a stack of its own, since a chain may be as long as the project.
fn cycles(project: &Project) -> Result<(), Error> {
    let services = &project.model["services"];
    let (mut entered, mut left) = (BTreeSet::new(), BTreeSet::new());
    for (root, service) in entries(services) {
        let mut stack = vec![(root.as_str(), entries(&service["depends_on"]))];
        entered.insert(root.as_str());
        while let Some((name, dependencies)) = stack.last_mut() {
            let name = *name;
            match dependencies.next().map(|(next, _)| next.as_str()) {
                None => drop((left.insert(name), stack.pop())),
                Some(next) if left.contains(next) => {}
                Some(next) if entered.insert(next) => stack.push((next, entries(&services[next]["depends_on"]))),
                Some(next) => {
                    let mut cycle: Vec<&str> = stack.iter().map(|frame| frame.0).skip_while(|&n| n != next).collect();
                    if cycle.len() > MAX_CYCLE_NAMES {
                        cycle.splice(MAX_CYCLE_NAMES - 2..cycle.len() - 1, ["..."]);
                    }
                    let message = format!("services depend on each other in a cycle: {} -> {next}", cycle.join(" -> "));
                    return Err(Error::new(project.position(&["services", name, "depends_on", next]), message));
                }
            }
        }
    }
    Ok(())
}
