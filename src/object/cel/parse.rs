//! A recursive-descent parser for CEL. Nesting depth is limited, so that walking the syntax tree cannot overflow the
//! stack.

use super::eval::type_named;
use super::expr::{
    Call, Expr, Index, Initializer, Literal, Name, Op, Select, SelectMode, SyntaxError, is_reserved, unescape,
};
use super::macros::expand;
use super::token::{Token, TokenKind, tokens};

/// Maximum depth of the syntax tree; `a.b.c` has depth three.
const MAX_DEPTH: usize = 100;

/// The tokens that can start a value, as upstream lists them.
const VALUE_TOKENS: &str =
    "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

/// Binary operators by precedence level, lowest first.
const PRECEDENCE: &[&[(&str, Op)]] = &[
    &[
        ("==", Op::Equal),
        ("!=", Op::NotEqual),
        ("<=", Op::LessOrEqual),
        (">=", Op::GreaterOrEqual),
        ("<", Op::Less),
        (">", Op::Greater),
        ("in", Op::In),
    ],
    &[("+", Op::Add), ("-", Op::Subtract)],
    &[("*", Op::Multiply), ("/", Op::Divide), ("%", Op::Modulo)],
];

/// An expression and its nesting depth.
struct Subtree {
    expr: Expr,
    depth: usize,
}

impl Subtree {
    fn leaf(expr: Expr) -> Self {
        Self { expr, depth: 1 }
    }
}

type Parsed = Result<Subtree, SyntaxError>;

/// Parses a CEL expression.
///
/// # Errors
/// The character offset and message of the first syntax error.
pub fn parse(text: &str) -> Result<Expr, SyntaxError> {
    let tokens = tokens(text).map_err(|(at, why)| (at, format!("Syntax error: {why}")))?;
    let mut parser = Parser { tokens, at: 0, depth: 0 };
    let part = parser.expression()?;
    match parser.peek() {
        TokenKind::End => Ok(part.expr),
        _ => Err(parser.unexpected("<EOF>")),
    }
}

struct Parser {
    tokens: Vec<Token>,
    at: usize,
    /// Current recursion depth of `expression`, which each bracket increases.
    depth: usize,
}

impl Parser {
    fn peek(&self) -> &TokenKind {
        &self.tokens[self.at].kind
    }

    fn offset(&self) -> usize {
        self.tokens[self.at].at
    }

    fn next(&mut self) -> TokenKind {
        let token = self.peek().clone();
        // Never advance past the final end-of-input token.
        self.at = (self.at + 1).min(self.tokens.len() - 1);
        token
    }

    fn eat(&mut self, symbol: &str) -> bool {
        let matched = matches!(self.peek(), TokenKind::Punct(found) if *found == symbol);
        if matched {
            self.next();
        }
        matched
    }

    fn expect(&mut self, symbol: &str) -> Result<(), SyntaxError> {
        if self.eat(symbol) { Ok(()) } else { Err(self.unexpected(&format!("'{symbol}'"))) }
    }

    fn unexpected(&self, wanted: &str) -> SyntaxError {
        let found = match self.peek() {
            TokenKind::Name(name) => name.clone(),
            TokenKind::Punct(symbol) => (*symbol).to_owned(),
            TokenKind::End => "<EOF>".into(),
            TokenKind::Text(text) => format!("{text:?}"),
            other => format!("{other:?}"),
        };
        (self.offset(), format!("Syntax error: mismatched input '{found}' expecting {wanted}"))
    }

    /// Wraps `expr`, whose children have the given `depths`. Fails if the result is deeper than `MAX_DEPTH`.
    fn node(&self, depths: impl IntoIterator<Item = usize>, expr: Expr) -> Parsed {
        let depth = 1 + depths.into_iter().max().unwrap_or_default();
        if depth > MAX_DEPTH {
            return Err((self.offset(), format!("expression is nested more than {MAX_DEPTH} levels deep")));
        }
        Ok(Subtree { expr, depth })
    }

    fn expression(&mut self) -> Parsed {
        self.depth += 1;
        if self.depth > MAX_DEPTH / 2 {
            return Err((self.offset(), format!("brackets are nested more than {} levels deep", MAX_DEPTH / 2)));
        }
        let condition = self.disjunction()?;
        let part = if self.eat("?") {
            let yes = self.disjunction()?;
            self.expect(":")?;
            let no = self.expression()?;
            let depths = [condition.depth, yes.depth, no.depth];
            self.node(depths, Expr::If(Box::new([condition.expr, yes.expr, no.expr])))
        } else {
            Ok(condition)
        };
        self.depth -= 1;
        part
    }

    fn disjunction(&mut self) -> Parsed {
        self.chain("||", Self::conjunction, Expr::Or)
    }

    fn conjunction(&mut self) -> Parsed {
        self.chain("&&", |parser| parser.binary(0), Expr::And)
    }

    fn chain(
        &mut self,
        symbol: &str,
        inner: impl Fn(&mut Self) -> Parsed,
        outer: impl Fn(Vec<Expr>) -> Expr,
    ) -> Parsed {
        let mut parts = vec![inner(self)?];
        while self.eat(symbol) {
            parts.push(inner(self)?);
        }
        if parts.len() == 1 {
            return Ok(parts.remove(0));
        }
        let depths: Vec<usize> = parts.iter().map(|part| part.depth).collect();
        self.node(depths, outer(parts.into_iter().map(|part| part.expr).collect()))
    }

    fn binary(&mut self, level: usize) -> Parsed {
        let Some(operators) = PRECEDENCE.get(level) else { return self.unary() };
        let mut left = self.binary(level + 1)?;
        loop {
            let found = match self.peek() {
                TokenKind::Punct(symbol) => operators.iter().find(|(text, _)| text == symbol),
                TokenKind::Name(name) => operators.iter().find(|(text, _)| text == name),
                _ => None,
            };
            let Some((_, op)) = found else { return Ok(left) };
            let at = self.offset();
            self.next();
            let right = self.binary(level + 1)?;
            let depths = [left.depth, right.depth];
            left = self.node(depths, Expr::Binary(*op, Box::new([left.expr, right.expr]), at))?;
        }
    }

    /// Parses an operand with any number of leading `!` or `-`. Pairs of them cancel out.
    fn unary(&mut self) -> Parsed {
        for (symbol, outer) in [("!", Expr::Not as fn(Box<Expr>) -> Expr), ("-", Expr::Minus)] {
            let mut odd = false;
            let start = self.at;
            while self.eat(symbol) {
                odd = !odd;
            }
            if self.at == start {
                continue;
            }
            if let (TokenKind::Int(number), true, "-") = (self.peek().clone(), odd, symbol) {
                let offset = self.offset();
                self.next();
                let number = 0_i64.checked_sub_unsigned(number).ok_or((offset, "invalid int literal".into()))?;
                return self.members(Subtree::leaf(Expr::Literal(Literal::Int(number))));
            }
            let inner = self.value()?;
            return if odd { self.node([inner.depth], outer(Box::new(inner.expr))) } else { Ok(inner) };
        }
        self.value()
    }

    fn value(&mut self) -> Parsed {
        let first = self.primary()?;
        self.members(first)
    }

    fn primary(&mut self) -> Parsed {
        // A leading dot names the root scope, which is the only one.
        if matches!(self.tokens.get(self.at + 1), Some(Token { kind: TokenKind::Name(_), .. })) {
            self.eat(".");
        }
        let (at, start) = (self.offset(), self.at);
        let literal = |literal| Ok(Subtree::leaf(Expr::Literal(literal)));
        match self.next() {
            TokenKind::Int(number) => {
                literal(Literal::Int(i64::try_from(number).map_err(|_| (at, "invalid int literal".into()))?))
            }
            TokenKind::Uint(number) => literal(Literal::Uint(number)),
            TokenKind::Double(number) => literal(Literal::Double(number)),
            TokenKind::Text(text) => literal(Literal::Text(text)),
            TokenKind::Bytes(bytes) => literal(Literal::Bytes(bytes)),
            TokenKind::Punct("(") => {
                let inner = self.expression()?;
                self.expect(")")?;
                Ok(inner)
            }
            TokenKind::Punct("[") => self.list(),
            TokenKind::Punct("{") => self.map(),
            TokenKind::Name(name) => match name.as_str() {
                "null" => literal(Literal::Null),
                "true" => literal(Literal::Bool(true)),
                "false" => literal(Literal::Bool(false)),
                name if is_reserved(name) => Err((at, format!("reserved identifier: {name}"))),
                _ if self.eat("(") => self.call(at, name, None),
                _ => Ok(Subtree::leaf(Expr::Name(Name { at, name }))),
            },
            _ => {
                self.at = start;
                Err(self.unexpected(VALUE_TOKENS))
            }
        }
    }

    fn list(&mut self) -> Parsed {
        let (mut found, mut depths) = (Vec::new(), Vec::new());
        while !self.eat("]") {
            let optional = self.eat("?");
            let element = self.expression()?;
            depths.push(element.depth);
            found.push((optional, element.expr));
            if !self.eat(",") {
                self.expect("]")?;
                break;
            }
        }
        self.node(depths, Expr::List(found))
    }

    fn map(&mut self) -> Parsed {
        let (mut found, mut depths) = (Vec::new(), Vec::new());
        while !self.eat("}") {
            let optional = self.eat("?");
            let key = self.expression()?;
            self.expect(":")?;
            let value = self.expression()?;
            depths.extend([key.depth, value.depth]);
            found.push((optional, key.expr, value.expr));
            if !self.eat(",") {
                self.expect("}")?;
                break;
            }
        }
        self.node(depths, Expr::Map(found))
    }

    /// Parses the postfix operations after an operand: field selections, indexes and method calls.
    fn members(&mut self, mut part: Subtree) -> Parsed {
        loop {
            let at = self.offset();
            if self.eat(".") {
                let optional = self.eat("?");
                let TokenKind::Name(name) = self.peek().clone() else { return Err(self.unexpected("IDENTIFIER")) };
                self.next();
                if !optional && self.eat("(") {
                    part = self.call(at, name, Some(part))?;
                    continue;
                }
                let mode = if optional { SelectMode::Optional } else { SelectMode::Value };
                let depth = part.depth;
                let select = Select { at, of: part.expr, unescaped: unescape(&name), field: name, mode };
                part = self.node([depth], qualified_type(Expr::Select(Box::new(select))))?;
            } else if *self.peek() == TokenKind::Punct("{")
                && let Some(name) = part.expr.qualified_name()
            {
                self.next();
                part = self.initializer(at, name)?;
            } else if self.eat("[") {
                let optional = self.eat("?");
                let index = self.expression()?;
                self.expect("]")?;
                let depths = [part.depth, index.depth];
                let index = Index { of: part.expr, at: index.expr, optional };
                part = self.node(depths, Expr::Index(Box::new(index)))?;
            } else {
                return Ok(part);
            }
        }
    }

    /// Parses an object initializer whose opening brace has been consumed.
    fn initializer(&mut self, at: usize, name: String) -> Parsed {
        let (mut fields, mut depths) = (Vec::new(), Vec::new());
        while !self.eat("}") {
            let optional = self.eat("?");
            let TokenKind::Name(field) = self.peek().clone() else { return Err(self.unexpected("IDENTIFIER")) };
            self.next();
            self.expect(":")?;
            let value = self.expression()?;
            depths.push(value.depth);
            fields.push((optional, field, value.expr));
            if !self.eat(",") {
                self.expect("}")?;
                break;
            }
        }
        self.node(depths, Expr::Initializer(Box::new(Initializer { at, name, fields })))
    }

    /// Parses a call whose opening parenthesis has been consumed.
    fn call(&mut self, at: usize, name: String, target: Option<Subtree>) -> Parsed {
        let open = self.tokens[self.at - 1].at;
        let (mut args, mut depths) = (Vec::new(), Vec::new());
        while !self.eat(")") {
            let arg = self.expression()?;
            depths.push(arg.depth);
            args.push(arg.expr);
            if !self.eat(",") {
                self.expect(")")?;
                break;
            }
        }
        depths.extend(target.as_ref().map(|target| target.depth));
        let call = Call { at, open, name, target: target.map(|target| target.expr), args };
        let expr = expand(call)?;
        self.node(depths, expr)
    }
}

/// Turns a selection that spells a type, such as `google.protobuf.Duration`, into a name.
fn qualified_type(expr: Expr) -> Expr {
    let Expr::Select(select) = &expr else { return expr };
    if !select.field.starts_with(|c: char| c.is_ascii_uppercase()) {
        return expr;
    }
    let (at, name) = (select.at, expr.qualified_name().filter(|name| type_named(name).is_some()));
    name.map_or(expr, |name| Expr::Name(Name { at, name }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Formats an expression with parentheses around each binary operation.
    fn format_expr(expr: &Expr) -> String {
        let all = |all: &[Expr], symbol: &str| all.iter().map(format_expr).collect::<Vec<_>>().join(symbol);
        match expr {
            Expr::Literal(Literal::Int(number)) => number.to_string(),
            Expr::Name(name) => name.name.clone(),
            Expr::Select(select) => format!("{}.{}", format_expr(&select.of), select.field),
            Expr::And(parts) => format!("({})", all(parts, " && ")),
            Expr::Or(parts) => format!("({})", all(parts, " || ")),
            Expr::If(parts) => {
                format!("({} ? {} : {})", format_expr(&parts[0]), format_expr(&parts[1]), format_expr(&parts[2]))
            }
            Expr::Not(inner) => format!("!{}", format_expr(inner)),
            Expr::Minus(inner) => format!("-{}", format_expr(inner)),
            Expr::Binary(op, parts, _) => format!("({} {op:?} {})", format_expr(&parts[0]), format_expr(&parts[1])),
            Expr::Loop(inner) => format!(
                "{:?}({} of {}: {})",
                inner.kind,
                inner.names.join(", "),
                format_expr(&inner.over),
                format_expr(&inner.body)
            ),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn operators_follow_precedence() {
        for (text, expected) in [
            ("a + b * c - d", "((a Add (b Multiply c)) Subtract d)"),
            ("a || b && !c == d", "(a || (b && (!c Equal d)))"),
            ("a ? b : c ? d : e", "(a ? b : (c ? d : e))"),
            ("a.b in c.d", "(a.b In c.d)"),
            ("-1 - -a", "(-1 Subtract -a)"),
            ("!!a && --a < 1", "(a && (a Less 1))"),
            ("a.all(x, x > 1)", "All(x of a: (x Greater 1))"),
            ("a.existsOne(i, x, x > i)", "ExistsOne(i, x of a: (x Greater i))"),
            ("a.map(x, x.b, x)", "Map(x of a: x)"),
            ("-9223372036854775808", "-9223372036854775808"),
        ] {
            assert_eq!(format_expr(&parse(text).unwrap()), expected, "{text}");
        }
    }

    #[test]
    fn syntax_errors_report_their_offset() {
        for (text, at, why) in [
            ("self.", 5, "Syntax error: mismatched input '<EOF>' expecting IDENTIFIER"),
            ("a b", 2, "Syntax error: mismatched input 'b' expecting <EOF>"),
            ("(a", 2, "Syntax error: mismatched input '<EOF>' expecting ')'"),
            ("has(a)", 0, "invalid argument to has() macro"),
            ("a.all(1, true)", 1, "argument must be a simple name"),
            ("namespace", 0, "reserved identifier: namespace"),
            ("", 0, &format!("Syntax error: mismatched input '<EOF>' expecting {VALUE_TOKENS}")),
        ] {
            assert_eq!(parse(text), Err((at, why.into())), "{text}");
        }
    }

    #[test]
    fn excessive_nesting_is_rejected_without_stack_overflow() {
        for (open, close) in [("(", ")"), ("[", "]"), ("a.all(x, ", ")"), ("-(", ")"), ("a[", "]"), ("a ? b : ", "")] {
            let text = format!("{}a{}", open.repeat(50_000), close.repeat(50_000));
            assert!(parse(&text).is_err(), "{open}");
        }
        for more in ["+a", ".a", "[0]", ".a()", " == a"] {
            let text = format!("a{}", more.repeat(50_000));
            assert!(parse(&text).is_err(), "{more}");
        }
        assert!(parse(&format!("a{}", " && a".repeat(5_000))).is_ok(), "a long && chain does not count as nesting");
    }
}
