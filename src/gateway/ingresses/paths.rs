//! The paths of an Ingress, and the requests that each matches.

use serde_json::Value;

use skein_state::reader::{Object, items, text};

use crate::annotations::Annotations;
use crate::encoding::canonical;
use crate::guards::NGINX;
use crate::matching::{MATCH_OVERHEAD_BYTES, MAX_OBJECT_BYTES, MAX_PATTERN_BYTES, Matcher};
use crate::{expression, path};

/// The field that marks a rule as the copy of another host's.
pub const ALIAS_FIELD: &str = "aliasOf";

/// One path of one host in an Ingress. Without a path, it stands for the default backend.
pub struct IngressPath<'a> {
    pub host: &'a str,
    /// Whether the host comes from `server-alias`.
    pub is_alias: bool,
    pub path: Option<&'a Value>,
    /// Null for a host that has no backend for its remaining paths, which then get 404.
    pub backend: &'a Value,
}

pub fn ingress_paths(ingress: &Object) -> Vec<IngressPath<'_>> {
    let (rules, mut paths) = (items(&ingress.spec()["rules"]), Vec::new());
    let any = (rules.len() == 0).then_some(&Value::Null);
    let annotations = ingress.value["metadata"]["annotations"].as_object();
    let is_annotated = annotations.is_some_and(|all| all.keys().any(|key| key.starts_with(NGINX)));
    for rule in rules.chain(any) {
        let (host, is_alias) = (text(&rule["host"]), rule[ALIAS_FIELD].is_string());
        let own = items(&rule["http"]["paths"]).map(|path| (Some(path), &path["backend"]));
        // Annotations such as a redirect also act on a host without paths.
        let is_bare = is_annotated && !host.is_empty() && own.len() == 0;
        let rest = ingress.spec().get("defaultBackend").or(is_bare.then_some(&Value::Null));
        let all = own.chain(rest.map(|backend| (None, backend)));
        paths.extend(all.map(|(path, backend)| IngressPath { host, is_alias, path, backend }));
    }
    paths
}

/// Returns whether an Ingress stays within [`MAX_OBJECT_BYTES`]. A `tls` entry without hosts applies to the hosts of
/// all paths.
pub fn fits(ingress: &Object, annotations: &Annotations) -> bool {
    let for_all = items(&ingress.spec()["tls"]).filter(|tls| tls["hosts"][0].is_null()).count();
    let size = |entry: &IngressPath| {
        let patterns = entry.written().filter(|path| annotations.paths.is_pattern(path)).map_or(0, expression::parts);
        let patterns = patterns.max(annotations.router.uses_expressions().into());
        MATCH_OVERHEAD_BYTES * (1 + for_all) + annotations.effects.size + patterns * MAX_PATTERN_BYTES
    };
    ingress_paths(ingress).iter().map(size).fold(0, usize::saturating_add) <= MAX_OBJECT_BYTES
}

impl IngressPath<'_> {
    /// Returns the path as written in the manifest, or `/` if that is empty.
    pub fn written(&self) -> Option<&str> {
        self.path.map(|path| path["path"].as_str().filter(|path| !path.is_empty()).unwrap_or("/"))
    }

    pub fn is_of_type(&self, name: &str) -> bool {
        self.path.is_some_and(|path| path["pathType"] == name)
    }

    /// Compiles the path.
    pub fn matcher(&self, annotations: &Annotations) -> Result<Matcher, String> {
        match self.written() {
            None => Ok(Matcher::Rest),
            Some(path) if annotations.paths.is_pattern(path) && !self.is_of_type("Exact") => expression::compile(path),
            Some(_) if annotations.router.is_native => annotations.router.matcher(self.host, self.path),
            Some(path) => path::matcher(path, self.is_of_type("Exact")),
        }
    }

    /// Returns the match besides the path's own `test`: in ingress-nginx, an `ImplementationSpecific` `/admin` also
    /// matches `/adminer`.
    pub fn text_prefix(&self, test: &Matcher) -> Option<Matcher> {
        let is_open_ended = !self.is_of_type("Prefix") && !self.written()?.ends_with('/');
        match test {
            Matcher::Prefix(text) if is_open_ended && !text.is_empty() => Some(Matcher::TextPrefix(text.clone())),
            _ => None,
        }
    }

    /// Returns the matches besides a literal `test` on a host that has an expression. ingress-nginx then reads all of
    /// its paths as expressions, which ignore case and may be followed by anything.
    pub fn as_expressions(&self, test: &Matcher) -> Vec<Matcher> {
        let (Matcher::Prefix(_) | Matcher::Exact(_), Some(path)) = (test, self.written()) else {
            return Vec::new();
        };
        let (text, rank) = (canonical(path), path.len() - 1);
        match path {
            "/" => Vec::new(),
            _ if expression::looks_like_regex(path) => expression::compile(path).into_iter().collect(),
            // A prefix with the same text keeps the paths below it.
            _ if self.is_of_type("Exact") => {
                vec![Matcher::Begins(text.into(), rank - usize::from(path.ends_with('/')))]
            }
            _ if self.is_of_type("Prefix") && !path.ends_with('/') => {
                vec![Matcher::Begins(format!("{text}/"), rank + 1), Matcher::Begins(text.into(), rank)]
            }
            _ => vec![Matcher::Begins(text.into(), rank)],
        }
    }

    /// Returns a matcher for everything that the path might match under any ingress controller.
    pub fn widest_matcher(&self) -> Matcher {
        self.written().map_or(Matcher::Rest, |path| Matcher::Begins(expression::literal_prefix(path), path.len() - 1))
    }
}

/// Returns the hosts of an Ingress, without aliases, each once.
pub fn own_hosts(ingress: &Object) -> Vec<&str> {
    let mut seen = std::collections::BTreeSet::new();
    let all = ingress_paths(ingress).into_iter().filter(|entry| !entry.is_alias);
    all.map(|entry| entry.host).filter(|host| seen.insert(*host)).collect()
}

/// Returns the wildcard that covers a host; empty for a single label.
pub fn wildcard(host: &str) -> String {
    host.find('.').map(|dot| format!("*{}", &host[dot..])).unwrap_or_default()
}
