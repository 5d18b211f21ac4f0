//! `server-alias`: copies the rules of a host to its other names, before anything else reads them.
//!
//! All Ingresses that the namespace has on the host are copied, so an alias has the same guards as its host.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use skein_state::reader::{Object, items, text};

use crate::annotations;
use crate::annotations::parser::Parser;
use crate::builder::Builder;

use super::paths::{ALIAS_FIELD, ingress_paths, own_hosts};

/// Maximum number of paths that the aliases of one Ingress may add.
const MAX_COPIES: usize = 1_000;

/// Aliases by namespace and host.
type Aliases = BTreeMap<[String; 2], Vec<String>>;

/// Adds the rules for aliases. `classless` Ingresses define none, but their guards must cover them.
pub fn expand(builder: &mut Builder, ours: &mut [Object], classless: &mut [Object]) {
    let aliases = assign(builder, ours, classless);
    for ingress in ours.iter_mut().chain(classless).filter(|_| !aliases.is_empty()) {
        let mut copies = Vec::new();
        for rule in items(&ingress.spec()["rules"]) {
            let names = aliases.get(&[ingress.namespace(), text(&rule["host"])].map(str::to_owned));
            copies.extend(names.into_iter().flatten().map(|name| {
                let mut copy = rule.clone();
                (copy["host"], copy[ALIAS_FIELD]) = (name.as_str().into(), text(&rule["host"]).into());
                copy
            }));
        }
        if let Some(Value::Array(rules)) = ingress.value.pointer_mut("/spec/rules") {
            rules.extend(copies);
        }
    }
}

/// Gives each alias to the first host of the oldest Ingress that names it, unless it is a host itself.
fn assign(builder: &mut Builder, ours: &[Object], classless: &[Object]) -> Aliases {
    let wanted = ours.iter().map(|ingress| (ingress, annotations::aliases(&mut Parser::new(ingress))));
    let wanted: Vec<_> = wanted.filter(|(_, names)| !names.is_empty()).collect();
    let (mut aliases, mut given, mut sizes) = (Aliases::new(), BTreeMap::new(), BTreeMap::new());
    for ingress in ours.iter().chain(classless).filter(|_| !wanted.is_empty()) {
        ingress_paths(ingress).iter().for_each(|it| *sizes.entry((ingress.namespace(), it.host)).or_insert(0) += 1);
    }
    let hosts: BTreeSet<_> = ours.iter().filter(|_| !wanted.is_empty()).flat_map(own_hosts).collect();
    for (ingress, names) in wanted {
        let own = own_hosts(ingress);
        let Some(place) = own.iter().find(|host| !host.is_empty()).map(|host| (ingress.namespace(), *host)) else {
            continue;
        };
        let list = aliases.entry([place.0, place.1].map(str::to_owned)).or_default();
        for name in names.into_iter().filter(|name| !own.contains(&name.as_str())) {
            let why = match given.get(&name) {
                Some(other) if *other == place => continue,
                Some(_) => "it is an alias of another host".into(),
                None if hosts.contains(name.as_str()) => "an Ingress has rules for it".into(),
                None if (list.len() + 1) * sizes[&place] > MAX_COPIES => format!("aliases may add {MAX_COPIES} paths"),
                None => {
                    given.insert(name.clone(), place);
                    list.push(name);
                    continue;
                }
            };
            builder.warn(ingress, "InvalidAnnotation", format!("the server-alias {name:?} is skipped: {why}"));
        }
    }
    aliases
}
