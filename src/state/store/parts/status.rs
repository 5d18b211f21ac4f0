//! Status in layers: the built-in writers' over the clients' over nothing said yet.
//!
//! A layer wins field by field, and conditions by their type. Whoever is not on top keeps only what the others do
//! not say: a client that reads a status and writes it back must not freeze what the kubelet said that day.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use skein_object::{Kind, custom, kinds};

use crate::store::class;

use super::object::Parts;
use super::register::{Register, Told};
use super::small::SmallMap;

type Fields = Map<String, Value>;

/// The layers, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layer {
    /// What holds when nobody has said anything.
    First,
    /// What clients say.
    Told,
    /// What the leader decided.
    Decided,
    /// What follows from a binding.
    Bound,
    /// What the node saw.
    Observed,
}

/// Lays the layers that `wanted` names over one another. `None` if there is no status at all.
pub fn compose(
    parts: &Parts,
    intent: &Fields,
    observed: Option<&Register>,
    wanted: impl Fn(Layer) -> bool,
) -> Option<Fields> {
    let mut status: Option<Fields> = None;
    let mut lay = |layer: Layer, over: Option<Value>| {
        if let (true, Some(Value::Object(over))) = (wanted(layer), over) {
            lay_over(status.get_or_insert_default(), over);
        }
    };
    lay(Layer::First, class::first_status(parts.birth.key.kind));
    if *parts.birth.key.kind == kinds::CUSTOM_RESOURCE_DEFINITION {
        // Its names are its own until somebody has found otherwise, so it is served at once.
        let spec = intent.get("spec").unwrap_or(&Value::Null);
        lay(Layer::First, Some(custom::status(spec, &[], &parts.birth.created.to_string())));
    }
    lay(Layer::First, intent.get("status").cloned());
    lay(Layer::Told, (!parts.told.is_empty()).then(|| told_fields(&parts.told)));
    lay(Layer::Decided, parts.decided_status().and_then(|json| serde_json::from_slice(&json).ok()));
    lay(Layer::Bound, parts.binding(intent).and_then(|(_, at)| at).map(|at| scheduled(&at)));
    lay(Layer::Observed, observed.and_then(read));
    if let Some(status) =
        status.as_mut().filter(|_| wanted(Layer::Told) && observed.is_some() && !parts.told.is_empty())
    {
        shine_through(parts.birth.key.kind, &told_fields(&parts.told), status);
    }
    if let Some(status) = status.as_mut().filter(|_| *parts.birth.key.kind == kinds::SERVICE && wanted(Layer::Told))
        && intent.get("spec").is_some_and(|spec| spec["type"] != "LoadBalancer")
    {
        forget_balancer(status);
    }
    status
}

/// Shows what of a client's word stands although the node speaks of the same field: that a pod has failed, upon which its node ends
/// it, and resources of a Node that the node knows nothing of.
fn shine_through(kind: &Kind, told: &Value, status: &mut Fields) {
    if *kind == kinds::POD && told["phase"] == "Failed" {
        status.insert("phase".into(), "Failed".into());
    } else if *kind == kinds::NODE {
        for field in ["capacity", "allocatable"] {
            let Some(amounts) = status.get_mut(field) else { continue };
            let more = extended(&told["capacity"], amounts);
            if let Some(amounts) = amounts.as_object_mut() {
                amounts.extend(more);
            }
        }
    }
}

/// Returns what of a part that a client gives would shine through what lies `above` it.
fn shining(kind: &Kind, part: &str, given: Value, above: &Value) -> Option<Value> {
    match part.strip_prefix(FIELD)? {
        "phase" if *kind == kinds::POD && given == "Failed" && (above == "Pending" || above == "Running") => {
            Some(given)
        }
        "capacity" if *kind == kinds::NODE => {
            Some(extended(&given, above)).filter(|more| !more.is_empty()).map(Value::Object)
        }
        _ => None,
    }
}

/// Picks the extended resources, such as `example.com/dongle`, that are not among those `known`.
fn extended(amounts: &Value, known: &Value) -> Fields {
    let all = amounts.as_object().into_iter().flatten();
    all.filter(|(name, _)| name.contains('/') && known.get(name).is_none())
        .map(|(n, a)| (n.clone(), a.clone()))
        .collect()
}

/// Picks of `given` what a writer on layer `own` adds: by field, or by condition.
pub fn novel(
    own: Layer,
    given: &Fields,
    parts: &Parts,
    intent: &Fields,
    observed: Option<&Register>,
) -> BTreeMap<String, Value> {
    let others = by_part(&compose(parts, intent, observed, |layer| layer != own).unwrap_or_default());
    let above = by_part(&compose(parts, intent, observed, |layer| layer > own).unwrap_or_default());
    let adds = |(part, value): (String, Value)| {
        let value = match above.get(&part) {
            None => Some(value).filter(|value| others.get(&part) != Some(value)),
            Some(above) => shining(parts.birth.key.kind, &part, value, above).filter(|_| own == Layer::Told),
        };
        Some((part, value?))
    };
    by_part(given).into_iter().filter_map(adds).collect()
}

/// Puts together what [`novel`] took apart.
pub fn joined(parts: impl IntoIterator<Item = (String, Value)>) -> Fields {
    let mut fields = Fields::new();
    let mut conditions = Vec::new();
    for (part, value) in parts {
        match part.strip_prefix(FIELD) {
            Some(field) => {
                fields.insert(field.to_owned(), value);
            }
            None => conditions.push(value),
        }
    }
    if !conditions.is_empty() {
        fields.insert("conditions".into(), Value::Array(conditions));
    }
    fields
}

const FIELD: &str = "field/";
const CONDITION: &str = "condition/";

/// Tells whether a part of a status is a field, and no condition.
pub fn is_field(part: &str) -> bool {
    part.starts_with(FIELD)
}

/// Names the part of a status that the condition of a type is.
pub fn part_of_condition(name: &str) -> String {
    format!("{CONDITION}{name}")
}

/// Takes a status apart: by field, conditions by type.
pub fn by_part(fields: &Fields) -> BTreeMap<String, Value> {
    let mut parts = BTreeMap::new();
    for (field, value) in fields {
        match value {
            Value::Array(conditions) if field == "conditions" && are_told_apart(conditions) => {
                let named = conditions.iter().filter_map(|c| Some((c["type"].as_str()?, c)));
                parts.extend(named.map(|(name, c)| (part_of_condition(name), c.clone())));
            }
            value => {
                parts.insert(format!("{FIELD}{field}"), value.clone());
            }
        }
    }
    parts
}

/// Tells whether each condition has a type of its own. Users' kinds may have anything in a list of that name.
fn are_told_apart(conditions: &[Value]) -> bool {
    let types: BTreeSet<&str> = conditions.iter().filter_map(|c| c["type"].as_str()).collect();
    types.len() == conditions.len() && !types.is_empty()
}

fn told_fields(told: &SmallMap<String, Told>) -> Value {
    let value = |told: &Told| serde_json::from_slice(told.value.as_deref()?).ok();
    Value::Object(joined(told.iter().filter_map(|(part, told)| Some((part.clone(), value(told)?)))))
}

/// A Service that becomes another type loses its load balancer.
fn forget_balancer(status: &mut Fields) {
    status.insert("loadBalancer".into(), json!({}));
    if let Some(Value::Array(conditions)) = status.get_mut("conditions") {
        conditions.retain(|condition| condition["type"] != class::BALANCED);
        if conditions.is_empty() {
            status.remove("conditions");
        }
    }
}

fn read(register: &Register) -> Option<Value> {
    serde_json::from_slice(register.value()).ok()
}

/// What the scheduler's binding says of a pod.
fn scheduled(at: &str) -> Value {
    json!({"conditions": [{"type": "PodScheduled", "status": "True", "lastProbeTime": null, "lastTransitionTime": at}]})
}

fn lay_over(status: &mut Fields, over: Fields) {
    for (field, value) in over {
        match (status.get_mut(&field), value) {
            (Some(Value::Array(below)), Value::Array(conditions)) if field == "conditions" => {
                for condition in conditions {
                    match below.iter_mut().find(|c| c["type"] == condition["type"]) {
                        Some(c) => *c = condition,
                        None => below.push(condition),
                    }
                }
            }
            (_, value) => {
                status.insert(field, value);
            }
        }
    }
}
