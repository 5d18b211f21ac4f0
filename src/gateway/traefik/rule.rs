//! Parses the rule of a Traefik router into hosts and paths.

use skein_topology::settings::is_name;

/// Maximum number of alternatives that a rule expands to.
const MAX_ALTERNATIVES: usize = 256;
/// Maximum nesting of parentheses and negations.
const MAX_DEPTH: usize = 16;

/// The way in which a path is matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathKind {
    /// `PathPrefix`.
    Prefix,
    /// `Path`.
    Exact,
    /// `PathRegexp`.
    Expression,
}

/// One alternative of a rule. A request has to match all of its parts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alternative {
    /// The host in lower case, which may be a wildcard.
    pub host: Option<String>,
    /// The condition on the path.
    pub path: Option<(PathKind, String)>,
    /// A condition that an Ingress cannot express. Without it, the alternative matches too many requests.
    pub unsupported: Option<String>,
}

impl Alternative {
    /// Returns the host, which is empty for all hosts, or `None` if the unsupported condition may be the one on the host.
    pub(crate) fn known_host(&self) -> Option<&str> {
        self.host.as_deref().or(self.unsupported.is_none().then_some(""))
    }
}

/// Returns the alternatives of `rule`, or the reason why it is invalid.
pub fn parse(rule: &str) -> Result<Vec<Alternative>, String> {
    let mut parser = Parser { rest: rule };
    let alternatives = parser.any(0)?;
    if parser.rest.trim().is_empty() { Ok(alternatives) } else { Err(parser.expected("&& or ||")) }
}

struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn any(&mut self, depth: usize) -> Result<Vec<Alternative>, String> {
        let mut alternatives = self.all(depth)?;
        while self.take("||") {
            alternatives.extend(self.all(depth)?);
            check_count(alternatives.len())?;
        }
        Ok(alternatives)
    }

    fn all(&mut self, depth: usize) -> Result<Vec<Alternative>, String> {
        let mut alternatives = self.operand(depth)?;
        while self.take("&&") {
            let others = self.operand(depth)?;
            check_count(alternatives.len() * others.len())?;
            alternatives = alternatives.iter().flat_map(|a| others.iter().filter_map(|b| both(a, b))).collect();
        }
        Ok(alternatives)
    }

    fn operand(&mut self, depth: usize) -> Result<Vec<Alternative>, String> {
        if depth > MAX_DEPTH {
            return Err(format!("it is nested more than {MAX_DEPTH} levels deep"));
        }
        if self.take("!") {
            return self.operand(depth + 1).map(|_| vec![unsupported("a negation")]);
        }
        if self.take("(") {
            let inner = self.any(depth + 1)?;
            return if self.take(")") { Ok(inner) } else { Err(self.expected(")")) };
        }
        let end = self.rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(self.rest.len());
        let name;
        (name, self.rest) = self.rest.split_at(end);
        if name.is_empty() || !self.take("(") {
            return Err(self.expected("a matcher such as Host(`example.com`)"));
        }
        let mut alternatives = vec![matcher(name, self.string()?)];
        while self.take(",") {
            alternatives.push(matcher(name, self.string()?));
            check_count(alternatives.len())?;
        }
        if self.take(")") { Ok(alternatives) } else { Err(self.expected(")")) }
    }

    fn string(&mut self) -> Result<&'a str, String> {
        let quote = ["`", "\""].into_iter().find(|quote| self.take(quote));
        let parts = quote.and_then(|quote| self.rest.split_once(quote));
        let (text, rest) = parts.ok_or_else(|| self.expected("a value between backticks"))?;
        if quote == Some("\"") && text.contains('\\') {
            return Err("write a value with a backslash between backticks".into());
        }
        self.rest = rest;
        Ok(text)
    }

    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn expected(&self, what: &str) -> String {
        format!("expected {what} at {:?}", self.rest.chars().take(24).collect::<String>())
    }
}

fn check_count(count: usize) -> Result<(), String> {
    if count > MAX_ALTERNATIVES { Err(format!("it has more than {MAX_ALTERNATIVES} alternatives")) } else { Ok(()) }
}

fn matcher(name: &str, value: &str) -> Alternative {
    let path = |kind| Alternative { path: Some((kind, value.to_owned())), ..Alternative::default() };
    // Traefik 2 reads braces as placeholders, and Kubernetes refuses these sequences in a path.
    let is_literal =
        value.starts_with('/') && !["{", "//", "/./", "/../", "%2f", "%2F"].iter().any(|s| value.contains(s));
    match name.to_ascii_lowercase().as_str() {
        "host" | "hostheader" => host(value),
        "pathprefix" if is_literal => path(PathKind::Prefix),
        "path" if is_literal => path(PathKind::Exact),
        "pathregexp" if value.starts_with('/') => path(PathKind::Expression),
        // The path of an Ingress has to start with a slash. This one matches no character.
        "pathregexp" => {
            Alternative { path: Some((PathKind::Expression, format!("/{{0}}{value}"))), ..Alternative::default() }
        }
        _ => unsupported(&format!("{name}({value:?})")),
    }
}

fn host(value: &str) -> Alternative {
    let name = value.trim_end_matches('.').to_ascii_lowercase();
    let is_label = |label: &str| label.len() <= 63 && is_name(label) && label.trim_matches('-') == label;
    let labels_are_valid = name.strip_prefix("*.").unwrap_or(&name).split('.').all(is_label);
    if name.len() > 253 || !labels_are_valid || name.parse::<std::net::Ipv4Addr>().is_ok() {
        return unsupported(&format!("the host {value:?}, which is not a DNS name"));
    }
    Alternative { host: Some(name), ..Alternative::default() }
}

pub(super) fn unsupported(what: &str) -> Alternative {
    Alternative { unsupported: Some(what.to_owned()), ..Alternative::default() }
}

/// Returns the alternative that matches what both do, or `None` if no request can.
fn both(a: &Alternative, b: &Alternative) -> Option<Alternative> {
    if a.host.is_some() && b.host.is_some() && a.host != b.host {
        return None;
    }
    let has_two_paths = a.path.is_some() && b.path.is_some() && a.path != b.path;
    let two_paths = has_two_paths.then(|| "two conditions on the path".to_owned());
    Some(Alternative {
        host: a.host.clone().or_else(|| b.host.clone()),
        path: a.path.clone().or_else(|| b.path.clone()),
        unsupported: a.unsupported.clone().or_else(|| b.unsupported.clone()).or(two_paths),
    })
}
