//! JSONPath for printer columns, in the dialect of Kubernetes' client-go: fields, wildcards, recursive descent,
//! indexes, slices, unions and filters with one comparison, as in `.status.conditions[?(@.type=="Ready")].status`.

use serde_json::Value;

/// Maximum nesting depth of filters and unions.
const MAX_DEPTH: usize = 8;
/// Maximum number of values that one evaluation selects, since unions and recursive descent multiply them.
const MAX_VISITS: usize = 1 << 18;

/// A parsed JSONPath expression.
#[derive(Clone, Debug, PartialEq)]
pub struct JsonPath(Vec<Step>);

#[derive(Clone, Debug, PartialEq)]
enum Step {
    Field(String),
    Wildcard,
    /// `..`: each value that has children, at any depth.
    Descend,
    /// An index; a negative one counts from the end.
    Index(i64),
    /// The start, end and stride.
    Slice([Option<i64>; 3]),
    Union(Vec<JsonPath>),
    Exists(JsonPath),
    Compare(JsonPath, String, JsonPath),
    Literal(Value),
    /// A word that parses but cannot be evaluated.
    Identifier,
}

impl JsonPath {
    /// Parses a path. Released builds also stored paths in braces.
    ///
    /// # Errors
    /// A description of the syntax error.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::at_depth(text.strip_prefix('{').unwrap_or(text), 0).ok_or_else(|| format!("invalid JSONPath {text:?}"))
    }

    fn at_depth(mut rest: &str, depth: usize) -> Option<Self> {
        let mut steps = Vec::new();
        loop {
            rest = rest.trim_start_matches([' ', '\t', '@', '$']);
            if rest.is_empty() || rest.starts_with('}') {
                return (depth <= MAX_DEPTH).then_some(Self(steps));
            }
            rest = if depth > MAX_DEPTH { None } else { step(rest, depth, &mut steps) }?;
        }
    }

    /// Returns the first match in `value`.
    pub fn first<'a>(&'a self, value: &'a Value) -> Option<&'a Value> {
        let mut visits = MAX_VISITS;
        self.select(vec![value], &mut visits)?.first().copied()
    }

    /// Returns all matches, or `None` if the path does not fit the shape of the values.
    fn select<'a>(&'a self, mut values: Vec<&'a Value>, visits: &mut usize) -> Option<Vec<&'a Value>> {
        for step in &self.0 {
            let mut next = Vec::new();
            for value in values {
                let before = next.len();
                step.select(value, &mut next, visits)?;
                *visits = visits.checked_sub(1 + next.len() - before)?;
            }
            values = next;
        }
        Some(values)
    }
}

/// Parses one step into `steps`, and returns the text after it.
fn step<'a>(text: &'a str, depth: usize, steps: &mut Vec<Step>) -> Option<&'a str> {
    if let Some(rest) = text.strip_prefix("[?(") {
        let end = unquoted(rest, ')')?;
        steps.push(filter(&rest[..end], depth + 1)?);
        return rest[end + 1..].strip_prefix(']');
    }
    if let Some(rest) = text.strip_prefix("..") {
        (steps.last() != Some(&Step::Descend)).then(|| steps.push(Step::Descend))?;
        return Some(if rest.starts_with(|c: char| c.is_alphanumeric() || c == '_') {
            field(rest, steps)
        } else {
            rest
        });
    }
    match text.chars().next()? {
        '.' => Some(field(&text[1..], steps)),
        '[' => {
            let (inner, rest) = text[1..].split_once(']')?;
            bracket(inner, depth + 1, steps).map(|()| rest)
        }
        quote @ ('"' | '\'') => {
            let end = text.match_indices(quote).map(|(at, _)| at).find(|at| *at > 0 && !text[..*at].ends_with('\\'))?;
            steps.push(Step::Literal(text[1..end].replace(&format!("\\{quote}"), &text[..1]).into()));
            Some(&text[end + 1..])
        }
        first => word(first, text, steps),
    }
}

/// Parses a number, a boolean or an identifier.
fn word<'a>(first: char, text: &'a str, steps: &mut Vec<Step>) -> Option<&'a str> {
    if matches!(first, '+' | '-' | '0'..='9') {
        let end = text[1..].find(|c: char| c != '.' && !c.is_ascii_digit()).map_or(text.len(), |at| at + 1);
        let number =
            text[..end].parse::<i64>().map(Value::from).or_else(|_| text[..end].parse::<f64>().map(Value::from));
        steps.push(Step::Literal(number.ok()?));
        return Some(&text[end..]);
    }
    let (name, rest) = text.split_at(text.find(is_terminator).unwrap_or(text.len()));
    let step = name.parse::<bool>().map_or(Step::Identifier, |flag| Step::Literal(flag.into()));
    (first.is_alphanumeric() || first == '_').then(|| steps.push(step)).map(|()| rest)
}

fn is_terminator(c: char) -> bool {
    " \t\r\n.,[]$@{}".contains(c)
}

/// Parses a field name, in which a backslash escapes the next character.
fn field<'a>(text: &'a str, steps: &mut Vec<Step>) -> &'a str {
    let mut escaped = false;
    let ends = |c: char| {
        let is_end = !escaped && is_terminator(c);
        escaped = !escaped && c == '\\';
        is_end
    };
    let (name, rest) = text.split_at(text.find(ends).unwrap_or(text.len()));
    steps.push(if name == "*" { Step::Wildcard } else { Step::Field(name.replace('\\', "")) });
    rest
}

/// Returns the offset of the first `wanted` that is outside quotes.
fn unquoted(text: &str, wanted: char) -> Option<usize> {
    let (mut quote, mut previous) = (None, ' ');
    text.find(|c: char| {
        match quote {
            None if c == '"' || c == '\'' => quote = Some(c),
            Some(open) if c == open && previous != '\\' => quote = None,
            _ => {}
        }
        previous = c;
        c == wanted && quote.is_none()
    })
}

fn filter(text: &str, depth: usize) -> Option<Step> {
    const OPERATORS: [char; 4] = ['!', '<', '>', '='];
    let Some(at) = text.find(OPERATORS) else { return JsonPath::at_depth(text, depth).map(Step::Exists) };
    let right = text[at..].trim_start_matches(OPERATORS);
    let operator = text[at..text.len() - right.len()].to_owned();
    Some(Step::Compare(JsonPath::at_depth(&text[..at], depth)?, operator, JsonPath::at_depth(right, depth)?))
}

fn bracket(inner: &str, depth: usize, steps: &mut Vec<Step>) -> Option<()> {
    if inner.contains(',') {
        let paths = inner.split(',').map(|part| JsonPath::at_depth(&format!("[{}]", part.trim_matches(' ')), depth));
        steps.push(Step::Union(paths.collect::<Option<_>>()?));
    } else if let Some(name) = inner.strip_prefix('\'').and_then(|name| name.strip_suffix('\'')) {
        // A dot separates fields even inside the quotes.
        steps.extend(JsonPath::at_depth(&format!(".{name}"), depth)?.0);
    } else {
        let number = |part: &str| if part.is_empty() { Some(None) } else { part.parse().ok().map(Some) };
        let parts = if inner == "*" { ":" } else { inner }.split(':').map(number).collect::<Option<Vec<_>>>()?;
        steps.push(match parts[..] {
            [index] => Step::Index(index.unwrap_or_default()),
            [start, end] => Step::Slice([start, end, None]),
            [start, end, stride] => Step::Slice([start, end, stride]),
            _ => return None,
        });
    }
    Some(())
}

impl Step {
    fn select<'a>(&'a self, value: &'a Value, out: &mut Vec<&'a Value>, visits: &mut usize) -> Option<()> {
        match self {
            Self::Field(name) => out.extend(value.get(name)),
            Self::Wildcard => out.extend(children(value)),
            Self::Descend => descend(value, out),
            Self::Index(_) | Self::Slice(_) if value.is_null() => {}
            Self::Index(at) => out.push(value.as_array()?.get(position(*at, value)?)?),
            Self::Slice([start, end, stride]) => {
                let items = value.as_array()?;
                let end = end.map_or(Some(items.len()), |end| position(end, value))?;
                let stride = usize::try_from(stride.unwrap_or(1)).ok().filter(|stride| *stride > 0)?;
                out.extend(items.get(position(start.unwrap_or(0), value)?..end)?.iter().step_by(stride));
            }
            Self::Union(paths) => {
                paths.iter().try_for_each(|path| path.select(vec![value], visits).map(|all| out.extend(all)))?;
            }
            Self::Exists(_) | Self::Compare(..) => {
                for item in value.as_array()? {
                    out.extend(self.passes(item, visits)?.then_some(item));
                }
            }
            Self::Literal(literal) => out.push(literal),
            Self::Identifier => return None,
        }
        Some(())
    }

    fn passes(&self, item: &Value, visits: &mut usize) -> Option<bool> {
        *visits = visits.checked_sub(1)?;
        let (left, operator, right) = match self {
            Self::Compare(left, operator, right) => (left, operator, right),
            Self::Exists(path) => return Some(path.select(vec![item], visits).is_some_and(|all| !all.is_empty())),
            _ => return None,
        };
        let left = left.select(vec![item], visits)?;
        let right = if left.is_empty() { Vec::new() } else { right.select(vec![item], visits)? };
        match (&left[..], &right[..]) {
            (_, []) => Some(false),
            ([left], [right]) => compare(left, operator, right),
            _ => None,
        }
    }
}

/// Returns the offset of an index into `list`.
fn position(index: i64, list: &Value) -> Option<usize> {
    let distance = usize::try_from(index.unsigned_abs()).ok()?;
    if index < 0 { list.as_array()?.len().checked_sub(distance) } else { Some(distance) }
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    let members = value.as_object().into_iter().flat_map(serde_json::Map::values);
    value.as_array().into_iter().flatten().chain(members)
}

fn descend<'a>(value: &'a Value, out: &mut Vec<&'a Value>) {
    out.extend(children(value).next().map(|_| value));
    children(value).for_each(|child| descend(child, out));
}

/// Compares two values. As in Go, values of different types cannot be compared, not even an integer and a float.
fn compare(left: &Value, operator: &str, right: &Value) -> Option<bool> {
    let order = match (left, right) {
        (Value::String(a), Value::String(b)) => a.cmp(b),
        (Value::Number(a), Value::Number(b)) if a.is_f64() == b.is_f64() => a.as_f64().partial_cmp(&b.as_f64())?,
        (Value::Bool(a), Value::Bool(b)) if matches!(operator, "==" | "!=") => a.cmp(b),
        _ => return None,
    };
    Some(match operator {
        "==" => order.is_eq(),
        "!=" => order.is_ne(),
        "<" => order.is_lt(),
        "<=" => order.is_le(),
        ">" => order.is_gt(),
        ">=" => order.is_ge(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
            (".spec.hosts[]", json!("a")),
            (".spec.hosts[1,0]", json!("b")),
            (".spec.hosts[1:2]", json!("b")),
            (".status.conditions[-1:].type", json!("Other")),
            ("..replicas", json!(3)),
            (r".spec['a\.b']", json!("dotted")),
            (r".spec.a\.b", json!("dotted")),
            (".status.conditions[?(@.type==\"Other\")].status", json!("False")),
            (".status.conditions[?(@.type == 'Other')].status", json!("False")),
            (".status.conditions[?(@.n>1)].type", json!("Other")),
            (".status.conditions[?(@.status)].type", json!("Ready")),
            (".spec.none", Value::Null),
            (".spec.hosts[9]", Value::Null),
            (".spec.hosts[0:9]", Value::Null),
            (".spec.replicas.x", Value::Null),
            (".spec.replicas b", Value::Null),
            (".status.conditions[?(@.n=='1')].status", Value::Null),
        ] {
            assert_eq!(JsonPath::parse(path).unwrap().first(&object).unwrap_or(&Value::Null), &value, "{path}");
        }
        for path in ["....spec", ".spec[", ".spec[x]", ".a[?(@.b==1 && @.c==2)]", ".a,b"] {
            assert!(JsonPath::parse(path).is_err(), "{path}");
        }
    }

    #[test]
    fn work_is_bounded() {
        assert!(JsonPath::parse(&format!(".a{}", "[?(@".repeat(100_000))).is_err());
        let nested = (0..60).fold(json!(1), |inner, _| json!([inner]));
        assert_eq!(JsonPath::parse(&"[0,0]".repeat(60)).unwrap().first(&nested), None);
        assert_eq!(JsonPath::parse(&"[0]".repeat(60)).unwrap().first(&nested), Some(&json!(1)));
    }
}
