//! The typed variables against which the expressions of new webhooks and policies are checked.

use std::collections::BTreeSet;

use serde_json::json;

use crate::cel::{CompileError, Program, Purpose, StaticType};
use crate::custom::Schema;

/// The variables that an expression may use.
#[derive(Debug)]
pub struct Scope {
    /// The type of `object` and `oldObject`.
    pub object: StaticType<'static>,
    /// The type of `params`, if it is declared.
    pub params: Option<StaticType<'static>>,
    /// The members of `variables`, which is declared if there are any.
    pub variables: BTreeSet<String>,
    /// Whether `authorizer` is declared.
    pub has_authorizer: bool,
    request: Schema,
}

impl Scope {
    /// Returns the scope of a match condition.
    pub fn new(has_params: bool) -> Self {
        let (params, variables) = (has_params.then_some(StaticType::Dyn), BTreeSet::new());
        Self { object: StaticType::Dyn, params, variables, has_authorizer: true, request: request_schema() }
    }

    /// Compiles an expression.
    ///
    /// # Errors
    /// [`CompileError`] if it is invalid in this scope.
    pub fn compile(&self, purpose: Purpose, text: &str) -> Result<Program, CompileError> {
        let mut names = vec![
            ("object", self.object),
            ("oldObject", self.object),
            ("request", StaticType::Of(&self.request)),
            ("namespaceObject", StaticType::Any),
        ];
        names.extend(self.params.map(|params| ("params", params)));
        names.extend(self.has_authorizer.then_some(("authorizer", StaticType::Any)));
        names.extend((!self.variables.is_empty()).then_some(("variables", StaticType::Record(&self.variables))));
        Program::compile_for(purpose, text, &names)
    }
}

/// Returns the part of an AdmissionRequest that upstream declares.
fn request_schema() -> Schema {
    let text = json!({"type": "string"});
    let texts = json!({"type": "array", "items": text});
    let version = |last: &str| json!({"type": "object", "properties": {"group": text, "version": text, last: text}});
    let user = json!({"type": "object", "properties": {"username": text, "uid": text, "groups": texts,
        "extra": {"type": "object", "additionalProperties": texts}}});
    Schema::of(&json!({"type": "object", "properties": {
        "kind": version("kind"), "resource": version("resource"), "subResource": text,
        "requestKind": version("kind"), "requestResource": version("resource"), "requestSubResource": text,
        "name": text, "namespace": text, "operation": text, "userInfo": user,
        "dryRun": {"type": "boolean"}, "options": {}}}))
}
