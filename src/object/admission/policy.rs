//! The parts common to validating and mutating admission policies, and their bindings.

use serde_json::Value;

use crate::selector::{BadSelector, Selector};

use super::expression::{Variables, items, trimmed};
use super::{Conditions, RequestMatcher};

/// A compiled admission policy. `T` is [`super::Validations`] or [`super::Mutations`].
#[derive(Clone, Debug)]
pub struct Policy<T> {
    /// Name of the policy.
    pub name: String,
    /// The policy's `matchConstraints`.
    pub matcher: RequestMatcher,
    /// The policy's `matchConditions`.
    pub conditions: Conditions,
    /// Whether evaluation errors are ignored (`failurePolicy: Ignore`).
    pub ignores_failure: bool,
    /// The `apiVersion` and `kind` from `paramKind`, if the policy takes parameters.
    pub params: Option<(String, String)>,
    /// The policy's validations or mutations.
    pub rules: T,
    pub(super) variables: Variables,
}

/// A binding, which puts a policy into effect.
#[derive(Clone, Debug)]
pub struct Binding {
    /// Name of the binding.
    pub name: String,
    /// Name of the bound policy.
    pub policy: String,
    /// The binding's `paramRef`.
    pub params: Option<ParamRef>,
    /// The binding's `matchResources`, which narrow the requests that the policy matches.
    pub matcher: Option<RequestMatcher>,
    /// The `validationActions` of a validating policy's binding.
    pub actions: Vec<String>,
}

/// A binding's `paramRef`, which selects the parameter objects.
#[derive(Clone, Debug)]
pub struct ParamRef {
    /// Name of a single parameter object.
    pub name: Option<String>,
    /// Namespace of the parameter objects; defaults to that of the request.
    pub namespace: Option<String>,
    /// Label selector for the parameter objects.
    pub selector: Option<Result<Selector, BadSelector>>,
    /// Action to take if no parameter object is found.
    pub not_found_action: ParamNotFoundAction,
}

/// A binding's `parameterNotFoundAction`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParamNotFoundAction {
    /// The binding is skipped.
    Allow,
    /// Missing parameters count as a failure.
    Deny,
}

impl<T> Policy<T> {
    /// Compiles a policy; `rules` compiles the rest of its `spec`. Returns `None` if it has no name, which validation
    /// prevents.
    pub fn of(json: &Value, rules: fn(&Value) -> T) -> Option<Self> {
        let spec = &json["spec"];
        let params = &spec["paramKind"];
        Some(Self {
            name: json["metadata"]["name"].as_str()?.to_owned(),
            matcher: RequestMatcher::of(&spec["matchConstraints"]),
            conditions: Conditions::of(&spec["matchConditions"]),
            ignores_failure: spec["failurePolicy"] == "Ignore",
            params: params.is_object().then(|| (trimmed(&params["apiVersion"]), trimmed(&params["kind"]))),
            rules: rules(spec),
            variables: Variables::of(&spec["variables"]),
        })
    }
}

impl Binding {
    /// Parses a binding. Returns `None` if it has no name, which validation prevents.
    pub fn of(json: &Value) -> Option<Self> {
        let spec = &json["spec"];
        let (params, match_resources) = (&spec["paramRef"], &spec["matchResources"]);
        let selector = &params["selector"];
        let named = |json: &Value| Some(trimmed(json)).filter(|name| !name.is_empty());
        Some(Self {
            name: json["metadata"]["name"].as_str()?.to_owned(),
            policy: trimmed(&spec["policyName"]),
            params: if params.is_object() {
                Some(ParamRef {
                    name: named(&params["name"]),
                    namespace: named(&params["namespace"]),
                    selector: (!selector.is_null()).then(|| Selector::of_object(selector)),
                    not_found_action: if params["parameterNotFoundAction"] == "Allow" {
                        ParamNotFoundAction::Allow
                    } else {
                        ParamNotFoundAction::Deny
                    },
                })
            } else {
                None
            },
            matcher: match_resources.is_object().then(|| RequestMatcher::of(match_resources)),
            actions: items(&spec["validationActions"]).map(trimmed).collect(),
        })
    }
}
