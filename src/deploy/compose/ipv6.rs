//! Keeps the published ports that are closed on IPv6 closed, also through `down`.

use serde_json::{Map, Value};

use skein_compose::Project;
use skein_compose::convert::Ipv6Ports;
use skein_topology::settings::Setting;

use super::docker::Inspected;
use super::namespace::Namespace;
use super::target::Survey;
use super::{objects, record, source};

/// The record's entry with the ports that only the cluster's setting opens on IPv6, as the keys of an object.
const WITHHELD: &str = "ipv4-ports";
/// The feature level from which every node knows ports on IPv6.
const LEVEL: u64 = 11;

skein_object::views! {
    /// The answer to `/version?featureLevel`.
    struct Version {
        "featureLevel" => level: u64,
    }
}

/// Returns the state of the project's ports, or `None` if it publishes none.
///
/// # Errors
/// Fails if the server is unreachable.
pub async fn recall(
    namespace: &Namespace<'_>,
    survey: &Survey,
    project: &Project,
) -> anyhow::Result<Option<Ipv6Ports>> {
    if project.view().services().iter().all(|(_, service)| service.ports().is_empty()) {
        return Ok(None);
    }
    let mut ports = observe(&survey.contents);
    ports.is_supported = Version::of(&namespace.client.get("/version?featureLevel").await?).level() >= LEVEL;
    ports.is_off = survey.setting(Setting::Ipv6Ports) == Some("off");
    Ok(Some(ports))
}

/// Returns the closed ports of the project with these `contents`, such as `8080/tcp`.
pub(super) fn withheld(contents: &[Value]) -> Vec<String> {
    observe(contents).withheld.into_iter().collect()
}

/// Records the closed ports of the Services among `contents`, before those are deleted.
pub(super) async fn remember(namespace: &Namespace<'_>, contents: &[Value]) -> anyhow::Result<()> {
    let withheld: Map<_, _> = withheld(contents).into_iter().map(|port| (port, Value::Bool(true))).collect();
    let withheld = Value::Object(withheld);
    if withheld == record::read(contents, WITHHELD) {
        return Ok(());
    }
    record::write(namespace, WITHHELD, &withheld).await
}

fn observe(contents: &[Value]) -> Ipv6Ports {
    let mut ports = Ipv6Ports::default();
    ports.withheld.extend(source::entries(&record::read(contents, WITHHELD)).map(|(port, _)| port.to_owned()));
    contents.iter().filter(|it| objects::kind(it) == objects::SERVICE.1).for_each(|service| ports.observe(service));
    ports
}

/// Keeps the ports closed that Docker publishes for `container` only on IPv4, as it does with some of its settings.
pub fn adopt(ports: &mut Ipv6Ports, container: Inspected<'_>) {
    let requested = container.host_config().port_bindings();
    for (name, bindings) in container.network_settings().ports().iter() {
        let Some((Ok(target), protocol)) = name.split_once('/').map(|(port, protocol)| (port.parse(), protocol)) else {
            continue;
        };
        if bindings.is_empty() || bindings.clone().any(|binding| binding.host_ip() == "::") {
            continue;
        }
        // The files bind the others to IPv4 themselves.
        for request in requested.get(name).into_iter().flatten().filter(|request| request.host_ip().is_empty()) {
            let first = request.host_port().split('-').next().and_then(|port| port.parse().ok());
            ports.withhold(protocol, first.filter(|port| *port != 0), target);
        }
    }
}
