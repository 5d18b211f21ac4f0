//! Paths that consist of field names, such as `.spec.replicas`.

use serde_json::Value;

/// Splits a path such as `.a['b.c']` into its field names. `brackets` is whether the second notation is allowed.
///
/// # Errors
/// Upstream's description of the syntax error.
pub fn field_path(path: &str, brackets: bool) -> Result<Vec<String>, String> {
    let (mut names, mut rest) = (Vec::new(), path);
    while !rest.is_empty() {
        let token = |text: &str| text.find(['.', '[', ']']).unwrap_or(text.len());
        let (name, after) = match rest.split_at_checked(1) {
            Some(("." | "[", "")) => return Err("unexpected end of JSON path".into()),
            Some((".", after)) => (after[..token(after)].to_owned(), &after[token(after)..]),
            Some(("[", _)) if !brackets => return Err("array notation is not allowed".into()),
            Some(("[", after)) => quoted_name(after).ok_or("expected single quoted string")?,
            _ => return Err(format!("expected [ or . but got: {}", &rest[..token(rest)])),
        };
        names.push(name);
        rest = after;
    }
    Ok(names)
}

/// Reads `'name']`, and returns the name and the text after it.
fn quoted_name(text: &str) -> Option<(String, &str)> {
    let (mut name, mut chars) = (String::new(), text.strip_prefix('\'')?.chars());
    loop {
        match chars.next()? {
            '\'' => return Some((name, chars.as_str().strip_prefix(']')?)),
            '\\' => name.push(chars.next()?),
            other => name.push(other),
        }
    }
}

/// Returns the value at a dotted path such as `.spec.replicas`.
pub fn at<'a>(object: &'a Value, path: &str) -> &'a Value {
    path.split('.').filter(|s| !s.is_empty()).fold(object, |value, name| &value[name])
}

/// Sets the value at a dotted path, creating missing parents. Returns `false` if a parent is not an object.
pub fn put(object: &mut Value, path: &str, new: Value) -> bool {
    let mut here = object;
    for name in path.split('.').filter(|s| !s.is_empty()) {
        let Some(members) = here.as_object_mut() else { return false };
        here = members.entry(name).or_insert_with(|| Value::Object(serde_json::Map::new()));
    }
    *here = new;
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn field_paths_split_into_names() {
        assert_eq!(field_path(r".a['b.\'c'].d", true).unwrap(), ["a", "b.'c", "d"]);
        assert_eq!(field_path(".a['b']", false).unwrap_err(), "array notation is not allowed");
        assert_eq!(field_path("é.a", true).unwrap_err(), "expected [ or . but got: é");
        assert!(field_path(".a[0]", true).is_err() && field_path(".a.", true).is_err());
    }

    #[test]
    fn plain_paths_are_read_and_written() {
        let mut object = json!({"spec": {"a": 1}});
        assert!(put(&mut object, ".spec.size.n", json!(2)));
        assert_eq!((at(&object, ".spec.size.n"), at(&object, ".x.y")), (&json!(2), &json!(null)));
        assert!(!put(&mut object, ".spec.a.b", json!(2)));
    }
}
