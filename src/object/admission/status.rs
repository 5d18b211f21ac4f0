//! Type checking of a ValidatingAdmissionPolicy against the built-in kinds that its rules name.

use serde_json::{Value, json};

use skein_base::order::Order as _;

use crate::cel::{Purpose, StaticType};
use crate::kinds::SERVED;
use crate::{Kind, schema};

use super::Scope;
use super::expression::{items, trimmed};

/// Maximum number of kinds that a policy is checked against, as upstream.
const MAX_KINDS: usize = 10;
/// Maximum bytes of expressions that are compiled for one policy, since this runs in the event loop.
const MAX_CHECKED_BYTES: usize = 200_000;

/// Returns `status.typeChecking` for a policy's `spec`.
pub fn type_checking(spec: &Value) -> Value {
    let kinds = named_kinds(&spec["matchConstraints"]["resourceRules"]);
    let mut scope = Scope::new(false);
    scope.params = spec["paramKind"].is_object().then(|| params_type(&spec["paramKind"]));
    scope.variables = items(&spec["variables"]).map(|variable| trimmed(&variable["name"])).collect();
    let (mut warnings, mut checked) = (Vec::new(), 0);
    let fields = |(at, validation)| ["expression", "messageExpression"].map(|field| (at, field, validation));
    for (at, field, validation) in items(&spec["validations"]).enumerate().flat_map(fields) {
        let Some(text) = Value::as_str(&validation[field]).filter(|text| !text.is_empty()) else { continue };
        checked += text.len() * kinds.len();
        if checked > MAX_CHECKED_BYTES {
            break;
        }
        let errors: Vec<_> = kinds.iter().filter_map(|kind| type_error(&mut scope, kind, text)).collect();
        if !errors.is_empty() {
            warnings.push(json!({"fieldRef": format!("spec.validations[{at}].{field}"), "warning": errors.join("\n")}));
        }
    }
    if warnings.is_empty() { json!({}) } else { json!({"expressionWarnings": warnings}) }
}

fn type_error(scope: &mut Scope, kind: &Kind, text: &str) -> Option<String> {
    scope.object = StaticType::Struct(schema::of(kind));
    let error = scope.compile(Purpose::TypeErrors, text).err()?;
    Some(format!("{}/{}, Kind={}: {error}\n", kind.group, kind.version, kind.kind))
}

fn params_type(param_kind: &Value) -> StaticType<'static> {
    let found =
        SERVED.iter().find(|kind| param_kind["kind"] == kind.kind && param_kind["apiVersion"] == kind.api_version());
    found.map_or(StaticType::Dyn, |kind| StaticType::Struct(schema::of(kind)))
}

/// Returns the kinds that rules name without a wildcard.
fn named_kinds(rules: &Value) -> Vec<&'static Kind> {
    let is_named = |kind: &&Kind| {
        let fields = [("resources", kind.plural), ("apiGroups", kind.group), ("apiVersions", kind.version)];
        items(rules).any(|rule| fields.iter().all(|(list, name)| items(&rule[list]).any(|item| item == name)))
    };
    let mut kinds: Vec<&Kind> = SERVED.iter().copied().filter(is_named).collect();
    kinds.order_by_key(|kind| (kind.group, kind.version, kind.kind));
    kinds.truncate(MAX_KINDS);
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undefined_fields_are_reported() {
        let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]});
        let valid = "object.spec.template.spec.containers.all(c, c.image != '') && object.metadata.labels.app == 'a'";
        let spec = json!({"matchConstraints": {"resourceRules": [rule]},
            "validations": [{"expression": valid}, {"expression": "object.replicas > 1"}]});
        let warning = "apps/v1, Kind=Deployment: ERROR: <input>:1:7: undefined field 'replicas'\n \
                       | object.replicas > 1\n | ......^\n";
        let expected = json!([{"fieldRef": "spec.validations[1].expression", "warning": warning}]);
        assert_eq!(type_checking(&spec), json!({"expressionWarnings": expected}));
    }
}
