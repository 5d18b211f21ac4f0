//! Checks that the files mean to this command what they meant to Compose when it created the containers.
//!
//! `sudo` changes `~` and drops variables, and an `-f` is easily forgotten. The pods would then start on empty
//! directories, without their passwords, or on every address.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{anyhow, bail};
use serde_json::Value;

use skein_compose::Project;
use skein_compose::model::{Mount, Service};
use skein_deploy::compose::adopted::is_same_path;
use skein_deploy::compose::docker::{Config, Image, MountPoint, PortBinding, Volume};
use skein_object::text::{printable, string};
use skein_object::typed::{Entries, List};
use skein_runtime::docker::local::LocalDocker;

use super::containers::Container;
use super::survey::is_anonymous;
use super::volumes;

const REMEDY: &str = "use the same directory, flags, variables and HOME as for Compose (`sudo -E` keeps the last two)";

/// A service's key, and the way in which its container differs from it.
type Difference = (&'static str, String);

/// Fails if a container differs from its service. `all` are the project's containers.
pub async fn check(
    docker: &LocalDocker,
    project: &Project,
    container: &Container,
    all: &[Container],
) -> anyhow::Result<()> {
    check_addresses(project, container)?;
    let image = docker.image(container.view().image()).await?.unwrap_or_default();
    let Some((key, what)) = difference(project, container, &image, all) else { return Ok(()) };
    let (at, name) = (project.position(&["services", container.service(), key]), container.name());
    Err(anyhow!(printable(&format!(
        "{at}: the container {name} {what}: {REMEDY}, or run `docker compose up -d` if the files have changed"
    ))))
}

/// Fails if Docker has bound a port to one address although none was asked for, as it does for the daemon's option `ip`
/// and a network's `host_binding_ipv4`. The cluster would open that port on every address.
fn check_addresses(project: &Project, container: &Container) -> anyhow::Result<()> {
    let is_specific = |it: PortBinding<'_>| it.host_ip().parse::<IpAddr>().is_ok_and(|it| !it.is_unspecified());
    for (name, actual) in container.view().network_settings().ports().iter() {
        let requested = container.view().host_config().port_bindings().get(name);
        let mut requested = requested.into_iter().flatten();
        if !requested.any(|it| !is_specific(it)) || !actual.clone().all(is_specific) {
            continue;
        }
        let Some(address) = actual.map(|it| it.host_ip()).next() else { continue };
        bail!(printable(&format!(
            "{}: Docker publishes {name} of the container {} only on {address}, but the files would open it on every \
             address: add that address to the port, and run `docker compose up -d`",
            project.position(&["services", container.service(), "ports"]),
            container.name()
        )));
    }
    Ok(())
}

/// Fails if the files name other data than Docker has, as far as that shows without looking at containers.
pub async fn check_sources(docker: &LocalDocker, project: &Project, has_containers: bool) -> anyhow::Result<()> {
    for (key, volume) in project.view().volumes().iter() {
        let Some(wanted) = volume.driver_opts().device() else { continue };
        let Some(found) = volumes::inspect(docker, volume.name()).await? else { continue };
        let found = Volume::of(&found);
        let actual = found.options().get("device").unwrap_or(found.mountpoint());
        if !is_same_source(actual, wanted) {
            bail!(
                "{}: the volume {key:?} is {actual:?}, not {wanted:?}: {REMEDY}",
                project.position(&["volumes", key])
            );
        }
    }
    // Docker has created every path that a container ever mounted.
    for (service, spec) in project.view().services().iter().filter(|_| !has_containers && docker.is_nodes()) {
        let is_missing = |it: &Mount<'_>| matches!(Path::new(it.source()).try_exists(), Ok(false));
        if let Some(mount) = spec.volumes().filter(|it| it.kind() == "bind").find(is_missing) {
            let at = project.position(&["services", service, "volumes"]);
            bail!("{at}: {} does not exist: {REMEDY}, or create it", Value::from(mount.source()));
        }
    }
    Ok(())
}

fn difference(project: &Project, container: &Container, image: &Value, all: &[Container]) -> Option<Difference> {
    let (spec, config) = (project.view().service(container.service()), container.view().config());
    let is_inherited = |mount: MountPoint<'_>| {
        let others = all.iter().filter(|it| it.service() != container.service() && !spec.volumes_from().is_empty());
        others.flat_map(|other| other.view().mounts()).any(|other| other.source() == mount.source())
    };
    let mut mounts = container.view().mounts().filter(|mount| !is_inherited(*mount));
    mounts
        .find_map(|mount| of_mount(project, spec, mount))
        .or_else(|| of_environment(spec.environment(), config, Image::of(image).config()))
        .or_else(|| of_ports(spec, container.view().host_config().port_bindings()))
        .or_else(|| of_config(spec, config))
}

fn of_mount(project: &Project, spec: Service<'_>, mount: MountPoint<'_>) -> Option<Difference> {
    let target = mount.destination();
    let wanted = declared_source(project, spec, target);
    let actual = match (mount.kind(), mount.name()) {
        ("volume", name) if !is_anonymous(name) || wanted.is_some() => name,
        ("bind", _) if !spec.use_api_socket() || !target.ends_with("docker.sock") => mount.source(),
        _ => return None,
    };
    let wanted = match wanted {
        Some(wanted) if is_same_source(actual, wanted) => return None,
        Some(wanted) => format!("{wanted:?}"),
        None => "nothing".to_owned(),
    };
    Some(("volumes", format!("mounts {actual:?} at {target}, where the files have {wanted}")))
}

/// Returns the path or the Docker volume that a service has at `target`.
fn declared_source<'a>(project: &'a Project, spec: Service<'a>, target: &str) -> Option<&'a str> {
    let find = |mut mounts: List<'a, Mount<'a>>, directory: &str| {
        let place =
            |it: &Mount<'_>| Path::new(directory).join(if it.target().is_empty() { it.source() } else { it.target() });
        mounts.find(|it| is_same_path(&place(it).to_string_lossy(), target)).filter(|it| !it.source().is_empty())
    };
    let model = project.view();
    let of_volume = |mount: Mount<'a>| match mount.kind() {
        "bind" => Some(mount.source()),
        _ => Some(model.volume(mount.source()).name()).filter(|name| !name.is_empty()),
    };
    find(spec.volumes(), "/")
        .and_then(of_volume)
        .or_else(|| model.secrets().get(find(spec.secrets(), "/run/secrets")?.source())?.file())
        .or_else(|| model.configs().get(find(spec.configs(), "/")?.source())?.file())
}

fn is_same_source(actual: &str, wanted: &str) -> bool {
    let resolve = |path: &str| Path::new(path).canonicalize().ok().filter(|_| path.starts_with('/'));
    // Docker Desktop has the host's files below this directory.
    [actual, actual.trim_start_matches("/host_mnt")].iter().any(|actual| Path::new(actual) == Path::new(wanted))
        || resolve(actual).is_some_and(|actual| Some(actual) == resolve(wanted))
}

/// Finds a variable that would change or go. Values are not shown, since they may be passwords.
fn of_environment(wanted: Entries<'_, &Value>, actual: Config<'_>, of_image: Config<'_>) -> Option<Difference> {
    actual.env().find_map(|entry| {
        let (name, value) = entry.split_once('=')?;
        let what = match wanted.get(name).and_then(Value::as_str) {
            Some(wanted) if wanted != value => format!("has another value of {name} than the files"),
            // Docker adds a PATH, and its client the proxies.
            None if of_image.env().all(|it| it != entry)
                && name != "PATH"
                && !name.to_lowercase().ends_with("_proxy") =>
            {
                format!("has the variable {name}, which the files do not set")
            }
            _ => return None,
        };
        Some(("environment", what))
    })
}

fn of_ports<'a>(spec: Service<'_>, bindings: Entries<'a, List<'a, PortBinding<'a>>>) -> Option<Difference> {
    spec.ports().find_map(|port| {
        let name = format!("{}/{}", port.target(), port.protocol());
        let place =
            |address: &str, number: &str| format!("{}:{number}", if address.is_empty() { "0.0.0.0" } else { address });
        let actual: Vec<_> = bindings.get(&name)?.map(|it| place(it.host_ip(), it.host_port())).collect();
        let (first, wanted) = (actual.first()?, place(port.host_ip(), string(port.published())));
        (!actual.contains(&wanted)).then(|| ("ports", format!("publishes {name} on {first}, not on {wanted}")))
    })
}

fn of_config(spec: Service<'_>, config: Config<'_>) -> Option<Difference> {
    for (key, wanted, actual) in [
        ("user", spec.user(), config.user()),
        ("command", spec.command(), config.cmd()),
        ("entrypoint", spec.entrypoint(), config.entrypoint()),
    ] {
        let is_set = !string(wanted).is_empty() || !string(&wanted[0]).is_empty();
        if is_set && wanted != actual {
            return Some((key, format!("has another {key} than the files")));
        }
    }
    let differs = |(name, value): &(&str, &Value)| config.labels().get(name).is_some_and(|it| *value != it);
    let (name, _) = spec.labels().iter().find(differs)?;
    Some(("labels", format!("has another value of the label {name} than the files")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn whatever_sudo_can_change_is_found() {
        let db = json!({
            "volumes": [{"type": "bind", "source": "/ann/db/", "target": "/db"}, {"source": "logs", "target": "/logs"}],
            "secrets": [{"source": "key"}], "environment": {"WORD": "hush"}, "user": "7:7", "labels": {"auth": "ann"},
            "ports": [{"target": 80, "protocol": "tcp", "published": "81", "host_ip": "127.0.0.1"}],
        });
        let (volumes, secrets) = (json!({"logs": {"name": "shop_logs"}}), json!({"key": {"file": "/ann/key"}}));
        let model = json!({"services": {"db": db}, "volumes": volumes, "secrets": secrets}).to_string();
        let labels = json!({"com.docker.compose.service": "db", "auth": "ann"});
        let container = Container(json!({
            "Config": {"Labels": labels, "Env": ["WORD=hush", "LANG=C", "http_proxy=x"], "User": "7:7"},
            "HostConfig": {"PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "81"}]}},
            "Mounts": [
                {"Type": "bind", "Source": "/ann/db", "Destination": "/db"},
                {"Type": "bind", "Source": "/ann/key", "Destination": "/run/secrets/key"},
                {"Type": "volume", "Name": "shop_logs", "Destination": "/logs"},
                {"Type": "volume", "Name": "a".repeat(64), "Destination": "/declared"},
            ],
        }));
        let with = |old: &str, new: &str| {
            let project = Project { model: model.replace(old, new).parse().unwrap(), ..Project::default() };
            difference(&project, &container, &json!({"Config": {"Env": ["LANG=C"]}}), &[]).unwrap_or_default().1
        };
        assert_eq!(with("", ""), "");
        for (old, new, expected) in [
            ("/ann/db", "/root/db", r#""/ann/db" at /db, where the files have "/root/db/""#),
            ("/ann/key", "/root/key", "at /run/secrets/key"),
            ("shop_logs", "_logs", "at /logs"),
            ("/logs", "/other", "the files have nothing"),
            ("hush", "", "another value of WORD"),
            (r#""hush""#, "null", "the variable WORD"),
            ("7:7", ":", "another user"),
            (r#""ann""#, r#""""#, "the label auth"),
            ("127.0.0.1", "", "not on 0.0.0.0:81"),
        ] {
            assert!(with(old, new).contains(expected), "{old}: {}", with(old, new));
        }
    }
}
