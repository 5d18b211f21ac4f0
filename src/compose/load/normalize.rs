//! Writes out what a model implies: the default network, the names of resources, dependencies and env files.

use std::path::Path;

use serde_json::{Value, json};

use super::json::{each, entries, items, remove, retain, set_default};
use super::session::{Session, Variables};
use super::syntax::dotenv::{self, Syntax};
use crate::diagnostic::Error;
use crate::model::{Build, DeviceRequest, EnvFile, Model, Mount, Service};
use crate::project::Project;

/// Adds the defaults that depend on other keys.
pub fn add_defaults(model: &mut Value) {
    each(model, "services.*.secrets.*", &mut |secret| {
        let target = format!("/run/secrets/{}", Mount::of(secret).source());
        set_default(secret, "target", target.into());
    });
    for path in ["services.*.gpus.*", "services.*.deploy.resources.reservations.devices.*"] {
        each(model, path, &mut |request| {
            if DeviceRequest::of(request).device_ids().is_null() {
                set_default(request, "count", (-1).into());
            }
        });
    }
    each(model, "services.*", &mut |service| {
        if let Some(Value::Array(servers)) = service.get_mut("dns") {
            servers.retain(|server| server != "");
            if servers.is_empty() {
                remove(service, "dns");
            }
        }
        if let (Some(scale), true) = (service.get("scale").cloned(), Service::of(service).deploy().json().is_object()) {
            set_default(&mut service["deploy"], "replicas", scale);
        }
    });
}

/// Adds the default network, the names of resources and the implied dependencies.
pub fn normalize(model: &mut Value, name: &str) {
    each(model, "services.*", &mut normalize_service);
    if Model::of(model).services().iter().any(|(_, service)| service.networks().contains("default")) {
        set_default(model, "networks", json!({}));
        set_default(&mut model["networks"], "default", json!({}));
    }
    for section in ["networks", "volumes", "secrets", "configs"] {
        for (key, resource) in model.get_mut(section).and_then(Value::as_object_mut).into_iter().flatten() {
            let name = if resource["external"] == true { key.clone() } else { format!("{name}_{key}") };
            set_default(resource, "name", name.into());
        }
    }
}

fn normalize_service(service: &mut Value) {
    if Service::of(service).network_mode().is_empty() && Service::of(service).provider().is_null() {
        set_default(service, "networks", json!({"default": null}));
    }
    if Service::of(service).pull_policy() == "if_not_present" {
        service["pull_policy"] = "missing".into();
    }
    each(service, "build", &mut |build| {
        if Build::of(build).dockerfile_inline().is_none() {
            set_default(build, "dockerfile", "Dockerfile".into());
        }
        retain(build, "args", &|_, value| !value.is_null());
    });
    if let Some(image) = Service::of(service).image().map(Value::from) {
        each(service, "pre_start.*", &mut |hook| set_default(hook, "image", image.clone()));
    }
    for (name, restarts) in implied_dependencies(Service::of(service)) {
        let mut dependency = json!({"condition": "service_started", "required": true});
        if restarts {
            dependency["restart"] = true.into();
        }
        set_default(service, "depends_on", json!({}));
        set_default(&mut service["depends_on"], &name, dependency);
    }
}

/// Returns the services that other keys name, and whether this one restarts with each.
fn implied_dependencies(service: Service<'_>) -> Vec<(String, bool)> {
    let first_part = |value: &str| value.split(':').next().unwrap_or_default().to_owned();
    let mut found: Vec<_> = service.links().map(|link| (first_part(link), true)).collect();
    for mode in [service.network_mode(), service.ipc(), service.pid(), service.uts()] {
        found.extend(mode.strip_prefix("service:").map(|name| (name.to_owned(), true)));
    }
    let lenders = service.volumes_from().filter(|from| !from.starts_with("container:"));
    found.extend(lenders.map(|from| (first_part(from), false)));
    found
}

/// Folds a service's `env_file` into `environment`, and its `label_file` into `labels`.
pub fn read_files(
    session: &mut Session<'_>,
    project: &mut Project,
    name: &str,
    service: &mut Value,
) -> Result<(), Error> {
    for (list, key) in [("env_file", "environment"), ("label_file", "labels")] {
        if service[list].is_null() || (list == "env_file" && session.options.no_env_resolution) {
            continue;
        }
        let (mut own, mut read) = (Variables::new(), Variables::new());
        own.extend(entries(&service[key]).filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned()))));
        let scopes = if list == "env_file" { &[&project.environment, &own][..] } else { &[] };
        for (index, file) in items(&service[list]).iter().map(EnvFile::of).enumerate() {
            let at = project.position(&["services", name, list, &index.to_string()]);
            let path = project.dir.join(Path::new(file.json().as_str().unwrap_or(file.path())));
            let syntax = if file.format() == "raw" { Syntax::Raw } else { Syntax::Quoted };
            if file.required() != Some(false) || session.is_file(&path) {
                dotenv::read(session, &at, &path, syntax, scopes, &mut read)?;
                session.inputs.env_files.insert(path);
            }
        }
        if list == "env_file" {
            remove(service, list);
        }
        for (variable, value) in read {
            if list == "env_file" && service[key].get(&variable).is_none() {
                let path = ["services", name, key, &variable].map(str::to_owned).to_vec();
                project.substituted.insert(path, Variables::from([(variable.clone(), value.clone())]).into());
            }
            set_default(service, key, json!({}));
            set_default(&mut service[key], &variable, value.into());
        }
    }
    Ok(())
}
