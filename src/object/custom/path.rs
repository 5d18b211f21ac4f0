//! JSONPath for CRD printer columns, and simple dotted field paths.
//!
//! Columns support the subset of JSONPath that can yield a single value: fields, array indexes, wildcards and filters,
//! as in `.status.conditions[?(@.type=="Ready")].status`. The first match is shown.

use serde_json::Value;

/// A parsed JSONPath expression.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath(Vec<PathSegment>);

#[derive(Clone, Debug, PartialEq)]
enum PathSegment {
    Field(String),
    /// An array index; a negative one counts from the end.
    Index(i64),
    All,
    Filter(Vec<PathSegment>, Option<(Compare, Value)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compare {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl JsonPath {
    /// Parses a path, with or without surrounding braces.
    ///
    /// # Errors
    /// A description of the syntax error.
    pub fn parse(text: &str) -> Result<Self, String> {
        let inner = text.strip_prefix('{').and_then(|t| t.strip_suffix('}')).unwrap_or(text);
        let mut parser = Parser { rest: inner.strip_prefix('$').unwrap_or(inner), depth: 0 };
        let steps = parser.steps()?;
        if parser.rest.is_empty() {
            Ok(Self(steps))
        } else {
            Err(format!("unrecognized character in action: {:?}", parser.rest))
        }
    }

    /// Returns the first match in `value`.
    pub fn first<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        walk(value, &self.0)
    }
}

fn walk<'a>(value: &'a Value, steps: &[PathSegment]) -> Option<&'a Value> {
    let Some((step, rest)) = steps.split_first() else { return Some(value) };
    match step {
        PathSegment::Field(name) => walk(value.get(name)?, rest),
        PathSegment::Index(at) => {
            let items = value.as_array()?;
            let at = if *at < 0 {
                items.len().checked_sub(usize::try_from(at.unsigned_abs()).ok()?)?
            } else {
                usize::try_from(*at).ok()?
            };
            walk(items.get(at)?, rest)
        }
        PathSegment::All => children(value).find_map(|item| walk(item, rest)),
        PathSegment::Filter(path, condition) => children(value)
            .filter(|item| matches_filter(item, path, condition.as_ref()))
            .find_map(|item| walk(item, rest)),
    }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let members = value.as_object().into_iter().flat_map(serde_json::Map::values);
    value.as_array().into_iter().flatten().chain(members)
}

fn matches_filter(item: &Value, path: &[PathSegment], condition: Option<&(Compare, Value)>) -> bool {
    let Some(found) = walk(item, path) else { return false };
    let Some((compare, wanted)) = condition else { return true };
    let order = match (found, wanted) {
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        (Value::Number(a), Value::Number(b)) => a.as_f64().partial_cmp(&b.as_f64()),
        (Value::Bool(a), Value::Bool(b)) => Some(a.cmp(b)),
        _ => None,
    };
    order.is_some_and(|order| match compare {
        Compare::Equal => order.is_eq(),
        Compare::NotEqual => order.is_ne(),
        Compare::Less => order.is_lt(),
        Compare::LessOrEqual => order.is_le(),
        Compare::Greater => order.is_gt(),
        Compare::GreaterOrEqual => order.is_ge(),
    })
}

/// Maximum nesting depth of filters.
const MAX_DEPTH: usize = 8;

struct Parser<'a> {
    rest: &'a str,
    depth: usize,
}

impl Parser<'_> {
    fn take(&mut self, token: &str) -> bool {
        let rest = self.rest.strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn steps(&mut self) -> Result<Vec<PathSegment>, String> {
        let mut steps = Vec::new();
        loop {
            if self.rest.starts_with("..") {
                return Err("a path must lead to one value: .. is not supported".into());
            }
            if self.take("[") {
                steps.push(self.bracket()?);
            } else if self.take(".") {
                if self.rest.is_empty() || self.rest.starts_with('[') {
                    continue;
                }
                steps.push(if self.take("*") { PathSegment::All } else { PathSegment::Field(self.field()?) });
            } else {
                return Ok(steps);
            }
        }
    }

    /// Parses a field name, in which a backslash escapes a dot.
    fn field(&mut self) -> Result<String, String> {
        let mut name = String::new();
        let mut chars = self.rest.char_indices();
        let mut end = self.rest.len();
        while let Some((at, c)) = chars.next() {
            match c {
                '\\' => name.extend(chars.next().map(|(_, c)| c)),
                '.' | '[' | ' ' | '=' | '!' | '<' | '>' | ')' | ']' | '}' | '{' => {
                    end = at;
                    break;
                }
                c => name.push(c),
            }
        }
        self.rest = &self.rest[end..];
        if name.is_empty() { Err(format!("missing field name at {:?}", self.rest)) } else { Ok(name) }
    }

    fn bracket(&mut self) -> Result<PathSegment, String> {
        let step = if self.take("*") {
            PathSegment::All
        } else if self.take("?(") {
            if !self.take("@") {
                return Err("a filter must start with @".into());
            }
            self.depth += 1;
            if self.depth > MAX_DEPTH {
                return Err("filters are nested too deeply".into());
            }
            let path = self.steps()?;
            self.depth -= 1;
            self.skip_spaces();
            let condition = match self.compare() {
                Some(compare) => Some((compare, self.literal()?)),
                None => None,
            };
            self.skip_spaces();
            if !self.take(")") {
                return Err("unterminated filter".into());
            }
            PathSegment::Filter(path, condition)
        } else if self.rest.starts_with(['\'', '"']) {
            match self.literal()? {
                Value::String(name) => PathSegment::Field(name),
                _ => return Err("invalid array index".into()),
            }
        } else {
            let (number, _) = self.rest.split_once(']').ok_or("unterminated array")?;
            let index = number.trim().parse().map_err(|_| format!("invalid array index {number}"))?;
            self.rest = &self.rest[number.len()..];
            PathSegment::Index(index)
        };
        if self.take("]") { Ok(step) } else { Err("unterminated array".into()) }
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn compare(&mut self) -> Option<Compare> {
        let all = [
            ("==", Compare::Equal),
            ("!=", Compare::NotEqual),
            ("<=", Compare::LessOrEqual),
            (">=", Compare::GreaterOrEqual),
            ("<", Compare::Less),
            (">", Compare::Greater),
        ];
        all.into_iter().find(|(token, _)| self.take(token)).map(|(_, compare)| compare)
    }

    fn literal(&mut self) -> Result<Value, String> {
        self.skip_spaces();
        if let Some(quote) = self.rest.chars().next().filter(|c| ['\'', '"'].contains(c)) {
            let (text, rest) = self.rest[1..].split_once(quote).ok_or("unterminated quoted string")?;
            self.rest = rest;
            return Ok(text.into());
        }
        let end = self.rest.find([')', ' ']).unwrap_or(self.rest.len());
        let (text, rest) = self.rest.split_at(end);
        self.rest = rest;
        serde_json::from_str(text).map_err(|_| format!("invalid literal: {text:?}"))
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
    fn paths_lead_to_the_first_value() {
        let object = json!({"spec": {"replicas": 3, "hosts": ["a", "b"], "a.b": "dotted"}, "status": {"conditions": [
            {"type": "Ready", "status": "True", "n": 1}, {"type": "Other", "status": "False", "n": 2}]}});
        for (path, value) in [
            (".spec.replicas", json!(3)),
            ("{.spec.replicas}", json!(3)),
            ("$.spec.hosts[1]", json!("b")),
            (".spec.hosts[-1]", json!("b")),
            (".spec.hosts[*]", json!("a")),
            (".spec['a.b']", json!("dotted")),
            (r".spec.a\.b", json!("dotted")),
            (".status.conditions[?(@.type==\"Other\")].status", json!("False")),
            (".status.conditions[?(@.type == 'Other')].status", json!("False")),
            (".status.conditions[?(@.n>1)].type", json!("Other")),
            (".status.conditions[?(@.status)].type", json!("Ready")),
        ] {
            assert_eq!(JsonPath::parse(path).unwrap().first(&object), Some(&value), "{path}");
        }
        for path in [".spec.none", ".status.conditions[?(@.type=='X')].status", ".spec.hosts[9]", ".spec.replicas.x"] {
            assert_eq!(JsonPath::parse(path).unwrap().first(&object), None, "{path}");
        }
        assert!(
            JsonPath::parse(&format!(".a{}", "[?(@".repeat(100_000))).is_err(),
            "deep nesting must fail without a stack overflow"
        );
        for path in ["..spec", ".spec[", ".spec[x]", ".a[?(@.b==)]", "x", ".a b"] {
            assert!(JsonPath::parse(path).is_err(), "{path}");
        }
    }

    #[test]
    fn plain_paths_are_read_and_written() {
        let mut object = json!({"spec": {"a": 1}});
        assert!(put(&mut object, ".spec.size.n", json!(2)));
        assert_eq!((at(&object, ".spec.size.n"), at(&object, ".x.y")), (&json!(2), &json!(null)));
        assert!(!put(&mut object, ".spec.a.b", json!(2)));
    }
}
