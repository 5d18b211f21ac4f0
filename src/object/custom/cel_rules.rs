//! CEL validation rules of CRDs (`x-kubernetes-validations`), with upstream's messages. Rules run when an object is
//! written, never when replicated states are merged.

use std::sync::OnceLock;

use serde_json::Value;

use crate::cel::{Budget, CompileError, EvalError, Program, StaticType, Val};
use crate::validation::{Cause, CauseReason, display_value};

use super::path::field_path;
use super::schema::{Schema, Type};
use super::validate::{Correlator, child, is_same_apart_from_metadata, keyed};

/// CEL cost limits: per rule, and for all rules of one object.
const PER_CALL_LIMIT: u64 = 1_000_000;
const OBJECT_COST_BUDGET: u64 = 10 * PER_CALL_LIMIT;
/// Maximum length of the result of a `messageExpression`, in bytes.
const MAX_MESSAGE_BYTES: usize = 5_000;

/// An entry of `x-kubernetes-validations`.
#[derive(Clone, Debug)]
pub struct Rule {
    /// The CEL expression that must be true.
    pub text: String,
    /// Message reported if the rule fails.
    pub message: String,
    /// CEL expression that computes the message; takes precedence over `message`.
    pub message_expression: String,
    /// Reason of the reported cause.
    reason: CauseReason,
    /// The `fieldPath` to report, relative to the field that has the rule.
    field: String,
    /// Whether a transition rule also runs when there is no old value (`optionalOldSelf`).
    pub optional_old_self: bool,
    compiled: OnceLock<Option<CompiledRule>>,
}

/// The compiled expressions of a [`Rule`].
#[derive(Clone, Debug)]
pub struct CompiledRule {
    rule: Program,
    message: Option<Program>,
}

impl CompiledRule {
    /// Returns whether this is a transition rule, that is, whether it reads `oldSelf`.
    pub fn is_transition(&self) -> bool {
        self.rule.reads("oldSelf")
    }
}

impl Rule {
    /// Parses a rule without compiling it.
    pub fn of(json: &Value) -> Self {
        let text = |name: &str| json[name].as_str().unwrap_or_default().trim().to_owned();
        Self {
            text: text("rule"),
            message: text("message"),
            message_expression: text("messageExpression"),
            reason: match json["reason"].as_str() {
                Some("FieldValueForbidden") => CauseReason::FieldValueForbidden,
                Some("FieldValueRequired") => CauseReason::FieldValueRequired,
                Some("FieldValueDuplicate") => CauseReason::FieldValueDuplicate,
                _ => CauseReason::FieldValueInvalid,
            },
            field: text("fieldPath"),
            optional_old_self: json["optionalOldSelf"] == true,
            compiled: OnceLock::new(),
        }
    }

    /// Compiles the rule's expressions, with `of` as the type of `self`.
    ///
    /// # Errors
    /// The name of the invalid field and its compile error.
    pub fn compile(&self, of: StaticType<'_>) -> Result<CompiledRule, (&'static str, CompileError)> {
        let names = [("self", of), ("oldSelf", if self.optional_old_self { StaticType::Any } else { of })];
        let rule = Program::compile(&self.text, &names, Some(Type::Boolean)).map_err(|bad| ("rule", bad))?;
        let message = (!self.message_expression.is_empty())
            .then(|| Program::compile(&self.message_expression, &names, Some(Type::String)))
            .transpose()
            .map_err(|bad| ("messageExpression", bad))?;
        Ok(CompiledRule { rule, message })
    }

    /// Returns the lazily compiled rule. A rule that fails to compile, which validation prevents, is skipped.
    fn compiled(&self) -> Option<&CompiledRule> {
        self.compiled.get_or_init(|| self.compile(StaticType::Any).ok()).as_ref()
    }

    /// Returns the text by which upstream's errors refer to the rule.
    fn label(&self) -> &str {
        if self.message.is_empty() { &self.text } else { &self.message }
    }

    fn message(&self) -> String {
        if self.message.is_empty() { format!("failed rule: {}", self.text) } else { self.message.clone() }
    }
}

/// Runs the schema's CEL rules on `object`; `old` is its previous state. `errors` are the schema validation errors,
/// some of which prevent rules from running.
pub fn validate_rules(object: &Value, old: Option<&Value>, schema: &Schema, errors: &[Cause]) -> Vec<Cause> {
    use CauseReason::{
        FieldValueNotSupported, FieldValueRequired, FieldValueTooLong, FieldValueTooMany, FieldValueTypeInvalid,
    };
    const BLOCKING: [CauseReason; 5] =
        [FieldValueNotSupported, FieldValueRequired, FieldValueTooLong, FieldValueTooMany, FieldValueTypeInvalid];
    if !schema.has_cel_rules {
        return Vec::new();
    }
    if errors.iter().any(|error| BLOCKING.contains(&error.reason)) {
        let why = "some validation rules were not checked because the object was invalid; correct the existing errors to \
                   complete validation";
        let message = format!("Invalid value: null: {why}");
        return vec![Cause { reason: CauseReason::FieldValueInvalid, field: "<nil>".into(), message }];
    }
    let mut validator = RuleValidator { budget: Budget::new(OBJECT_COST_BUDGET), causes: Vec::new() };
    // The reason for stopping early is already in `causes`.
    let _ = validator.visit(schema, "", object, old, false);
    validator.causes
}

/// Signals that a cost limit was reached and no further rules run.
struct Stopped;

struct RuleValidator {
    budget: Budget,
    causes: Vec<Cause>,
}

impl RuleValidator {
    fn visit(
        &mut self,
        schema: &Schema,
        path: &str,
        new: &Value,
        old: Option<&Value>,
        in_same: bool,
    ) -> Result<(), Stopped> {
        // Nullability is checked with the enclosing value.
        if !schema.has_cel_rules || new.is_null() {
            return Ok(());
        }
        let old = old.filter(|old| !old.is_null());
        let same = in_same || old == Some(new);
        let is_ratcheted = same || path.is_empty() && old.is_some_and(|old| is_same_apart_from_metadata(new, old));
        schema.validations.iter().try_for_each(|rule| self.run_rule(rule, schema, path, new, old, is_ratcheted))?;
        for subschema in &schema.rules.all_of {
            self.visit(subschema, path, new, old, same)?;
        }
        match new {
            Value::Object(members) => {
                for (name, value) in members {
                    let old = old.and_then(|old| old.get(name));
                    if let Some(inner) = schema.properties.get(name) {
                        self.visit(inner, &child(path, name), value, old, same)?;
                    } else if let Some(inner) = &schema.values {
                        self.visit(inner, &keyed(path, name), value, old, same)?;
                    }
                }
            }
            Value::Array(items) => {
                let Some(inner) = schema.items.as_deref().filter(|inner| inner.has_cel_rules) else { return Ok(()) };
                let before = Correlator::of(schema, old);
                for (at, item) in items.iter().enumerate() {
                    // The elements of an unchanged list are ratcheted, even if they have no identity.
                    self.visit(inner, &format!("{path}[{at}]"), item, before.old(item), same)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn run_rule(
        &mut self,
        rule: &Rule,
        schema: &Schema,
        path: &str,
        new: &Value,
        old: Option<&Value>,
        same: bool,
    ) -> Result<(), Stopped> {
        let Some(compiled) = rule.compiled() else { return Ok(()) };
        let (is_transition, value) = (compiled.is_transition(), Val::of(new, Some(schema)));
        let before = old.map(|old| Val::of(old, Some(schema)));
        let mut names = vec![("self", value)];
        match (is_transition, before) {
            // Validation ratcheting: an unchanged value may stay invalid.
            (false, _) if same => return Ok(()),
            (false, _) => {}
            (true, before) if rule.optional_old_self => names.push(("oldSelf", Val::optional(before))),
            (true, Some(before)) => names.push(("oldSelf", before)),
            (true, None) => return Ok(()),
        }
        let field = if path.is_empty() { "<nil>" } else { path };
        let kind = schema.kind.map_or("", Type::name);
        match compiled.rule.run_within(&names, &mut self.budget, PER_CALL_LIMIT) {
            Ok(Val::Bool(true)) => Ok(()),
            Ok(_) => {
                let message = compiled.message.as_ref().and_then(|program| self.message(program, &names));
                self.fail(rule, schema, path, new, &message.unwrap_or_else(|| rule.message()));
                Ok(())
            }
            Err(EvalError::Error(why)) => {
                let why = if why == "no such overload" {
                    format!(
                        "'{why}': call arguments did not match a supported operator, function or macro signature for rule: {}",
                        rule.label()
                    )
                } else {
                    format!("{why} evaluating rule: {}", rule.label())
                };
                self.invalid(field, kind, &why);
                Ok(())
            }
            Err(EvalError::Cost) => {
                let why = if self.budget.left() == 0 {
                    "validation failed due to running out of cost budget, no further validation rules will be run"
                        .into()
                } else {
                    format!(
                        "'operation cancelled: actual cost limit exceeded': no further validation rules will be run due to call \
                         cost exceeds limit for rule: {}",
                        rule.label()
                    )
                };
                self.invalid(field, kind, &why);
                Err(Stopped)
            }
        }
    }

    fn message<'a>(&mut self, program: &'a Program, names: &[(&'a str, Val<'a>)]) -> Option<String> {
        let Ok(Val::Text(text)) = program.run_within(names, &mut self.budget, PER_CALL_LIMIT) else { return None };
        let text = text.trim();
        (!text.is_empty() && !text.contains('\n') && text.len() <= MAX_MESSAGE_BYTES).then(|| text.to_owned())
    }

    fn fail(&mut self, rule: &Rule, schema: &Schema, path: &str, value: &Value, why: &str) {
        let (mut field, mut at) = (path.to_owned(), Some(schema));
        for name in field_path(&rule.field, true).unwrap_or_default() {
            let is_key = at.is_some_and(|at| !at.properties.contains_key(&name));
            field = if is_key { format!("{field}[{name}]") } else { child(&field, &name) };
            at = at.and_then(|at| at.member(&name));
        }
        let is_scalar = !matches!(schema.kind, Some(Type::Object | Type::Array));
        let shown = if is_scalar { format!(": {}", display_value(value)) } else { String::new() };
        let message = match rule.reason {
            CauseReason::FieldValueForbidden => format!("Forbidden: {why}"),
            CauseReason::FieldValueRequired => format!("Required value: {why}"),
            CauseReason::FieldValueDuplicate => format!("Duplicate value{shown}"),
            _ => format!("Invalid value{shown}: {why}"),
        };
        let field = if field.is_empty() { "<nil>".into() } else { field };
        self.causes.push(Cause { reason: rule.reason, field, message });
    }

    fn invalid(&mut self, field: &str, kind: &str, why: &str) {
        let message = format!("Invalid value: {kind:?}: {why}");
        self.causes.push(Cause { reason: CauseReason::FieldValueInvalid, field: field.to_owned(), message });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn messages(schema: &Value, old: Option<&Value>, new: &Value) -> Vec<String> {
        let schema = json!({"type": "object", "properties": {"spec": schema}});
        let old = old.map(|old| json!({"spec": old}));
        let found = validate_rules(&json!({"spec": new}), old.as_ref(), &Schema::of(&schema), &[]);
        found.iter().map(ToString::to_string).collect()
    }

    fn schema_with_rule(rule: &Value) -> Value {
        json!({"type": "object", "x-kubernetes-validations": [rule],
            "properties": {"min": {"type": "integer"}, "max": {"type": "integer"}}})
    }

    #[test]
    fn errors_match_upstream() {
        let bad = json!({"min": 3, "max": 2});
        for (rule, error) in [
            (json!({"rule": "self.min <= self.max"}), "spec: Invalid value: failed rule: self.min <= self.max"),
            (json!({"rule": "self.min <= self.max", "message": "too small"}), "spec: Invalid value: too small"),
            (
                json!({"rule": "self.min <= self.max", "messageExpression": "'max is ' + string(self.max)"}),
                "spec: Invalid value: max is 2",
            ),
            (
                json!({"rule": "self.min <= self.max", "message": "no", "reason": "FieldValueForbidden", "fieldPath": ".max"}),
                "spec.max: Forbidden: no",
            ),
            (
                json!({"rule": "self.other > 1", "message": "m"}),
                "spec: Invalid value: \"object\": no such key: other evaluating rule: m",
            ),
        ] {
            assert_eq!(messages(&schema_with_rule(&rule), None, &bad), [error]);
        }
        assert!(
            messages(&schema_with_rule(&json!({"rule": "self.min <= self.max"})), None, &json!({"min": 1, "max": 2}))
                .is_empty()
        );
    }

    #[test]
    fn rules_apply_at_any_depth() {
        let port = json!({"type": "integer", "x-kubernetes-validations": [{"rule": "self > 0"}]});
        let schema = json!({"type": "object", "properties": {"ports": {"type": "array", "items": port}},
            "additionalProperties": {"type": "object", "additionalProperties": port}});
        let found = messages(&schema, None, &json!({"ports": [1, 0], "a": {"b": -1}}));
        let why = "failed rule: self > 0";
        assert_eq!(
            found,
            [format!("spec[a][b]: Invalid value: -1: {why}"), format!("spec.ports[1]: Invalid value: 0: {why}")]
        );
    }

    #[test]
    fn transition_rules_run_only_on_updates() {
        let schema = schema_with_rule(&json!({"rule": "self.min >= oldSelf.min", "message": "may only grow"}));
        let (one, two) = (json!({"min": 1}), json!({"min": 2}));
        assert!(messages(&schema, None, &one).is_empty() && messages(&schema, Some(&one), &two).is_empty());
        assert_eq!(messages(&schema, Some(&two), &one), ["spec: Invalid value: may only grow"]);
        let always = schema_with_rule(&json!({"rule": "oldSelf.hasValue() || self.min == 1", "optionalOldSelf": true}));
        assert!(messages(&always, Some(&one), &two).is_empty() && messages(&always, None, &one).is_empty());
        assert_eq!(messages(&always, None, &two).len(), 1);
    }

    #[test]
    fn map_list_elements_are_correlated_by_key() {
        let item = json!({"type": "object", "properties": {"name": {"type": "string"}, "size": {"type": "integer"}},
            "x-kubernetes-validations": [{"rule": "self.size == oldSelf.size", "message": "size stays"}]});
        let schema = json!({"type": "array", "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]});
        let old = json!([{"name": "a", "size": 1}, {"name": "b", "size": 2}]);
        let new = json!([{"name": "b", "size": 2}, {"name": "a", "size": 9}, {"name": "c", "size": 3}]);
        assert_eq!(messages(&schema, Some(&old), &new), ["spec[1]: Invalid value: size stays"]);
    }

    #[test]
    fn unchanged_invalid_values_are_ratcheted() {
        let schema = json!({"type": "object", "properties": {"a": schema_with_rule(&json!({"rule": "self.min > 5"})), "b": {"type": "string"}}});
        let old = json!({"a": {"min": 1}, "b": "x"});
        assert!(messages(&schema, Some(&old), &json!({"a": {"min": 1}, "b": "y"})).is_empty());
        assert_eq!(messages(&schema, Some(&old), &json!({"a": {"min": 2}, "b": "x"})).len(), 1);
    }

    #[test]
    fn expensive_rules_hit_the_cost_limit() {
        let list = json!({"type": "array", "items": {"type": "integer"}});
        let schema = json!({"type": "object", "properties": {"l": list}, "x-kubernetes-validations": [
            {"rule": "self.l.all(a, self.l.all(b, self.l.all(c, a + b + c >= 0)))", "message": "m"}, {"rule": "false"}]});
        let found = messages(&schema, None, &json!({"l": vec![1; 1_000]}));
        assert_eq!(found.len(), 1, "no further rule must run: {found:?}");
        assert!(found[0].ends_with("call cost exceeds limit for rule: m"), "{found:?}");
    }

    #[test]
    fn blocking_schema_errors_skip_rules() {
        let schema = Schema::of(&schema_with_rule(&json!({"rule": "false"})));
        let cause = |reason| Cause { reason, field: "a".into(), message: String::new() };
        let found = validate_rules(&json!({}), None, &schema, &[cause(CauseReason::FieldValueRequired)]);
        assert!(found[0].to_string().starts_with("<nil>: Invalid value: null: some validation rules were not checked"));
        let found = validate_rules(&json!({}), None, &schema, &[cause(CauseReason::FieldValueInvalid)]);
        assert_eq!(found[0].to_string(), "<nil>: Invalid value: failed rule: false");
    }
}
