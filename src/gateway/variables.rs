//! Texts with nginx variables, parsed when an Ingress is compiled and expanded for each request.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

/// Maximum number of variables in one template. Each may expand to a whole request head.
const MAX_VARIABLES: usize = 64;

/// A text in which `$name` and `${name}` stand for parts of the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Template(Vec<Piece>);

/// A part of a [`Template`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Piece {
    /// Literal text.
    Text(String),
    /// A variable without a parameter.
    Variable(Variable),
    /// `$http_NAME`: a request header, by its lower-case name with dashes.
    Header(String),
    /// `$cookie_NAME`.
    Cookie(String),
    /// `$arg_NAME`: a query parameter, not decoded.
    Argument(String),
    /// `$1` to `$9`, or a named group: a capture group of the path's expression.
    Group(usize),
}

/// An nginx variable without a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
pub enum Variable {
    /// `$scheme`.
    Scheme,
    /// `$https`: `on`, or empty without TLS.
    Https,
    /// `$host`: in lower case and without the port.
    Host,
    /// `$http_host`: as the client sent it.
    Authority,
    /// `$subdomain`: the label that a wildcard host stands for.
    Subdomain,
    /// `$server_port`.
    Port,
    /// `$server_protocol`.
    Protocol,
    /// `$request_method`.
    Method,
    /// `$request_uri`: the path and query as the client sent them.
    RequestUri,
    /// `$escaped_request_uri`: the same, escaped for use as a query parameter.
    EscapedRequestUri,
    /// `$request_uri` without a final slash, as ingress-nginx has it in redirects.
    TrimmedRequestUri,
    /// `$uri`: the normalized path. Unlike in nginx, characters that a URL cannot contain stay escaped.
    Path,
    /// `$args`.
    Query,
    /// `$is_args`: `?` if there is a query.
    QueryMark,
    /// `$remote_addr`.
    ClientAddress,
    /// `$remote_port`.
    ClientPort,
    /// `$remote_user`: the name in a basic `Authorization` header.
    User,
    /// `$req_id`: the `X-Request-ID` header, or a random identifier.
    RequestId,
    /// `$ssl_server_name`.
    ServerName,
    /// `$msec`: seconds since the epoch.
    Time,
}

/// The names of the variables. ingress-nginx defines several for the same value.
const NAMES: [(&str, Variable); 30] = [
    ("args", Variable::Query),
    ("best_http_host", Variable::Authority),
    ("binary_remote_addr", Variable::ClientAddress),
    ("document_uri", Variable::Path),
    ("escaped_request_uri", Variable::EscapedRequestUri),
    ("host", Variable::Host),
    ("http_host", Variable::Authority),
    ("https", Variable::Https),
    ("is_args", Variable::QueryMark),
    ("msec", Variable::Time),
    ("pass_access_scheme", Variable::Scheme),
    ("pass_port", Variable::Port),
    ("pass_server_port", Variable::Port),
    ("query_string", Variable::Query),
    ("remote_addr", Variable::ClientAddress),
    ("remote_port", Variable::ClientPort),
    ("remote_user", Variable::User),
    ("req_id", Variable::RequestId),
    ("request_id", Variable::RequestId),
    ("request_method", Variable::Method),
    ("request_uri", Variable::RequestUri),
    ("scheme", Variable::Scheme),
    ("server_name", Variable::Host),
    ("server_port", Variable::Port),
    ("server_protocol", Variable::Protocol),
    ("ssl_server_name", Variable::ServerName),
    ("subdomain", Variable::Subdomain),
    ("the_real_ip", Variable::ClientAddress),
    ("trimmed_request_uri", Variable::TrimmedRequestUri),
    ("uri", Variable::Path),
];

impl From<Variable> for u8 {
    fn from(variable: Variable) -> Self {
        variable as Self
    }
}

impl TryFrom<u8> for Variable {
    type Error = &'static str;

    fn try_from(number: u8) -> Result<Self, Self::Error> {
        NAMES.into_iter().map(|(_, variable)| variable).find(|known| *known as u8 == number).ok_or("unknown variable")
    }
}

impl Template {
    /// Parses a text. A `$` that no name follows is literal.
    ///
    /// # Errors
    /// Fails for a variable that the gateway does not know, and for more than 64 variables.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::parse_with(text, &|_| None)
    }

    /// Like [`Template::parse`], but `other` supplies the value of names that are no variable of the request.
    pub(super) fn parse_with(text: &str, other: &dyn Fn(&str) -> Option<Piece>) -> Result<Self, String> {
        if text.matches('$').count() > MAX_VARIABLES {
            return Err(format!("more than {MAX_VARIABLES} variables"));
        }
        let (mut template, mut rest) = (Self::default(), text);
        while let Some((before, after)) = rest.split_once('$') {
            let (name, after) = split_name(after);
            template.push(Piece::Text(before.into()));
            template.push(other(name).or_else(|| piece(name)).ok_or_else(|| format!("unknown variable ${name}"))?);
            rest = after;
        }
        template.push(Piece::Text(rest.into()));
        Ok(template)
    }

    /// Returns a template without variables.
    pub fn literal(text: &str) -> Self {
        Self(vec![Piece::Text(text.into())])
    }

    /// Returns the text, if it has no variables.
    pub fn as_literal(&self) -> Option<&str> {
        match &self.0[..] {
            [] => Some(""),
            [Piece::Text(text)] => Some(text),
            _ => None,
        }
    }

    /// Returns the parts, in order.
    pub fn pieces(&self) -> &[Piece] {
        &self.0
    }

    /// Appends a part.
    pub fn push(&mut self, piece: Piece) {
        match (self.0.last_mut(), piece) {
            (_, Piece::Text(text)) if text.is_empty() => {}
            (Some(Piece::Text(last)), Piece::Text(text)) => last.push_str(&text),
            (_, piece) => self.0.push(piece),
        }
    }
}

/// Returns the user's name in a basic `Authorization` header.
pub fn basic_user(authorization: &str) -> Option<String> {
    let (_, encoded) = authorization.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    String::from_utf8_lossy(&decoded).split_once(':').map(|(user, _)| user.to_owned())
}

/// Splits the text after a `$` into the variable's name and the rest.
fn split_name(text: &str) -> (&str, &str) {
    if let Some(braced) = text.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
        return braced;
    }
    let end = match text.bytes().next() {
        Some(b'0'..=b'9') => 1,
        _ => text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()),
    };
    text.split_at(end)
}

/// Returns the variable of a request with this name.
pub(super) fn piece(name: &str) -> Option<Piece> {
    let name = name.to_ascii_lowercase();
    if let Some((_, variable)) = NAMES.iter().find(|(known, _)| *known == name) {
        return Some(Piece::Variable(*variable));
    }
    match (name.as_str(), name.split_once('_')) {
        ("" | "literal_dollar", _) => Some(Piece::Text("$".into())),
        ("content_type" | "content_length", _) => Some(Piece::Header(name.replace('_', "-"))),
        ("proxy_add_x_forwarded_for" | "full_x_forwarded_for", _) => Some(Piece::Header("x-forwarded-for".into())),
        (_, Some(("http", header))) => Some(Piece::Header(header.replace('_', "-"))),
        (_, Some(("cookie", cookie))) => Some(Piece::Cookie(cookie.into())),
        (_, Some(("arg", argument))) => Some(Piece::Argument(argument.into())),
        _ => name.parse().ok().filter(|group| *group < 10).map(Piece::Group),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_end_where_nginx_ends_them() {
        let text = |text: &str| Piece::Text(text.into());
        let parsed = Template::parse("${host}x/$12$http_X_User.$arg_a$").unwrap();
        let (host, user) = (Piece::Variable(Variable::Host), Piece::Header("x-user".into()));
        let expected =
            [host, text("x/"), Piece::Group(1), text("2"), user, text("."), Piece::Argument("a".into()), text("$")];
        assert_eq!(parsed.pieces(), expected);
    }

    #[test]
    fn unknown_and_too_many_variables_are_refused() {
        assert_eq!(Template::parse("/$hostname2").unwrap_err(), "unknown variable $hostname2");
        assert!(Template::parse(&"$host".repeat(MAX_VARIABLES + 1)).is_err());
    }

    #[test]
    fn every_variable_survives_serialization() {
        for (_, variable) in NAMES {
            assert_eq!(Variable::try_from(u8::from(variable)), Ok(variable));
        }
    }
}
