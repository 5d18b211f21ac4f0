//! Refuses a model that contradicts itself or refers to what it lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::json::text;
use super::node::quoted;
use super::select::{RESOURCES, references};
use super::units;
use crate::diagnostic::Error;
use crate::model::{self, DeviceRequest};
use crate::project::Project;

/// The services of a cycle that a message names.
const MAX_CYCLE_NAMES: usize = 12;

/// Checks the top-level volumes, secrets and configs.
pub fn resources(project: &Project) -> Result<(), Error> {
    let fail = |section, name, fault: &str| {
        Err(Error::new(project.position(&[section, name]), format!("{section}.{name} {fault}")))
    };
    for (name, volume) in project.view().volumes().iter().filter(|(_, volume)| volume.external()) {
        if let Some(key) = ["driver", "driver_opts", "labels"].iter().find(|key| !volume.json()[key].is_null()) {
            return fail("volumes", name, &format!("is external, so it cannot have `{key}`"));
        }
    }
    for (section, files, keys) in [
        ("secrets", project.view().secrets(), "`file` and `environment`"),
        ("configs", project.view().configs(), "`file`, `environment` and `content`"),
    ] {
        for (name, file) in files.iter() {
            let sources = [file.file(), file.environment(), file.content()].iter().flatten().count();
            if sources > 1 || (sources == 0 && !file.external()) {
                return fail(section, name, &format!("must have exactly one of {keys}"));
            }
        }
    }
    Ok(())
}

/// Checks the enabled services.
pub fn services(project: &Project) -> Result<(), Error> {
    let mut containers = BTreeMap::new();
    for (name, value) in project.view().services().iter() {
        let service = Service { project, name, value };
        service.image()?;
        service.references()?;
        service.values()?;
        service.contradictions()?;
        service.mounts()?;
        if let Some(other) = value.container_name().and_then(|container| containers.insert(container, name)) {
            return service.fail(&["container_name"], &format!("has the same container_name as {other}"));
        }
    }
    cycles(project)
}

struct Service<'a> {
    project: &'a Project,
    name: &'a str,
    value: model::Service<'a>,
}

impl Service<'_> {
    fn fail(&self, path: &[&str], fault: &str) -> Result<(), Error> {
        let at = self.project.position(&[&["services", self.name], path].concat());
        Err(Error::new(at, format!("the service {} {fault}", self.name)))
    }

    fn image(&self) -> Result<(), Error> {
        if self.value.image().is_none() && self.value.build().is_none() && self.value.provider().is_null() {
            return self.fail(&["image"], "has neither `image` nor `build`");
        }
        let Some(build) = self.value.build() else { return Ok(()) };
        if build.dockerfile().is_some() && build.dockerfile_inline().is_some() {
            return self.fail(&["build", "dockerfile"], "has both `dockerfile` and `dockerfile_inline`");
        }
        let platform = self.value.platform();
        if !platform.is_empty() && !build.platforms().is_empty() && build.platforms().all(|it| it != platform) {
            return self.fail(&["platform"], "has a `platform` that is not among `build.platforms`");
        }
        for (key, context) in build.additional_contexts().iter() {
            let other = context.strip_prefix("service:");
            if let Some(other) = other.filter(|other| self.project.view().service(other).build().is_none()) {
                let fault = format!("builds on the service {}, which is missing or has no `build`", quoted(other));
                return self.fail(&["build", "additional_contexts", key], &fault);
            }
        }
        Ok(())
    }

    fn references(&self) -> Result<(), Error> {
        let model = self.project.view();
        for section in RESOURCES {
            if let Some((name, key)) =
                references(self.value, section).iter().find(|r| model.json()[section][r.0].is_null())
            {
                let fault = format!("uses {}, which the top-level `{section}` does not define", quoted(name));
                return self.fail(&[section, key], &fault);
            }
        }
        for (name, dependency) in self.value.depends_on().iter().filter(|(name, _)| !model.services().contains(name)) {
            let reason = match self.project.disabled.contains_key(name) {
                true if dependency.required() == Some(false) => continue,
                true => "whose profile is not active",
                false => "which is not defined",
            };
            return self.fail(&["depends_on", name], &format!("depends on {}, {reason}", quoted(name)));
        }
        Ok(())
    }

    fn values(&self) -> Result<(), Error> {
        let test = self.value.healthcheck().test().next();
        if test.is_some_and(|word| !matches!(text(word), "CMD" | "CMD-SHELL" | "NONE")) {
            return self
                .fail(&["healthcheck", "test"], "has a health test that starts with none of CMD, CMD-SHELL and NONE");
        }
        let policy = self.value.pull_policy();
        let is_known = matches!(
            policy,
            "" | "always" | "never" | "build" | "missing" | "if_not_present" | "refresh" | "daily" | "weekly"
        );
        if !is_known && policy.strip_prefix("every_").and_then(units::duration).is_none() {
            return self.fail(&["pull_policy"], &format!("has the unknown pull_policy {}", quoted(policy)));
        }
        for (index, port) in self.value.ports().enumerate() {
            let address = port.host_ip();
            if !address.is_empty() && address.parse::<IpAddr>().is_err() {
                let fault = format!("has the host_ip {}, which is not an IP address", quoted(address));
                return self.fail(&["ports", &index.to_string(), "host_ip"], &fault);
            }
        }
        Ok(())
    }

    fn contradictions(&self) -> Result<(), Error> {
        let (service, deploy) = (self.value, self.value.deploy());
        if !service.network_mode().is_empty() && !service.networks().is_empty() {
            return self.fail(&["network_mode"], "has both `network_mode` and `networks`");
        }
        let (limits, reserved) = (deploy.resources().limits(), deploy.resources().reservations());
        for (key, value, synonym, other) in [
            ("scale", service.scale(), "replicas", deploy.replicas()),
            ("cpus", service.cpus(), "resources.limits.cpus", limits.cpus()),
            ("mem_limit", service.mem_limit(), "resources.limits.memory", limits.memory()),
            ("pids_limit", service.pids_limit(), "resources.limits.pids", limits.pids()),
            ("mem_reservation", service.mem_reservation(), "resources.reservations.memory", reserved.memory()),
        ] {
            if !value.is_null() && !other.is_null() && value != other {
                return self.fail(&[key], &format!("has different values for `{key}` and `deploy.{synonym}`"));
            }
        }
        let replicas = service.scale().as_i64().or(deploy.replicas().as_i64()).unwrap_or(1);
        if replicas > 1 && service.container_name().is_some() {
            return self
                .fail(&["container_name"], &format!("has {replicas} replicas, which cannot share a container_name"));
        }
        let has_both = |request: DeviceRequest<'_>| request.count().is_i64() && request.device_ids().is_array();
        if service.device_requests().any(has_both) {
            return self.fail(&["deploy"], "asks for devices by both `count` and `device_ids`");
        }
        Ok(())
    }

    fn mounts(&self) -> Result<(), Error> {
        let mut targets = BTreeSet::new();
        let tmpfs = self.value.tmpfs().map(|entry| ("tmpfs", entry.split(':').next().unwrap_or_default(), false));
        let volumes =
            self.value.volumes().map(|it| ("volumes", it.target(), it.kind() == "bind" && it.source().is_empty()));
        for (index, (key, target, lacks_source)) in tmpfs.enumerate().chain(volumes.enumerate()) {
            if lacks_source {
                return self.fail(&[key, &index.to_string()], &format!("binds {} to no `source`", quoted(target)));
            }
            if !targets.insert(target) {
                return self.fail(&[key, &index.to_string()], &format!("mounts {} twice", quoted(target)));
            }
        }
        Ok(())
    }
}

/// Searches depth first, with a stack of its own, since a chain may be as long as the project.
fn cycles(project: &Project) -> Result<(), Error> {
    let model = project.view();
    let (mut entered, mut left) = (BTreeSet::new(), BTreeSet::new());
    for (root, service) in model.services().iter() {
        let mut stack = vec![(root, service.depends_on().keys())];
        entered.insert(root);
        while let Some((name, dependencies)) = stack.last_mut() {
            let name = *name;
            match dependencies.next() {
                None => drop((left.insert(name), stack.pop())),
                Some(next) if left.contains(next) => {}
                Some(next) if entered.insert(next) => stack.push((next, model.service(next).depends_on().keys())),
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
