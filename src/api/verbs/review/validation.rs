//! Validation of the access reviews.

use serde_json::{Value, json};

use skein_object::Selector;
use skein_object::validation::names;

use crate::discovery::unstored::Review;
use crate::serving::status::{Cause, Details, Status};

const ATTRIBUTES: &str = "spec.resourceAttributes";
/// The metadata that a review may have.
const ALLOWED_METADATA: [&str; 2] = ["namespace", "managedFields"];

#[derive(Default)]
struct Causes(Vec<Cause>);

impl Causes {
    fn add(&mut self, reason: &str, field: &str, message: String) {
        self.0.push(Cause { reason: reason.into(), message, field: field.into() });
    }

    fn invalid(&mut self, field: &str, value: &Value, why: &str) {
        self.add("FieldValueInvalid", field, format!("Invalid value: {value}: {why}"));
    }

    fn required(&mut self, field: &str, why: &str) {
        self.add("FieldValueRequired", field, format!("Required value: {why}"));
    }
}

/// Validates an access review. It is `named` if its spec says who is asking, and local if it has a namespace.
///
/// # Errors
/// 422 with every cause.
pub fn check(review: &Review, object: &Value, named: bool) -> Result<(), Status> {
    let (mut causes, spec, metadata) = (Causes::default(), &object["spec"], &object["metadata"]);
    let (resource, path) = (&spec["resourceAttributes"], &spec["nonResourceAttributes"]);
    let shown_path = json!({"Path": text(&path["path"]), "Verb": text(&path["verb"])});
    if resource.is_object() && path.is_object() {
        let why = "cannot be specified in combination with resourceAttributes";
        causes.invalid("spec.nonResourceAttributes", &shown_path, why);
    } else if !resource.is_object() && !path.is_object() {
        let why = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
        causes.invalid(ATTRIBUTES, &Value::Null, why);
    }
    if named && is_empty(&spec["user"]) && is_empty(&spec["groups"]) {
        causes.invalid("spec.user", &json!(""), "at least one of user or group must be specified");
    }
    for name in ["fieldSelector", "labelSelector"] {
        check_selector(&mut causes, name, &resource[name]);
    }
    check_scope(&mut causes, metadata, resource, path.is_object().then_some(&shown_path));
    if causes.0.is_empty() {
        return Ok(());
    }
    // Upstream's details name the group, but no kind.
    Err(Status::invalid(Details { group: review.group, causes: causes.0, ..Details::default() }))
}

fn check_scope(causes: &mut Causes, metadata: &Value, resource: &Value, path: Option<&Value>) {
    let namespace = metadata["namespace"].as_str();
    let mut fields = metadata.as_object().into_iter().flatten();
    if fields.any(|(name, value)| !ALLOWED_METADATA.contains(&name.as_str()) && !is_empty(value)) {
        let why = if namespace.is_some() { "must be empty except for namespace" } else { "must be empty" };
        causes.invalid("metadata", metadata, why);
    }
    let Some(namespace) = namespace else { return };
    let asked = text(&resource["namespace"]);
    if resource.is_object() && asked != namespace {
        causes.invalid("spec.resourceAttributes.namespace", &json!(asked), "must match metadata.namespace");
    }
    if let Some(path) = path {
        causes.invalid("spec.nonResourceAttributes", path, "disallowed on this kind of request");
    }
}

fn check_selector(causes: &mut Causes, name: &str, selector: &Value) {
    let (at, raw) = (format!("{ATTRIBUTES}.{name}"), &selector["rawSelector"]);
    match (is_empty(raw), is_empty(&selector["requirements"])) {
        (false, false) => {
            causes.invalid(&format!("{at}.rawSelector"), raw, "may not specified at the same time as requirements");
        }
        (true, true) if selector.is_object() => {
            let why = format!("when {at} is specified, requirements or rawSelector is required");
            causes.required(&format!("{at}.requirements"), &why);
        }
        _ => {}
    }
    for (index, requirement) in list(&selector["requirements"]).iter().enumerate() {
        check_requirement(causes, &format!("{at}.requirements[{index}]"), requirement, name == "labelSelector");
    }
}

/// Validates one requirement. An unknown operator is allowed, since it may come from a newer client.
fn check_requirement(causes: &mut Causes, at: &str, requirement: &Value, is_label: bool) {
    let (key, values) = (text(&requirement["key"]), list(&requirement["values"]));
    if !is_label && key.is_empty() {
        causes.required(&format!("{at}.key"), "must be specified");
    }
    match text(&requirement["operator"]) {
        "In" | "NotIn" if values.is_empty() => {
            causes.required(&format!("{at}.values"), "must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let why = "Forbidden: may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            causes.add("FieldValueForbidden", &format!("{at}.values"), why.into());
        }
        _ => {}
    }
    if !is_label {
        return;
    }
    for why in names::qualified_name(key) {
        causes.invalid(&format!("{at}.key"), &json!(key), &why);
    }
    for (index, value) in values.iter().enumerate() {
        for why in names::label_value(text(value)) {
            causes.invalid(&format!("{at}.values[{index}]"), value, &why);
        }
    }
}

/// Returns the `evaluationError` for selectors that cannot be understood. RBAC ignores selectors anyway.
pub fn selector_error(resource: &Value) -> Option<String> {
    let error = |name: &str, operators: &[&str], parses: fn(&str) -> bool| {
        let selector = &resource[name];
        if !parses(text(&selector["rawSelector"])) {
            return Some(format!("{ATTRIBUTES}.{name} ignored due to parse error"));
        }
        let is_usable = |requirement: &&Value| {
            operators.contains(&text(&requirement["operator"]))
                && (name == "labelSelector" || list(&requirement["values"]).len() == 1)
        };
        let requirements = list(&selector["requirements"]);
        let usable = requirements.iter().filter(is_usable).count();
        let extent = if usable == 0 { "" } else { "partially " };
        (usable < requirements.len()).then(|| format!("{ATTRIBUTES}.{name} {extent}ignored due to parse error"))
    };
    let fields =
        error("fieldSelector", &["In", "NotIn"], |raw| raw.split(',').all(|it| it.is_empty() || it.contains('=')));
    let labels =
        error("labelSelector", &["In", "NotIn", "Exists", "DoesNotExist"], |raw| raw.parse::<Selector>().is_ok());
    [fields, labels].into_iter().flatten().reduce(|first, second| format!("{first}; {second}"))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns whether `value` is Go's zero value.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
        other => other.is_null() || other == "" || other == 0,
    }
}
