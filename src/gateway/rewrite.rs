//! The target of ingress-nginx's `rewrite-target`, with the rules of nginx's `rewrite` directive.

use serde::{Deserialize, Serialize};

use super::encoding::{encode_for_backend, encode_invalid};
use super::variables::{Piece, Template, Variable};

/// A new path and query, or a URL to redirect to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewriteTarget {
    template: Template,
    /// Whether the target starts with a scheme.
    pub is_url: bool,
    /// Whether the access log shows the new path.
    pub is_logged: bool,
    /// Whether the target ends in `?`, which drops the client's query.
    drops_query: bool,
}

impl RewriteTarget {
    /// Parses a target. `parse` turns its text into a template.
    pub(super) fn of(text: &str, is_logged: bool, parse: impl FnOnce(&str) -> Template) -> Self {
        Self {
            template: parse(text.strip_suffix('?').unwrap_or(text)),
            is_url: ["http://", "https://", "$scheme"].iter().any(|start| text.starts_with(start)),
            is_logged,
            drops_query: text.ends_with('?'),
        }
    }

    /// Builds the target from the path's capture groups, the client's `query` and the `value` of each variable.
    pub fn expand(&self, groups: &[String], query: &str, value: &dyn Fn(&Piece) -> String) -> String {
        let (mut new, mut is_in_query) = (String::new(), false);
        for piece in self.template.pieces() {
            let group = |number: usize| groups.get(number).map_or("", String::as_str);
            new += &match piece {
                Piece::Text(text) => {
                    is_in_query |= text.contains('?');
                    encode_invalid(text)
                }
                // Escape the capture, or a path could inject query parameters.
                Piece::Group(n) if is_in_query => group(*n).replace('&', "%26").replace('+', "%2B").replace(';', "%3B"),
                Piece::Group(n) => group(*n).to_owned(),
                Piece::Variable(Variable::Path) => value(piece),
                _ if is_in_query || self.is_url => encode_invalid(&value(piece)),
                _ => encode_for_backend(value(piece).as_bytes()),
            };
        }
        if !self.drops_query && !query.is_empty() {
            new.extend([if is_in_query { "&" } else { "?" }, query]);
        }
        if self.is_url || new.starts_with('/') { new } else { format!("/{new}") }
    }
}
