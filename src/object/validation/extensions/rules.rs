//! Validation of the CEL rules in a CRD's schema (`x-kubernetes-validations`).

use crate::cel::{CompileError, StaticType};
use crate::custom::Schema;
use crate::schema::ListType;

use super::super::field::{Causes, Field};

const RULES: &str = "x-kubernetes-validations";
const REASONS: &[&str] = &["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// Checks the rules of a version's schema. Returns the unsupported functions that they use.
pub(super) fn check(schema: &Field<'_>, causes: &mut Causes) -> Vec<String> {
    let parsed = Schema::of(schema.value);
    let mut checker = Checker { causes, unsupported: Vec::new() };
    checker.check_level(schema, &parsed, StaticType::Object(&parsed), None);
    checker.unsupported
}

struct Checker<'c> {
    causes: &'c mut Causes,
    unsupported: Vec<String>,
}

impl Checker<'_> {
    /// Checks the rules of `schema` and its nested schemas. `uncorrelatable` is the path of an enclosing list whose
    /// elements cannot be correlated with old values.
    fn check_level(
        &mut self,
        node: &Field<'_>,
        schema: &Schema,
        self_type: StaticType<'_>,
        uncorrelatable: Option<&str>,
    ) {
        if !schema.has_cel_rules {
            return;
        }
        for (rule, field) in schema.validations.iter().zip(node.child(RULES).items()) {
            self.options(&field);
            if rule.text.is_empty() {
                self.causes.required(&field.child("rule"), "rule is not specified");
                continue;
            }
            match rule.compile(self_type) {
                Ok(compiled) => {
                    if let Some(list) = uncorrelatable.filter(|_| compiled.is_transition() && !rule.optional_old_self) {
                        let why =
                            format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {list}");
                        self.causes.invalid(&field.child("rule"), &why);
                    }
                }
                Err((name, CompileError::Invalid(why))) => {
                    self.causes.invalid(&field.child(name), &format!("compilation failed: {why}"));
                }
                Err((_, CompileError::Unsupported(name))) => self.unsupported.push(name),
            }
        }
        for (name, property) in node.child("properties").entries() {
            if let Some(inner) = schema.properties.get(name) {
                self.check_level(&property, inner, StaticType::Of(inner), uncorrelatable);
            }
        }
        if let Some(inner) = &schema.values {
            self.check_level(&node.child("additionalProperties"), inner, StaticType::Of(inner), uncorrelatable);
        }
        if let Some(inner) = &schema.items {
            let uncorrelatable = if matches!(schema.list, ListType::Map(_)) {
                uncorrelatable
            } else {
                Some(uncorrelatable.unwrap_or(&node.path))
            };
            self.check_level(&node.child("items"), inner, StaticType::Of(inner), uncorrelatable);
        }
        for (inner, subschema) in schema.rules.all_of.iter().zip(node.child("allOf").items()) {
            // An `allOf` schema only adds constraints and does not declare fields.
            self.check_level(&subschema, inner, StaticType::Any, uncorrelatable);
        }
    }

    fn options(&mut self, rule: &Field<'_>) {
        let message = rule.child("message");
        if message.text().trim().contains('\n') {
            self.causes.invalid(&message, "message must not contain line breaks");
        }
        if rule.has("reason") {
            self.causes.one_of(&rule.child("reason"), REASONS);
        }
        let field = rule.child("fieldPath");
        if field.is_set() && !field.text().starts_with('.') && !field.text().starts_with("['") {
            self.causes.invalid(&field, "fieldPath must be a valid path that starts with a dot");
        }
    }
}
