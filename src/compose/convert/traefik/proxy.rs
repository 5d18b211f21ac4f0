//! The project's own Traefik container, which the gateway replaces.

use serde_json::Value;

use super::labels::{is_true, list};
use super::static_file;
use crate::convert::context::Context;
use crate::diagnostic::Warning;
use crate::project::Project;

/// The settings of the replaced Traefik that decide who can reach a route.
#[derive(Debug, Default)]
pub struct Settings {
    /// Whether a service needs `traefik.enable=true`.
    pub needs_enable: bool,
    /// The middlewares of entry points, by the entry point's name.
    pub middlewares: Vec<(String, String)>,
    /// The entry points, each with the gateway's name for its port if it listens on port 80 or 443 of all addresses.
    pub entry_points: Vec<(String, Option<&'static str>)>,
    /// A restriction that the gateway cannot apply, and that therefore closes all routes.
    pub restriction: Option<String>,
}

/// Returns the project with its Traefik containers disabled, or `None` if it has none. They would take the gateway's
/// ports, and would find no labels on the cluster's containers.
pub fn without_proxy(project: &Project) -> Option<(Project, Vec<Warning>)> {
    let services = project.model["services"].as_object()?;
    let proxies: Vec<_> = services.iter().filter(|(_, spec)| is_proxy(spec)).collect();
    if proxies.is_empty() {
        return None;
    }
    let (mut reduced, mut warnings) = (project.clone(), Vec::new());
    let services = reduced.model["services"].as_object_mut()?;
    for (name, spec) in proxies {
        services.remove(name);
        for dependencies in services.values_mut().filter_map(|other| other.get_mut("depends_on")?.as_object_mut()) {
            dependencies.remove(name);
        }
        reduced.disabled.insert(name.clone(), spec.clone());
        let message = format!(
            "service {name:?} is not started: the built-in gateway serves Traefik's labels on ports 80 and 443. \
             Traefik's configuration files, with any middlewares and certificates in them, are not applied"
        );
        warnings.push(Warning { at: project.position(&["services", name]), message, loses_meaning: true });
    }
    Some((reduced, warnings))
}

/// Whether a service runs Traefik with the Docker provider.
pub fn is_proxy(spec: &Value) -> bool {
    let image = spec["image"].as_str().unwrap_or_default().rsplit('/').next().unwrap_or_default();
    let mut mounts = spec["volumes"].as_array().into_iter().flatten().filter_map(|mount| mount["source"].as_str());
    image.split([':', '@']).next() == Some("traefik")
        && (mounts.any(|source| source.ends_with("/docker.sock"))
            || static_options(spec).iter().any(|(key, _)| key.starts_with("providers.docker")))
}

/// Reads the command lines and variables of the project's Traefik containers.
pub fn settings(cx: &Context<'_>) -> Settings {
    let mut settings = Settings::default();
    let proxies = || cx.project.disabled.values().filter(|spec| is_proxy(spec));
    settings.restriction = proxies().find_map(private_address).map(|ip| format!("Traefik is published only on {ip:?}"));
    for (key, value) in proxies().flat_map(static_options) {
        match key.split('.').collect::<Vec<_>>()[..] {
            ["providers", _, "exposedbydefault"] => settings.needs_enable = !is_true(&value),
            ["entrypoints", name, "http", "middlewares"] => {
                settings.middlewares.extend(list(&value).map(|it| (name.to_owned(), it.to_owned())));
            }
            ["entrypoints", name, "address"] => settings.entry_points.push((name.into(), gateway_port(&value))),
            ["providers", _, "constraints"] | ["entrypoints", _, "http", "tls", "options"] if value != "default" => {
                settings.restriction = Some(format!("Traefik's option {key:?} is not supported"));
            }
            _ => {}
        }
    }
    for spec in proxies() {
        match static_file::scan(cx, spec, &static_options(spec)) {
            Ok(needs_enable) => settings.needs_enable |= needs_enable,
            Err(why) => settings.restriction = Some(why),
        }
    }
    settings
}

fn gateway_port(address: &str) -> Option<&'static str> {
    match address.trim_end_matches("/tcp").trim_start_matches("0.0.0.0") {
        ":80" => Some("web"),
        ":443" => Some("websecure"),
        _ => None,
    }
}

/// Returns the host address to which a service confines port 80 or 443.
fn private_address(spec: &Value) -> Option<&str> {
    let ports = spec["ports"].as_array()?.iter().filter(|port| port["target"] == 80 || port["target"] == 443);
    ports.filter_map(|port| port["host_ip"].as_str()).find(|ip| !matches!(*ip, "" | "0.0.0.0" | "::"))
}

/// Returns the options of the command line and of `TRAEFIK_` variables, with their names in lower case.
fn static_options(spec: &Value) -> Vec<(String, String)> {
    let arguments: Vec<_> = spec["command"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let flags = arguments.iter().enumerate().filter_map(|(index, argument)| {
        let flag = argument.strip_prefix("--")?;
        let next = arguments.get(index + 1).filter(|next| !next.starts_with("--"));
        let (key, value) = flag.split_once('=').unwrap_or((flag, next.unwrap_or(&"true")));
        Some((key.to_ascii_lowercase(), value.to_owned()))
    });
    let variables = spec["environment"].as_object().into_iter().flatten().filter_map(|(key, value)| {
        Some((key.strip_prefix("TRAEFIK_")?.to_ascii_lowercase().replace('_', "."), value.as_str()?.to_owned()))
    });
    flags.chain(variables).collect()
}
