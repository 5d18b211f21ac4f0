//! The state that the readers of annotations share: the values not yet taken, and the effects of those taken.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use skein_base::order::IntoMap as _;
use skein_state::reader::{Object, items, text};

use crate::builder::Builder;
use crate::conditions::Rejection;
use crate::guards::NGINX;
use crate::rule::{Filter, Rule};
use crate::variables::{Piece, Template};
use crate::web::Site;

#[cfg(test)]
thread_local! {
    /// The names that readers have asked for, to compare them with the documentation.
    pub static ASKED: std::cell::RefCell<std::collections::BTreeSet<String>> = std::cell::RefCell::default();
}

/// The position of a filter in a rule. The order is that of nginx's phases; within one, filters run as added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The choice whether the request is logged.
    Log,
    /// Checks of the whole host, such as client certificates.
    Host,
    /// Checks of the client's address. Unlike in nginx they precede redirects, which would reveal their target.
    Address,
    /// The limit on the body's size.
    BodySize,
    /// Redirects and CORS preflights.
    Redirect,
    /// Rate and connection limits. The redirect to HTTPS precedes this phase and every guard.
    Limit,
    /// Authentication.
    Access,
    /// Changes of the request, and mirrors.
    Request,
}

/// The path for which a rule is compiled.
pub struct Location<'a> {
    /// The path as written, or `None` for the default backend.
    pub path: Option<&'a str>,
    /// The backend's `service` field.
    pub service: &'a serde_json::Value,
}

type RuleEdit = Box<dyn Fn(&mut Builder, &Object, &Location, &mut Rule)>;
/// Sets the protocol with which a rule reaches its backends.
pub type ProtocolEdit = Rc<dyn Fn(&Object, &Location, &mut Rule)>;
type SiteEdit = Box<dyn Fn(&mut Site, bool) -> Result<(), String>>;

/// The effects of an Ingress's annotations.
#[derive(Default)]
pub struct Effects {
    /// Template for the rule of each path, without filters and backends.
    pub rule: Rule,
    pub filters: Vec<(Phase, Filter)>,
    /// Filters for all paths that the Ingress's namespace has on its hosts.
    pub host_filters: Vec<(Phase, Filter)>,
    pub rule_edits: Vec<RuleEdit>,
    /// The edit that a canary inherits. It is also among `rule_edits`.
    pub protocol: Option<ProtocolEdit>,
    pub site_edits: Vec<SiteEdit>,
    pub warnings: Vec<Rejection>,
    /// Whether a guard cannot be applied, so that all requests are answered with 503.
    pub is_closed: bool,
    /// An annotation that guards whole hosts but cannot be applied.
    pub host_guard: Option<String>,
    /// Bytes that each path holds a copy of.
    pub size: usize,
}

/// The ingress-nginx annotations of one Ingress, by their names without the prefix.
pub struct Parser<'a> {
    pub ingress: &'a Object,
    pub effects: Effects,
    /// Annotations not yet taken.
    pub remaining: BTreeMap<&'a str, &'a str>,
    /// Annotations that were taken but are invalid, each with a colon and the reason if there is one.
    pub invalid: Vec<(&'a str, String)>,
    /// Full keys of other controllers' guards that are applied.
    pub applied: Vec<String>,
}

impl<'a> Parser<'a> {
    pub fn new(ingress: &'a Object) -> Self {
        let all = ingress.value["metadata"]["annotations"].as_object().into_iter().flatten();
        let remaining: BTreeMap<_, _> =
            all.filter_map(|(name, value)| Some((name.strip_prefix(NGINX)?, text(value).trim()))).into_map();
        let effects = Effects { size: remaining.values().map(|value| value.len()).sum(), ..Effects::default() };
        Self { ingress, effects, remaining, invalid: Vec::new(), applied: Vec::new() }
    }

    /// Takes an annotation. An empty one counts as absent.
    pub fn take(&mut self, name: &str) -> Option<&'a str> {
        #[cfg(test)]
        ASKED.with_borrow_mut(|asked| asked.insert(name.to_owned()));
        self.remaining.remove(name).filter(|value| !value.is_empty())
    }

    /// Returns an annotation, whether or not it was taken.
    pub fn peek(&self, name: &str) -> Option<&'a str> {
        self.ingress.annotation(&format!("{NGINX}{name}")).map(str::trim).filter(|value| !value.is_empty())
    }

    /// Takes and converts an annotation. It is reported as invalid if `read` returns `None`.
    pub fn read<T>(&mut self, name: &'a str, read: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        let found = read(self.take(name)?);
        if found.is_none() {
            self.reject(name, "");
        }
        found
    }

    /// Like [`Parser::read`], with a reason for the Event.
    pub fn try_read<T>(&mut self, name: &'a str, read: impl FnOnce(&'a str) -> Result<T, String>) -> Option<T> {
        read(self.take(name)?).map_err(|why| self.reject(name, &why)).ok()
    }

    /// Reports an annotation as invalid. `why` may be empty.
    pub fn reject(&mut self, name: &'a str, why: &str) {
        let (value, colon) = (self.peek(name).unwrap_or_default(), if why.is_empty() { "" } else { ": " });
        self.warn("InvalidAnnotation", format!("{NGINX}{name}: {value:?} is invalid{colon}{why}"));
        self.invalid.push((name, format!("{colon}{why}")));
    }

    pub fn parsed<T: std::str::FromStr>(&mut self, name: &'a str) -> Option<T> {
        self.read(name, |value| value.to_ascii_lowercase().parse().ok())
    }

    /// Takes a text without control characters.
    pub fn text(&mut self, name: &'a str) -> Option<String> {
        self.read(name, |value| (!value.contains(char::is_control)).then(|| value.to_owned()))
    }

    /// Takes a Boolean in any of Go's spellings.
    pub fn flag(&mut self, name: &'a str) -> Option<bool> {
        self.read(name, |value| match &*value.to_ascii_lowercase() {
            "true" | "t" | "1" => Some(true),
            "false" | "f" | "0" => Some(false),
            _ => None,
        })
    }

    pub fn is_on(&mut self, name: &'a str) -> bool {
        self.flag(name) == Some(true)
    }

    /// Takes a number of seconds. Zero counts as absent.
    pub fn seconds(&mut self, name: &'a str) -> Option<Duration> {
        let seconds: u32 = self.read(name, |value| value.trim_end_matches('s').parse().ok())?;
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }

    /// Takes a text with nginx variables.
    pub fn template(&mut self, name: &'a str) -> Option<Template> {
        let value = self.text(name)?;
        self.parse_template(&value).map_err(|why| self.reject(name, &why)).ok()
    }

    /// Parses a text with nginx variables, including those that describe the Ingress.
    pub fn parse_template(&self, value: &str) -> Result<Template, String> {
        Template::parse_with(value, &|name| shared_constant(self.ingress, name).map(Piece::Text))
    }

    /// Adds a filter to all paths of the Ingress.
    pub fn add(&mut self, phase: Phase, filter: Filter) {
        self.effects.filters.push((phase, filter));
    }

    pub fn warn(&mut self, reason: &'static str, message: String) {
        self.effects.warnings.push((reason, message.into()));
    }

    /// Makes all requests fail with 503, and records `why` as a warning.
    pub fn fail_closed(&mut self, why: String) {
        self.warn("Unguarded", why);
        self.effects.is_closed = true;
    }
}

/// Returns the value of a variable that describes a path of the Ingress.
pub fn constant(ingress: &Object, location: &Location, name: &str) -> Option<String> {
    let port = &location.service["port"];
    Some(match name {
        "namespace" => ingress.namespace().into(),
        "ingress_name" => ingress.entry.key.name.clone(),
        "service_name" => text(&location.service["name"]).into(),
        "service_port" => {
            port["number"].as_u64().filter(|n| *n > 0).map_or(text(&port["name"]).into(), |n| n.to_string())
        }
        "location_path" => location.path.unwrap_or("/").into(),
        _ => return None,
    })
}

/// Like [`constant`], if the value is the same for all paths.
fn shared_constant(ingress: &Object, name: &str) -> Option<String> {
    let paths = items(&ingress.spec()["rules"]).flat_map(|rule| items(&rule["http"]["paths"]));
    let mut all = paths.map(|path| Location { path: path["path"].as_str(), service: &path["backend"]["service"] });
    let first = all.next().unwrap_or(Location { path: None, service: &ingress.spec()["defaultBackend"]["service"] });
    constant(ingress, &first, name)
        .filter(|first| all.all(|other| constant(ingress, &other, name).as_ref() == Some(first)))
}

/// Splits a comma-separated list.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Parses a size in bytes, with nginx's suffixes.
pub fn size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let unit =
        [('k', 10), ('m', 20), ('g', 30)].into_iter().find_map(|(unit, bits)| Some((text.strip_suffix(unit)?, bits)));
    let (digits, bits) = unit.unwrap_or((&text, 0));
    digits.parse::<u64>().ok()?.checked_mul(1 << bits)
}
