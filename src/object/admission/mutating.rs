//! The mutations of a MutatingAdmissionPolicy: apply configurations and JSON patches, both computed by CEL.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::cel::{Budget, Purpose, Val};
use crate::custom::Version;
use crate::decode::{self, Target, zeros};
use crate::managed::{Element, Topology, merge};
use crate::raw::Raw;
use crate::{Kind, defaults, patch, schema};

use super::Policy;
use super::expression::{Context, Expression, POLICY_COST_BUDGET, items};

/// Maximum size of an object after a mutation, as of a request body. A chain of mutations could otherwise fill memory.
const MAX_OBJECT_BYTES: usize = 3 << 20;

/// The part of a policy that only a MutatingAdmissionPolicy has.
#[derive(Clone, Debug)]
pub struct Mutations {
    list: Vec<(PatchType, Expression)>,
    /// Whether the policy runs a second time after the other mutations (`reinvocationPolicy: IfNeeded`).
    pub reinvoked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PatchType {
    ApplyConfiguration,
    JsonPatch,
}

/// The schema of the object that is mutated.
#[derive(Clone, Copy, Debug)]
pub enum ObjectType<'a> {
    /// An object of a built-in kind.
    Builtin(&'static Kind),
    /// An object of a custom kind.
    Custom(&'a Version),
    /// The body of a subresource, such as a Scale.
    Other,
}

/// An error from a mutation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MutationError {
    /// The mutation was not applied. The `failurePolicy` decides.
    Failed(String),
    /// A JSON patch left an object that does not fit its kind. As upstream, this always fails the request.
    Undecodable(String),
}

impl From<String> for MutationError {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl Mutations {
    /// Compiles the mutations of a policy's `spec`.
    pub fn of(spec: &Value) -> Self {
        let mutation = |json: &Value| {
            let (patch_type, field) = match json["patchType"].as_str() {
                Some("JSONPatch") => (PatchType::JsonPatch, "jsonPatch"),
                _ => (PatchType::ApplyConfiguration, "applyConfiguration"),
            };
            (patch_type, Expression::of(&json[field]["expression"], Purpose::Mutation))
        };
        let list = items(&spec["mutations"]).map(mutation).collect();
        Self { list, reinvoked: spec["reinvocationPolicy"] == "IfNeeded" }
    }
}

impl Policy<Mutations> {
    /// Applies the mutations in order to the object of `request`, an AdmissionRequest. Each sees the result of those
    /// before it. Returns the errors of the mutations that were skipped.
    pub fn mutate(&self, request: &mut Value, context: Context<'_>, of: ObjectType<'_>) -> Vec<MutationError> {
        let mut errors = Vec::new();
        if request["object"].is_null() {
            return errors;
        }
        for (patch_type, expression) in &self.rules.list {
            let patch = self.evaluate(*patch_type, expression, request, context).map_err(MutationError::Failed);
            match patch.and_then(|patch| of.apply(*patch_type, &request["object"], patch)) {
                Ok(object) => request["object"] = object,
                Err(error) => errors.push(error),
            }
        }
        errors
    }

    fn evaluate(
        &self,
        patch_type: PatchType,
        expression: &Expression,
        request: &Value,
        context: Context<'_>,
    ) -> Result<Value, String> {
        let mut budget = Budget::new(POLICY_COST_BUDGET);
        let names = self.variables.bind(context.names(request), &mut budget);
        let value = expression.run(&names, &mut budget)?;
        // The conversion bounds the size of the value, so it comes before anything else that walks it.
        let json = value.to_json(&mut Budget::new(MAX_OBJECT_BYTES as u64 / 10));
        let json = json.map_err(|error| expression.describe(error, &budget))?;
        check_type(patch_type, &value).map(|()| json)
    }
}

fn check_type(patch_type: PatchType, value: &Val<'_>) -> Result<(), String> {
    let mismatch = |why| format!("type mismatch: {why}");
    match (patch_type, value) {
        (PatchType::ApplyConfiguration, _) if value.initializer().is_some() => {
            value.check_type_names("Object").map_err(mismatch)
        }
        (PatchType::ApplyConfiguration, _) => {
            Err(format!("unsupported return type from ApplyConfiguration expression: {}", value.type_name()))
        }
        (_, Val::List(list)) if list.iter().all(|operation| operation.initializer() == Some("JSONPatch")) => Ok(()),
        _ => Err(mismatch("JSONPatchType.expression should evaluate to array of JSONPatch".into())),
    }
}

impl ObjectType<'_> {
    fn apply(self, patch_type: PatchType, object: &Value, patch: Value) -> Result<Value, MutationError> {
        let patched = match patch_type {
            PatchType::ApplyConfiguration => self.configure(object, patch)?,
            PatchType::JsonPatch => json_patch(object, patch)?,
        };
        if patched.to_string().len() > MAX_OBJECT_BYTES {
            return Err(format!("the mutated object is larger than {MAX_OBJECT_BYTES} bytes").into());
        }
        self.decode(patched).map_err(|why| match patch_type {
            PatchType::ApplyConfiguration => MutationError::Failed(format!("error applying patch: {why}")),
            PatchType::JsonPatch => MutationError::Undecodable(why),
        })
    }

    /// Merges an apply configuration as server-side apply does, without field owners.
    fn configure(self, object: &Value, mut patch: Value) -> Result<Value, String> {
        let topology = match self {
            Self::Builtin(kind) => Topology::root(kind, None),
            Self::Custom(version) => Topology::root(version.kind, Some(version.schema())),
            Self::Other => Topology::Any,
        };
        if let Some(members) = patch.as_object_mut() {
            members.retain(|name, _| name != "apiVersion" && name != "kind");
        }
        let mut atomics = Vec::new();
        inspect(topology, &patch, "", &mut atomics)
            .map_err(|why| format!("error applying patch: failed to convert patch object to typed object: {why}"))?;
        if !atomics.is_empty() {
            let why = "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs";
            return Err(format!("error applying patch: {why}: {}", atomics.join(", ")));
        }
        Ok(merge(topology, object, &patch))
    }

    /// Checks the types of a patched object, and sets the defaults that the next mutation expects.
    fn decode(self, object: Value) -> Result<Value, String> {
        if !object.is_object() {
            return Err("the result is not an object".into());
        }
        let Self::Builtin(kind) = self else { return Ok(object) };
        let (mut object, unknown) = decode::typed(&Target::of(kind), Raw::from(object))?;
        if !unknown.is_empty() {
            return Err(format!("strict decoding error: {}", unknown.join(", ")));
        }
        zeros::normalize(schema::of(kind), &mut object);
        // Defaults are written for the stored version.
        if std::ptr::eq(kind, kind.stored()) {
            defaults::apply(kind, &mut object);
        }
        Ok(object)
    }
}

/// Checks an apply configuration against the schema. Collects the paths of atomic values: setting one would silently
/// drop the parts that the configuration leaves out.
fn inspect(topology: Topology<'_>, value: &Value, path: &str, atomics: &mut Vec<String>) -> Result<(), String> {
    match value {
        Value::Object(_) | Value::Array(_) if !topology.is_granular(value) => atomics.push(path.to_owned()),
        Value::Object(members) => {
            for (name, member) in members {
                let (element, path) = (Element::Field(name.clone()), format!("{path}.{name}"));
                let inner = topology.step(&element).ok_or_else(|| format!("{path}: field not declared in schema"))?;
                // The entries of a map may be replaced whole.
                let mut ignored = Vec::new();
                inspect(inner, member, &path, if topology.declares(&element) { atomics } else { &mut ignored })?;
            }
        }
        Value::Array(items) => {
            let mut seen = BTreeSet::new();
            for (at, item) in items.iter().enumerate() {
                let element = topology.element(item).map_err(|key| {
                    format!(
                        "{path}: element {at}: associative list with keys has an element that omits key field {key:?}"
                    )
                })?;
                inspect(topology.member(&element), item, &format!("{path}[{at}]"), atomics)?;
                if !seen.insert(element) {
                    return Err(format!("{path}: element {at}: duplicate entries for key"));
                }
            }
        }
        _ => {}
    }
    Ok(())
}

/// Applies a JSON patch. A failed `test` leaves the object as it is, which is how a patch is made conditional.
fn json_patch(object: &Value, mut operations: Value) -> Result<Value, String> {
    for operation in operations.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
        operation.entry("path").or_insert_with(|| "".into());
        operation.entry("value").or_insert(Value::Null);
    }
    match patch::apply_json(object, operations.to_string().as_bytes()) {
        Err(patch::PatchError::TestFailed(_)) => Ok(object.clone()),
        patched => patched.map_err(|why| format!("JSON Patch: {why}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds::POD;

    use super::*;

    /// Returns the pod after the mutations, and their errors.
    fn mutated(expressions: &[&str]) -> (Value, Vec<MutationError>) {
        let mutation = |text: &&str| {
            let patch_type = if text.starts_with('[') { "JSONPatch" } else { "ApplyConfiguration" };
            json!({"patchType": patch_type, "jsonPatch": {"expression": text}, "applyConfiguration": {"expression": text}})
        };
        let spec = json!({"variables": [{"name": "count", "expression": "string(object.spec.containers.size())"}],
            "mutations": expressions.iter().map(mutation).collect::<Vec<_>>()});
        let policy = Policy::of(&json!({"metadata": {"name": "p"}, "spec": spec}), Mutations::of).unwrap();
        let mut request = json!({"object": {"metadata": {"name": "a", "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "app", "image": "app"}]}}});
        let context =
            Context { params: &json!("proxy:1"), namespace: &Value::Null, authorize: &|_| (false, String::new()) };
        let errors = policy.mutate(&mut request, context, ObjectType::Builtin(&POD));
        (request["object"].take(), errors)
    }

    #[test]
    fn each_mutation_sees_the_defaulted_result_of_the_last() {
        let (pod, errors) = mutated(&[
            "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'proxy', image: params}]}}",
            "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a.b/count'), value: variables.count}]",
            "Object{metadata: Object.metadata{labels: {'pull': object.spec.containers[1].imagePullPolicy}}}",
            "[JSONPatch{op: 'test', path: '/metadata/name', value: 'b'}, JSONPatch{op: 'remove', path: '/spec'}]",
        ]);
        assert_eq!(errors, []);
        assert_eq!(pod["metadata"]["labels"], json!({"app": "web", "a.b/count": "2", "pull": "IfNotPresent"}));
        let images: Vec<_> = items(&pod["spec"]["containers"]).map(|container| &container["image"]).collect();
        assert_eq!(images, ["app", "proxy:1"]);
    }

    #[test]
    fn invalid_mutation_is_skipped_and_reported() {
        for (expression, why) in [
            (
                "Object{spec: Object.spec{tolerations: []}}",
                "may not mutate atomic arrays, maps or structs: .spec.tolerations",
            ),
            ("Object{spec: Object.spec{colour: 1}}", ".spec.colour: field not declared in schema"),
            (
                "Object{spec: Object.status{}}",
                "unexpected type name \\\"Object.status\\\", expected \\\"Object.spec\\\"",
            ),
            ("Object{spec: Object.spec{containers: [{'name': 'a'}, {'name': 'a'}]}}", "duplicate entries"),
            ("object", "unsupported return type"),
            ("[JSONPatch{op: 'remove', path: '/spec/none'}]", "Failed(\"JSON Patch: "),
            ("[JSONPatch{op: 'add', path: '/spec/hostPID', value: 'x'}]", "Undecodable("),
            (&format!("[1]{}", ".map(x, [x, x])".repeat(60)), "cost limit exceeded"),
        ] {
            let (pod, errors) = mutated(&[expression]);
            assert!(format!("{errors:?}").contains(why), "{expression}: {errors:?}");
            assert_eq!(pod, mutated(&[]).0);
        }
    }
}
