//! `deploy.placement` and `platform` as scheduling rules.

use serde_json::{Value, json};

use skein_object::typed::PodSpec;

use super::context::{Context, Pod, Service};
use super::names::{is_label_key, is_label_value};
use super::report::{note, warn};
use super::value::{integer, push};

/// The node label that tells nodes apart.
pub const HOSTNAME: &str = "kubernetes.io/hostname";
const ARCH: &str = "kubernetes.io/arch";

/// Adds the placement rules of `service` to its pod, and its requirements of node labels to `expressions`.
pub fn apply(cx: &mut Context<'_>, service: &Service<'_>, pod: &mut Pod<'_>, expressions: &mut Vec<Value>) {
    let placement = service.spec.deploy().placement();
    for (index, constraint) in placement.constraints().enumerate() {
        expressions.extend(expression(cx, service, index, constraint));
    }
    expressions.extend(platform(cx, service));
    let selector = json!({ "matchLabels": cx.selector(service) });
    for preference in placement.preferences() {
        let Some(key) = node_label(preference.spread()) else {
            let message = format!("the preference {} is ignored", preference.json());
            warn(cx, service, "deploy.placement.preferences", &message);
            continue;
        };
        if !PodSpec::of(&pod.spec).topology_spread_constraints().any(|spread| spread.topology_key() == key) {
            let spread = json!({ "maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector });
            push(&mut pod.spec["topologySpreadConstraints"], spread);
        }
    }
    match integer(placement.max_replicas_per_node()) {
        None | Some(0) => {}
        Some(1) => {
            pod.spec["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
                json!([{ "topologyKey": HOSTNAME, "labelSelector": selector }]);
        }
        Some(_) => {
            warn(cx, service, "deploy.placement.max_replicas_per_node", "max_replicas_per_node above 1 is ignored");
        }
    }
}

fn expression(cx: &mut Context<'_>, service: &Service<'_>, index: usize, constraint: &str) -> Option<Value> {
    let at = format!("deploy.placement.constraints.{index}");
    let (sign, operator) = if constraint.contains("!=") { ("!=", "NotIn") } else { ("==", "In") };
    let (key, value) = constraint.split_once(sign).map_or(("", ""), |(key, value)| (key.trim(), value.trim()));
    match (node_label(key), key) {
        // This one pins the pod.
        (Some(HOSTNAME), "node.hostname") if operator == "In" => {}
        (Some(label), _) if is_label_value(value) => {
            let value = if label == ARCH { architecture(value) } else { value };
            return Some(json!({ "key": label, "operator": operator, "values": [value] }));
        }
        (_, "node.role") => note(cx, service, &at, &format!("{constraint:?} is ignored: nodes have no Swarm roles")),
        _ => warn(cx, service, &at, &format!("the constraint {constraint:?} is ignored: it names no label of a node")),
    }
    None
}

fn node_label(attribute: &str) -> Option<&str> {
    match attribute {
        "node.hostname" => Some(HOSTNAME),
        "node.platform.arch" => Some(ARCH),
        "node.platform.os" => Some("kubernetes.io/os"),
        _ => attribute.strip_prefix("node.labels.").filter(|key| is_label_key(key)),
    }
}

fn architecture(name: &str) -> &str {
    match name {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        "armv7l" | "armhf" => "arm",
        other => other,
    }
}

fn platform(cx: &mut Context<'_>, service: &Service<'_>) -> Option<Value> {
    let platform = service.spec.platform();
    let arch = match platform.split('/').collect::<Vec<_>>()[..] {
        ["" | "linux"] => return None,
        ["linux", arch, ..] | [arch] if is_label_value(arch) => architecture(arch),
        _ => {
            warn(cx, service, "platform", &format!("the platform {platform:?} is ignored: nodes run Linux containers"));
            return None;
        }
    };
    note(cx, service, "platform", &format!("it runs only on nodes with the architecture {arch}, without emulation"));
    Some(json!({ "key": ARCH, "operator": "In", "values": [arch] }))
}
