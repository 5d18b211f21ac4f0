//! The CEL abstract syntax tree.

/// An expression.
#[derive(Clone, Debug, PartialEq)]
pub enum Expr {
    /// A literal value.
    Literal(Literal),
    /// An identifier.
    Name(Name),
    /// A field selection: `a.b`.
    Select(Box<Select>),
    /// An index into a list or map: `a[b]`.
    Index(Box<Index>),
    /// A list literal. An element flagged `true` (`?a`) is omitted if it is an empty optional.
    List(Vec<(bool, Expr)>),
    /// A map literal. An entry flagged `true` (`?k: v`) is omitted if its value is an empty optional.
    Map(Vec<(bool, Expr, Expr)>),
    /// An object of a named type: `Object.spec{replicas: 1}`.
    Initializer(Box<Initializer>),
    /// A conjunction: `a && b`.
    And(Vec<Expr>),
    /// A disjunction: `a || b`.
    Or(Vec<Expr>),
    /// A conditional: `a ? b : c`.
    If(Box<[Expr; 3]>),
    /// Logical negation: `!a`.
    Not(Box<Expr>),
    /// Arithmetic negation: `-a`.
    Minus(Box<Expr>),
    /// A binary operation, and the character offset of its operator.
    Binary(Op, Box<[Expr; 2]>, usize),
    /// A function call.
    Call(Box<Call>),
    /// A comprehension over a list or map.
    Loop(Box<Comprehension>),
    /// An expression with a local variable binding.
    Bind(Box<Bind>),
}

impl Expr {
    /// Returns the dotted name that the expression spells, such as `Object.spec`.
    pub fn qualified_name(&self) -> Option<String> {
        match self {
            Self::Name(name) => Some(name.name.clone()),
            Self::Select(select) if select.mode == SelectMode::Value => {
                Some(format!("{}.{}", select.of.qualified_name()?, select.field))
            }
            _ => None,
        }
    }
}

/// A literal value.
#[derive(Clone, Debug, PartialEq)]
pub enum Literal {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A floating-point number.
    Double(f64),
    /// A string.
    Text(String),
    /// Bytes.
    Bytes(Vec<u8>),
}

/// An identifier and its character offset.
#[derive(Clone, Debug, PartialEq)]
pub struct Name {
    pub at: usize,
    pub name: String,
}

/// An object initializer.
#[derive(Clone, Debug, PartialEq)]
pub struct Initializer {
    pub at: usize,
    /// The qualified name of the type.
    pub name: String,
    /// A field flagged `true` (`?f: v`) is omitted if its value is an empty optional.
    pub fields: Vec<(bool, String, Expr)>,
}

/// A field selection.
#[derive(Clone, Debug, PartialEq)]
pub struct Select {
    pub at: usize,
    pub of: Expr,
    pub field: String,
    /// The field's name in JSON, if `field` is an escaped form of it.
    pub unescaped: Option<String>,
    pub mode: SelectMode,
}

/// The mode of a field selection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelectMode {
    /// The field's value: `a.b`.
    Value,
    /// A presence test: `has(a.b)`.
    Has,
    /// The field's value as an optional: `a.?b`.
    Optional,
}

/// An index into a list or map.
#[derive(Clone, Debug, PartialEq)]
pub struct Index {
    pub of: Expr,
    pub at: Expr,
    /// Whether the result is an optional: `a[?b]`.
    pub optional: bool,
}

/// A binary operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
}

/// A function call.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    pub at: usize,
    /// Character offset of the opening parenthesis.
    pub open: usize,
    /// Function name, qualified if the function is namespaced: `optional.of`.
    pub name: String,
    /// The receiver of a method call.
    pub target: Option<Expr>,
    pub args: Vec<Expr>,
}

/// A comprehension over the elements of a list or the keys of a map.
#[derive(Clone, Debug, PartialEq)]
pub struct Comprehension {
    pub kind: ComprehensionKind,
    pub over: Expr,
    /// Iteration variables: one for the element, or two for the index or key and the value.
    pub names: Vec<String>,
    /// Predicate that selects the elements to process.
    pub filter: Option<Expr>,
    pub body: Expr,
}

/// The macro that a comprehension was expanded from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ComprehensionKind {
    /// True if the predicate holds for all elements.
    All,
    /// True if the predicate holds for at least one element.
    Exists,
    /// True if the predicate holds for exactly one element.
    ExistsOne,
    /// A list of the transformed elements.
    Map,
    /// A list of the elements for which the predicate holds.
    Filter,
    /// A map of the transformed values under their original keys.
    TransformMap,
    /// The union of the maps that the elements are transformed into.
    TransformMapEntry,
    /// The elements, sorted by their transformed values.
    SortBy,
}

/// A local variable binding and the expression in its scope.
#[derive(Clone, Debug, PartialEq)]
pub struct Bind {
    pub name: String,
    pub value: Expr,
    pub body: Expr,
    pub kind: Binding,
}

/// The macro that a [`Bind`] was expanded from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binding {
    /// `cel.bind(name, value, body)`.
    Plain,
    /// `value.optMap(name, body)`: an empty optional stays empty.
    Optional,
    /// `value.optFlatMap(name, body)`: like `optMap`, but `body` itself returns an optional.
    Flat,
}

/// A syntax error: the character offset and the message.
pub type SyntaxError = (usize, String);
/// Escapes (`__dot__` and others) for field names that are not valid CEL identifiers.
const ESCAPES: &[(&str, &str)] = &[("underscores", "__"), ("dot", "."), ("dash", "-"), ("slash", "/")];
/// CEL reserved words.
const RESERVED: &[&str] = &[
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Returns whether `name` is a CEL reserved word.
pub fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name)
}

/// Unescapes a field name: `a__dash__b` is `a-b`, `__namespace__` is `namespace`. Returns `None` if `name` is not an
/// escaped name.
pub fn unescape(name: &str) -> Option<String> {
    let inner = name.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"));
    if let Some(inner) = inner.filter(|inner| is_reserved(inner)) {
        return Some(inner.to_owned());
    }
    let (mut rest, mut found) = (name, String::new());
    while let Some(at) = rest.find("__") {
        let (before, after) = rest.split_at(at);
        let escape = ESCAPES.iter().find_map(|(word, symbol)| {
            let after = after[2..].strip_prefix(word)?.strip_prefix("__")?;
            Some((*symbol, after))
        });
        let (symbol, after) = escape?;
        found.push_str(before);
        found.push_str(symbol);
        rest = after;
    }
    found.push_str(rest);
    (found != name).then_some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_field_names_are_unescaped() {
        let table = [
            ("__namespace__", Some("namespace")),
            ("a__dash__b__dot__c", Some("a-b.c")),
            ("x__underscores__y", Some("x__y")),
            ("plain_name", None),
            ("a__b", None),
            ("__other__", None),
        ];
        for (name, field) in table {
            assert_eq!(unescape(name).as_deref(), field, "{name}");
        }
    }
}
