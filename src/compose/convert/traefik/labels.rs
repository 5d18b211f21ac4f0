//! Groups the `traefik.*` labels of a project into routers, backends and middlewares.

use std::collections::BTreeMap;

use crate::convert::context::Context;
use crate::load::flat::ITEM_END;
use crate::model::Service;

/// One router, backend or middleware.
#[derive(Clone, Debug, Default)]
pub struct Section<'a> {
    /// The Compose service that has its labels.
    pub service: &'a str,
    /// The key of its first label.
    pub label: &'a str,
    /// Its options as written, without the section's prefix, and their values.
    pub options: Vec<(&'a str, &'a str)>,
}

/// The `traefik.http.*` labels of one service, by the names of their sections.
#[derive(Debug, Default)]
pub struct Labels<'a> {
    pub routers: BTreeMap<&'a str, Section<'a>>,
    /// Traefik's "services".
    pub backends: BTreeMap<&'a str, Section<'a>>,
    pub middlewares: BTreeMap<&'a str, Section<'a>>,
    /// The value of `traefik.enable`.
    pub is_enabled: Option<bool>,
    /// The keys that have no counterpart.
    unknown: Vec<&'a str>,
}

impl Labels<'_> {
    /// Warns of the labels of `service` that have no counterpart.
    pub fn warn_unknown(&self, cx: &mut Context<'_>, service: &str) {
        for key in &self.unknown {
            cx.warn(
                &["services", service, "labels", key],
                format!("service {service:?}: the label {key:?} has no effect"),
            );
        }
    }
}

impl<'a> Section<'a> {
    /// Returns an option. As in Traefik, the case of its name is ignored.
    pub fn get(&self, option: &str) -> Option<&'a str> {
        self.options.iter().find(|(key, _)| key.eq_ignore_ascii_case(option)).map(|(_, value)| value.trim())
    }

    /// Returns the path in the model of an option's label, or of the section's first.
    pub fn path(&self, option: &str) -> [String; 4] {
        let prefix = self.label.splitn(5, '.').take(4).collect::<Vec<_>>().join(".");
        let key = self.options.iter().find(|(key, _)| key.eq_ignore_ascii_case(option));
        let label = key.map_or_else(|| self.label.to_owned(), |(key, _)| format!("{prefix}.{key}"));
        ["services".into(), self.service.into(), "labels".into(), label]
    }
}

/// Reads the labels of the service `name`. Those under `deploy` count too, as they do in Swarm mode.
pub fn read<'a>(name: &'a str, spec: Service<'a>) -> Labels<'a> {
    let mut labels = Labels::default();
    for (key, value) in spec.labels().iter().chain(spec.deploy().labels().iter()) {
        let value = value.as_str().unwrap_or_default();
        let lower = key.to_ascii_lowercase();
        let sections = match lower.splitn(5, '.').collect::<Vec<_>>()[..] {
            ["traefik", "enable"] => {
                labels.is_enabled = Some(is_true(value));
                continue;
            }
            ["traefik", "http", "routers", _, _] => &mut labels.routers,
            ["traefik", "http", "services", _, _] => &mut labels.backends,
            ["traefik", "http", "middlewares", _, _] => &mut labels.middlewares,
            ["traefik", "docker" | "swarm", ..] => continue,
            ["traefik", _, ..] => {
                labels.unknown.push(key);
                continue;
            }
            _ => continue,
        };
        if let [_, _, _, section, option] = key.splitn(5, '.').collect::<Vec<_>>()[..] {
            let empty = Section { service: name, label: key, options: Vec::new() };
            sections.entry(section).or_insert(empty).options.push((option, value));
        }
    }
    labels
}

/// Whether Go reads `value` as true.
pub fn is_true(value: &str) -> bool {
    matches!(value.trim(), "1" | "t" | "T" | "true" | "TRUE" | "True")
}

/// Splits a list that comes from a file, or is written with commas.
pub fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(if value.ends_with(ITEM_END) { ITEM_END } else { ',' }).map(str::trim).filter(|item| !item.is_empty())
}
