//! Validation of the CEL rules in a CRD's schema (`x-kubernetes-validations`).

use serde_json::Value;

use crate::cel::StaticType;
use crate::custom::{self, Rule, Schema};
use crate::schema::ListType;

use super::super::field::{Causes, Field};
use super::schema::resolve;

const RULES: &str = "x-kubernetes-validations";
const REASONS: &[&str] = &["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// Checks the rules of a version's schema. They are compiled only if it `is_structural`.
pub(super) fn check(node: &Field<'_>, schema: &Schema, is_structural: bool, causes: &mut Causes) {
    Checker { causes, is_structural }.level(node, schema, StaticType::Object(schema), None);
}

struct Checker<'c> {
    causes: &'c mut Causes,
    is_structural: bool,
}

impl Checker<'_> {
    /// Checks the rules of `schema` and its nested schemas. `uncorrelatable` is the path of an enclosing list whose
    /// elements cannot be correlated with old values.
    fn level(&mut self, node: &Field<'_>, schema: &Schema, self_type: StaticType<'_>, uncorrelatable: Option<&str>) {
        if !schema.has_cel_rules {
            return;
        }
        let (rules, before) = (node.child(RULES), self.causes.0.len());
        rules.items().for_each(|rule| self.options(&rule, node.value));
        if self.is_structural && self.causes.0.len() == before {
            for (rule, field) in schema.validations.iter().zip(rules.items()) {
                self.compile(rule, &field, self_type, uncorrelatable);
            }
        }
        for (name, inner) in schema.properties.iter() {
            self.level(&node.child("properties").key(name), inner, StaticType::Of(inner), uncorrelatable);
        }
        if let Some(inner) = &schema.values {
            self.level(&node.child("additionalProperties"), inner, StaticType::Of(inner), uncorrelatable);
        }
        if let Some(inner) = &schema.items {
            let own = (!matches!(schema.list, ListType::Map(_))).then_some(&*node.path);
            self.level(&node.child("items"), inner, StaticType::Of(inner), uncorrelatable.or(own));
        }
    }

    fn compile(&mut self, rule: &Rule, field: &Field<'_>, self_type: StaticType<'_>, uncorrelatable: Option<&str>) {
        match (rule.compile(self_type).map(|compiled| compiled.is_transition()), uncorrelatable) {
            (Ok(true), Some(list)) => {
                let why = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
                self.causes.invalid(&field.child("rule"), &why);
            }
            (Ok(false), _) if field.has("optionalOldSelf") => {
                self.causes.invalid(&field.child("optionalOldSelf"), "may not be set if oldSelf is not used in rule");
            }
            (Ok(_), _) => {}
            (Err((name, why)), _) => {
                let why = why.to_string();
                let why = match (name, why.contains("must evaluate to a")) {
                    ("rule", true) => "cel expression must evaluate to a bool".into(),
                    ("rule", false) => format!("compilation failed: {why}"),
                    (_, true) => "messageExpression must evaluate to a string".into(),
                    (_, false) => format!("messageExpression compilation failed: {why}"),
                };
                self.causes.invalid_as(&field.child(name), &go_rule(field), &why);
            }
        }
    }

    fn options(&mut self, rule: &Field<'_>, schema: &Value) {
        let is_blank = |field: &Field<'_>| !field.text().is_empty() && field.text().trim().is_empty();
        let [text, message, expression, path] =
            ["rule", "message", "messageExpression", "fieldPath"].map(|n| rule.child(n));
        if text.text().trim().is_empty() {
            self.causes.required(&text, "rule is not specified");
        } else if is_blank(&message) {
            self.causes.invalid(&message, "must be non-empty if specified");
        } else if has_line_break(&message) {
            self.causes.invalid(&message, "must not contain line breaks");
        } else if has_line_break(&text) && message.text().is_empty() {
            self.causes.required(&message, "message must be specified if rule contains line breaks");
        }
        if is_blank(&expression) {
            self.causes.required(&expression, "messageExpression must be non-empty if specified");
        }
        self.causes.supported(&rule.child("reason"), REASONS);
        if custom::field_path(path.text(), true).and_then(|names| resolve(schema, &names)).is_err() {
            self.causes.invalid(&path, "must be a valid path");
        }
    }
}

fn has_line_break(field: &Field<'_>) -> bool {
    field.text().trim().contains(['\n', '\r'])
}

/// Formats a rule as upstream shows its Go struct.
fn go_rule(rule: &Field<'_>) -> String {
    let text = |name: &str| Value::from(rule.child(name).text());
    let json = format!(
        r#"{{"Rule":{},"Message":{},"MessageExpression":{},"Reason":{},"FieldPath":{},"OptionalOldSelf":{}}}"#,
        text("rule"),
        text("message"),
        text("messageExpression"),
        rule.value["reason"],
        text("fieldPath"),
        rule.value["optionalOldSelf"],
    );
    json.replace('<', r"\u003c").replace('>', r"\u003e").replace('&', r"\u0026")
}
