//! Keeps networks working within a namespace whose labels the user may not change.

use anyhow::bail;
use serde_json::Value;

use skein_compose::Project;
use skein_compose::convert::Conversion;
use skein_insight::text::string;
use skein_routing::networks::NETWORK_PREFIX;

use super::namespace::Namespace;
use super::source::entries;
use super::target::Survey;
use super::{objects, report};

/// Returns the network labels that the Namespace lacks and cannot get, after a warning.
///
/// # Errors
/// Fails if one is that of an external network.
pub async fn missing_labels(
    namespace: &Namespace<'_>,
    survey: &Survey,
    project: &Project,
    conversion: &Conversion,
) -> anyhow::Result<Vec<String>> {
    let (Some(existing), Some(wanted)) = (&survey.namespace, conversion.objects.first()) else { return Ok(Vec::new()) };
    let mut missing: Vec<_> = entries(&wanted["metadata"]["labels"]).map(|(label, _)| label.clone()).collect();
    missing.retain(|label| label.starts_with(NETWORK_PREFIX) && existing["metadata"]["labels"][label].is_null());
    if missing.is_empty() || namespace.allows("patch").await? {
        return Ok(Vec::new());
    }
    let remedy =
        format!("an administrator runs `kubectl label namespace {} {}=true`", namespace.name, missing.join("=true "));
    for (key, network) in entries(&project.model["networks"]).filter(|(_, network)| network["external"] == true) {
        if missing.contains(&format!("{NETWORK_PREFIX}{}", string(&network["name"]))) {
            bail!(
                "{}: you cannot join the external network {key:?} until {remedy}",
                project.position(&["networks", key])
            );
        }
    }
    report::warn(&format!(
        "networks end at the namespace, names with `_` or `.` do not resolve, and a new pod has a new address, until {remedy}"
    ));
    Ok(missing)
}

/// Has the policies admit the pods of their own namespace, and no others, on the networks with the `missing` labels.
pub fn confine(wanted: &mut [Value], missing: &[String]) {
    for policy in wanted.iter_mut().filter(|object| objects::kind(object) == "NetworkPolicy") {
        for (rules, peers) in [("ingress", "from"), ("egress", "to")] {
            for peer in items_mut(&mut policy["spec"], rules).flat_map(|rule| items_mut(rule, peers)) {
                if missing.iter().any(|label| peer["podSelector"]["matchLabels"][label].is_string())
                    && let Value::Object(selectors) = peer
                {
                    selectors.remove("namespaceSelector");
                }
            }
        }
    }
}

fn items_mut<'a>(object: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    object.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten()
}
