//! The catalog of CRDs: resolves name conflicts between them and determines which are served.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use skein_base::order::Order as _;

use crate::kinds::{KINDS, Kind};

use super::definition::Definition;
use super::version::Version;

/// The set of served CRDs.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Served CRDs by group and plural name.
    served: BTreeMap<(String, String), Arc<Definition>>,
}

/// A name that a CRD requests but another CRD already uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameConflict {
    /// The conflicting field: `Plural`, `Singular`, `ShortNames`, `Kind` or `ListKind`.
    pub field: &'static str,
    /// The conflicting name.
    pub name: String,
}

impl Catalog {
    /// Builds the catalog. The order of `definitions` does not affect the result.
    pub fn of(definitions: impl IntoIterator<Item = Arc<Definition>>) -> Self {
        let mut all: Vec<_> = definitions.into_iter().filter(|d| !is_builtin(&d.group)).collect();
        all.order_by(|a, b| a.seniority().cmp(&b.seniority()));
        let mut catalog = Self::default();
        for definition in all {
            if catalog.name_conflicts(&definition).is_empty() {
                catalog.served.insert((definition.group.clone(), definition.plural.clone()), definition);
            }
        }
        catalog
    }

    /// Returns the names requested by `definition` that other served CRDs already use.
    pub fn name_conflicts(&self, definition: &Definition) -> Vec<NameConflict> {
        let others = || self.of_group(&definition.group).filter(|other| other.name != definition.name);
        let resources: BTreeSet<&str> = others().flat_map(|other| other.resource_names()).collect();
        let kinds: BTreeSet<&str> = others().flat_map(|other| [&*other.kind, &*other.list_kind]).collect();
        let conflict = |field, name: &str| NameConflict { field, name: name.to_owned() };
        let mut found = Vec::new();
        for (field, name) in [("Plural", &definition.plural), ("Singular", &definition.singular)] {
            found.extend(resources.contains(&**name).then(|| conflict(field, name)));
        }
        let short = definition.short_names.iter().filter(|name| resources.contains(&***name));
        found.extend(short.map(|name| conflict("ShortNames", name)));
        for (field, name) in [("Kind", &definition.kind), ("ListKind", &definition.list_kind)] {
            found.extend(kinds.contains(&**name).then(|| conflict(field, name)));
        }
        found
    }

    fn of_group<'a>(&'a self, group: &'a str) -> impl Iterator<Item = &'a Arc<Definition>> {
        self.served.range((group.to_owned(), String::new())..).take_while(move |((g, _), _)| g == group).map(|(_, d)| d)
    }

    /// Iterates over the served CRDs, ordered by group and plural name.
    pub fn definitions(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.served.values()
    }

    /// Returns the served groups, each with its versions in order of preference.
    pub fn groups(&self) -> BTreeMap<&str, Vec<&str>> {
        let mut groups = BTreeMap::<&str, Vec<&str>>::new();
        for definition in self.served.values() {
            let versions = groups.entry(&definition.group).or_default();
            for version in &definition.versions {
                if !versions.contains(&version.kind.version) {
                    versions.push(version.kind.version);
                }
            }
        }
        groups.retain(|_, versions| !versions.is_empty());
        groups.values_mut().for_each(|versions| versions.order_by(|a, b| super::order::compare(a, b)));
        groups
    }

    /// Finds a served version by the group, version and resource in a URL.
    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Version>> {
        self.served.get(&(group.to_owned(), plural.to_owned()))?.version(version)
    }

    /// Finds the served version that corresponds to `kind`.
    pub fn version(&self, kind: &Kind) -> Option<&Arc<Version>> {
        self.find(kind.group, kind.version, kind.plural)
    }

    /// Iterates over the CRDs served in a group version, each with that version.
    pub fn in_version<'a>(
        &'a self,
        group: &'a str,
        version: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<Definition>, &'a Arc<Version>)> {
        self.of_group(group).filter_map(move |definition| Some((definition, definition.version(version)?)))
    }
}

/// Returns whether `group` is a built-in API group, which CRDs cannot extend.
pub fn is_builtin(group: &str) -> bool {
    KINDS.iter().any(|kind| kind.group == group)
}

/// Returns the status of a CRD with this `spec`: its accepted names and conditions. `since` is the `lastTransitionTime`
/// of each condition.
pub fn status(spec: &Value, conflicts: &[NameConflict], since: &str) -> Value {
    let condition = |kind: &str, holds: bool, reason: &str, message: &str| {
        let status = if holds { "True" } else { "False" };
        json!({"type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": since})
    };
    let (names, established) = match conflicts.last() {
        None => (
            condition("NamesAccepted", true, "NoConflicts", "no conflicts found"),
            condition("Established", true, "InitialNamesAccepted", "the initial names have been accepted"),
        ),
        Some(NameConflict { field, name }) => (
            condition("NamesAccepted", false, &format!("{field}Conflict"), &format!("{name:?} is already in use")),
            condition("Established", false, "NotAccepted", "not all names are accepted"),
        ),
    };
    let versions = spec["versions"].as_array().into_iter().flatten();
    let stored: Vec<&Value> = versions.filter(|v| v["storage"] == true).map(|v| &v["name"]).collect();
    let mut status = json!({"conditions": [names, established], "storedVersions": stored});
    status["acceptedNames"] = accepted_names(&spec["names"], conflicts);
    status
}

/// Returns the requested `names` without those that conflict.
fn accepted_names(names: &Value, conflicts: &[NameConflict]) -> Value {
    let mut accepted = names.as_object().cloned().unwrap_or_default();
    for conflict in conflicts {
        match conflict.field {
            "Plural" => accepted.insert("plural".into(), "".into()),
            "Kind" => accepted.insert("kind".into(), "".into()),
            "Singular" => accepted.remove("singular"),
            "ListKind" => accepted.remove("listKind"),
            _ => accepted.remove("shortNames"),
        };
    }
    accepted.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(name: &str, kind: &str, short: &[&str], created: &str) -> Arc<Definition> {
        let (plural, group) = name.split_once('.').unwrap();
        let crd = json!({"metadata": {"name": name, "creationTimestamp": created}, "spec": {"group": group, "scope": "Namespaced",
            "names": {"plural": plural, "kind": kind, "shortNames": short},
            "versions": [{"name": "v1beta1", "served": true}, {"name": "v1", "served": true, "storage": true}, {"name": "v0", "served": false}]}});
        Arc::new(Definition::of(&crd).unwrap())
    }

    #[test]
    fn older_crd_wins_a_name_conflict() {
        let old = definition("widgets.catalog.example.com", "Widget", &["w"], "2025-01-01T00:00:00Z");
        let new = definition("wodgets.catalog.example.com", "Wodget", &["w"], "2025-01-02T00:00:00Z");
        let other = definition("widgets.other.example.com", "Widget", &["w"], "2025-01-03T00:00:00Z");
        let core = definition("potatoes.apps", "Potato", &[], "2025-01-03T00:00:00Z");
        let catalog = Catalog::of([new.clone(), other, old, core]);
        let served: Vec<_> = catalog.definitions().map(|d| d.name.as_str()).collect();
        assert_eq!(served, ["widgets.catalog.example.com", "widgets.other.example.com"]);
        assert_eq!(catalog.name_conflicts(&new), [NameConflict { field: "ShortNames", name: "w".into() }]);
        assert_eq!(catalog.groups()["other.example.com"], ["v1", "v1beta1"]);
        let v1 = catalog.find("catalog.example.com", "v1", "widgets").unwrap();
        assert_eq!((v1.kind.kind, v1.list_kind.as_str()), ("Widget", "WidgetList"));
        assert!(catalog.find("catalog.example.com", "v0", "widgets").is_none(), "not served");
        assert!(std::ptr::eq(catalog.version(v1.kind).unwrap().kind, v1.kind));
    }

    #[test]
    fn within_a_second_the_first_crd_wins_unless_it_was_refused() {
        let at = |plural: &str, created_micros, is_refused| {
            let crd = definition(&format!("{plural}.second.example.com"), "Gear", &[], "2025-01-01T00:00:00Z");
            Arc::new(Definition { created_micros, is_refused, ..Definition::clone(&crd) })
        };
        let served = |all| Catalog::of(all).definitions().map(|d| d.plural.clone()).collect::<Vec<_>>();
        assert_eq!(served([at("cogs", 2, false), at("gears", 1, false)]), ["gears"]);
        assert_eq!(served([at("cogs", 2, false), at("gears", 1, true)]), ["cogs"]);
    }

    #[test]
    fn status_reports_name_conflicts() {
        let spec = json!({"names": {"plural": "a", "kind": "A"}, "versions": [{"name": "v1", "storage": true}, {"name": "v2"}]});
        let good = status(&spec, &[], "t");
        assert_eq!((&good["acceptedNames"]["kind"], &good["storedVersions"]), (&json!("A"), &json!(["v1"])));
        let all = |status: &Value| -> Vec<String> {
            status["conditions"]
                .as_array()
                .unwrap()
                .iter()
                .map(|c| format!("{}={}", c["type"].as_str().unwrap(), c["status"].as_str().unwrap()))
                .collect()
        };
        assert_eq!(all(&good), ["NamesAccepted=True", "Established=True"]);
        let bad = status(&spec, &[NameConflict { field: "Kind", name: "A".into() }], "t");
        assert_eq!(all(&bad), ["NamesAccepted=False", "Established=False"]);
        assert_eq!(bad["acceptedNames"], json!({"plural": "a", "kind": ""}));
        assert_eq!(bad["conditions"][0]["reason"], "KindConflict");
        assert_eq!(bad["conditions"][0]["message"], "\"A\" is already in use");
    }
}
