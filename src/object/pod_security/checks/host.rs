//! Checks on host namespaces, ports, probes and processes.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Pod, Violation, containers, plural, quoted, setters, text};

pub(super) fn namespaces(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let shared = ["hostNetwork", "hostPID", "hostIPC"].into_iter().filter(|field| pod.spec[*field] == true);
    let shared: Vec<_> = shared.map(|field| format!("{field}=true")).collect();
    (!shared.is_empty()).then(|| Violation { reason: "host namespaces", detail: shared.join(", ") })
}

pub(super) fn ports(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let mut ports = BTreeSet::<String>::new();
    let bad = pod.containers_where(|container| {
        let own = container["ports"].as_array().into_iter().flatten().filter_map(|port| port["hostPort"].as_u64());
        let own: Vec<_> = own.filter(|port| *port != 0).map(|port| port.to_string()).collect();
        let any = !own.is_empty();
        ports.extend(own);
        any
    });
    (!bad.is_empty()).then(|| {
        let (uses, what) = (plural("uses", "use", bad.len()), plural("hostPort", "hostPorts", ports.len()));
        let ports = Vec::from_iter(ports).join(", ");
        Violation { reason: "hostPort", detail: format!("{} {uses} {what} {ports}", containers(&bad)) }
    })
}

/// Checks for probes and hooks with a `host`. The node makes these requests, so a pod could use them to reach hosts
/// that only the node may reach.
pub(super) fn probes(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let mut hosts = BTreeSet::<&str>::new();
    let bad = pod.containers_where(|container| {
        let lifecycle = &container["lifecycle"];
        let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(|probe| &container[probe]);
        let handlers = probes.into_iter().chain([&lifecycle["postStart"], &lifecycle["preStop"]]);
        let own = handlers.flat_map(|handler| [&handler["httpGet"], &handler["tcpSocket"]]).map(|to| text(&to["host"]));
        let own: Vec<_> = own.filter(|host| !host.is_empty()).collect();
        let any = !own.is_empty();
        hosts.extend(own);
        any
    });
    let bad = Vec::from_iter(BTreeSet::from_iter(bad));
    (!bad.is_empty()).then(|| {
        let what = plural("probe or lifecycle host", "probe or lifecycle hosts", hosts.len());
        let uses = plural("uses", "use", bad.len());
        let detail = format!("{} {uses} {what} {}", containers(&bad), quoted(&hosts));
        Violation { reason: "probe or lifecycle host", detail }
    })
}

pub(super) fn process(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let is_host_process = |of: &Value| of["securityContext"]["windowsOptions"]["hostProcess"] == true;
    let setters = setters(is_host_process(pod.spec), &pod.containers_where(|container| is_host_process(container)));
    (!setters.is_empty()).then(|| {
        let detail = format!("{} must not set securityContext.windowsOptions.hostProcess=true", setters.join(" and "));
        Violation { reason: "hostProcess", detail }
    })
}
