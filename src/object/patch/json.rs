//! JSON patch (RFC 6902) in the dialect of `evanphx/json-patch` v4, which upstream uses, and with upstream's limits.
//!
//! Clients rely on where that library departs from the RFC, so no conforming library will do: an absent member or
//! `value` counts as null, `replace` may set an absent member, and a negative index counts from the end.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::raw::{MAX_DEPTH, Raw, report};

use super::{PatchError, Patched};

/// Maximum number of operations in a patch, as upstream.
const MAX_OPERATIONS: usize = 10_000;

/// Maximum total bytes that `copy` operations may add. Without a limit, copying an object into itself 30 times exhausts
/// memory.
const MAX_COPIED_BYTES: usize = 3 << 20;

/// One operation of a patch. Missing members are reported when it is applied.
struct Operation {
    op: String,
    path: Option<String>,
    from: Option<String>,
    value: Value,
}

/// The document being patched.
struct Document {
    root: Value,
    copied_bytes: usize,
}

pub(super) fn apply(current: &Value, patch: &[u8]) -> Result<Patched, PatchError> {
    let raw = Raw::json(patch).map_err(|why| malformed(&why))?;
    let field_errors = field_errors(&raw);
    let operations = operations(raw)?;
    let resource_version = operations.iter().rev().find_map(resource_version_of);
    let mut document = Document { root: current.clone(), copied_bytes: 0 };
    operations.into_iter().try_for_each(|operation| document.apply(operation))?;
    Ok(Patched { error_text: document.root.to_string(), value: document.root, field_errors, resource_version })
}

fn operations(patch: Raw) -> Result<Vec<Operation>, PatchError> {
    let operations = match patch.into_value() {
        Value::Array(operations) => operations,
        Value::Null => Vec::new(),
        other => return Err(mismatch(&other, "value of type []handlers.jsonPatchOp")),
    };
    if operations.len() > MAX_OPERATIONS {
        return Err(PatchError::TooLarge(format!(
            "The allowed maximum operations in a JSON patch is {MAX_OPERATIONS}, got {}",
            operations.len()
        )));
    }
    operations.into_iter().map(Operation::read).collect()
}

impl Operation {
    fn read(mut given: Value) -> Result<Self, PatchError> {
        if !given.is_object() && !given.is_null() {
            return Err(mismatch(&given, "value of type handlers.jsonPatchOp"));
        }
        let mut text = |name: &str| match given[name].take() {
            Value::String(text) => Ok(Some(text)),
            Value::Null => Ok(None),
            other => Err(mismatch(&other, &format!("struct field jsonPatchOp.{name} of type string"))),
        };
        let (op, path, from) = (text("op")?.unwrap_or_else(|| "unknown".into()), text("path")?, text("from")?);
        Ok(Self { op, path, from, value: given["value"].take() })
    }
}

impl Document {
    fn apply(&mut self, Operation { op, path, from, value }: Operation) -> Result<(), PatchError> {
        let lacks =
            |name: &str| PatchError::Inapplicable(format!("{op} operation failed to decode {name}: missing value"));
        let missing = |path: &str| {
            PatchError::Inapplicable(format!(
                "{op} operation does not apply: doc is missing path: {path:?}: missing value"
            ))
        };
        let path = path.ok_or_else(|| lacks("path"))?;
        let value = match op.as_str() {
            "add" | "replace" => value,
            "remove" => return self.remove(&path).map(drop).ok_or_else(|| missing(&path)),
            "test" if *self.get(&path).ok_or_else(|| missing(&path))? == value => return Ok(()),
            "test" => return Err(PatchError::TestFailed(path)),
            "move" | "copy" => {
                let from = from.filter(|from| !from.is_empty()).ok_or_else(|| lacks("from"))?;
                let source = if op == "move" { self.remove(&from) } else { self.get(&from).cloned() };
                let source = source.ok_or_else(|| missing(&from))?;
                // Measuring depth costs as much as copying, so it is done only for moves to a deeper path.
                if op == "move" && levels(&path) <= levels(&from) {
                    return self.add(&path, source).ok_or_else(|| missing(&path));
                }
                self.charge_copy(&source)?;
                source
            }
            other => return Err(PatchError::Inapplicable(format!("Unexpected kind: {other}"))),
        };
        if levels(&path) + depth(&value) > MAX_DEPTH {
            return Err(PatchError::TooLarge("exceeded max depth".into()));
        }
        let done = if op == "replace" { self.replace(&path, value) } else { self.add(&path, value) };
        done.ok_or_else(|| missing(&path))
    }

    fn get(&mut self, path: &str) -> Option<&Value> {
        if path.is_empty() {
            return Some(&self.root);
        }
        match self.parent(path)? {
            (Value::Object(members), name) => Some(members.get(&name).unwrap_or(&Value::Null)),
            (Value::Array(items), at) => items.get(index(&at, items.len())?),
            _ => None,
        }
    }

    fn add(&mut self, path: &str, value: Value) -> Option<()> {
        match self.parent(path)? {
            (Value::Object(members), name) => drop(members.insert(name, value)),
            (Value::Array(items), at) if at == "-" => items.push(value),
            (Value::Array(items), at) => items.insert(index(&at, items.len() + 1)?, value),
            _ => return None,
        }
        Some(())
    }

    fn replace(&mut self, path: &str, value: Value) -> Option<()> {
        if path.is_empty() {
            return (value.is_object() || value.is_array()).then(|| self.root = value);
        }
        match self.parent(path)? {
            (Value::Object(members), name) => drop(members.insert(name, value)),
            (Value::Array(items), at) => {
                let at = index(&at, items.len())?;
                items[at] = value;
            }
            _ => return None,
        }
        Some(())
    }

    fn remove(&mut self, path: &str) -> Option<Value> {
        match self.parent(path)? {
            (Value::Object(members), name) => members.remove(&name),
            (Value::Array(items), at) => Some(items.remove(index(&at, items.len())?)),
            _ => None,
        }
    }

    /// Returns the value that contains `path`, and the path's last token. Text before the first slash is ignored.
    fn parent(&mut self, path: &str) -> Option<(&mut Value, String)> {
        let mut tokens = path.split_once('/')?.1.split('/').map(|token| token.replace("~1", "/").replace("~0", "~"));
        let last = tokens.next_back()?;
        let parent = tokens.try_fold(&mut self.root, |value, token| match value {
            Value::Object(members) => members.get_mut(&token),
            Value::Array(items) => index(&token, items.len()).map(|at| &mut items[at]),
            _ => None,
        })?;
        Some((parent, last))
    }

    fn charge_copy(&mut self, source: &Value) -> Result<(), PatchError> {
        self.copied_bytes += source.to_string().len();
        if self.copied_bytes > MAX_COPIED_BYTES {
            return Err(PatchError::TooLarge(format!(
                "Unable to complete the copy, the accumulated size increase of copy is {}, exceeding the limit \
                 {MAX_COPIED_BYTES}",
                self.copied_bytes
            )));
        }
        Ok(())
    }
}

/// Parses a position among `count` positions. A negative one counts from the end.
fn index(token: &str, count: usize) -> Option<usize> {
    let given: isize = token.parse().ok()?;
    let at = if given < 0 { count.checked_add_signed(given)? } else { given.unsigned_abs() };
    (at < count).then_some(at)
}

fn levels(path: &str) -> usize {
    path.matches('/').count()
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or_default(),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or_default(),
        _ => 0,
    }
}

fn malformed(why: &str) -> PatchError {
    PatchError::Malformed(format!("error decoding patch: {why}"))
}

fn mismatch(found: &Value, expected: &str) -> PatchError {
    malformed(&format!("json: cannot unmarshal {} into Go {expected}", super::json_type(found)))
}

/// Returns the field validation errors of a patch: unknown and duplicate members of its operations.
fn field_errors(patch: &Raw) -> Vec<String> {
    let mut found = Vec::new();
    let Raw::List(operations) = patch else { return found };
    for (i, operation) in operations.iter().enumerate() {
        let Raw::Object(members) = operation else { continue };
        let mut seen = BTreeSet::new();
        for (name, _) in members {
            let path = format!("[{i}].{name}");
            if !["op", "path", "from", "value"].contains(&name.as_str()) {
                report(&mut found, "json patch unknown field", &path);
            } else if !seen.insert(name) {
                report(&mut found, "json patch duplicate field", &path);
            }
        }
    }
    found
}

/// Returns the `resourceVersion` that an operation sets or tests. Either acts as a precondition.
fn resource_version_of(operation: &Operation) -> Option<String> {
    let version = match operation.path.as_deref()? {
        "/metadata/resourceVersion" => &operation.value,
        "/metadata" => &operation.value["resourceVersion"],
        "" => &operation.value["metadata"]["resourceVersion"],
        _ => return None,
    };
    version.as_str().map(str::to_owned)
}
