//! Objects by what is true of them: one ordered set answers every question of the form "which objects ...".
//!
//! A *facet* is such a truth: an object has this label, names this owner, lies on this node, tells of that object, selects
//! what has this label. It is kept as a hash of 64 bits beside the object's key, 16 bytes however long the texts are. Two
//! facets may share a hash, so who looks something up checks what it finds.
//!
//! Of several labels that all have to be there, the rarest is looked at. The lists of all of them are gone through in step
//! until one ends, so that nothing has to be counted and a label that everything has costs nothing.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use imbl::OrdSet;
use serde_json::Value;

use skein_base::ids::Uid;
use skein_object::{Key, Kind, kinds};

use super::snapshot::Entry;
use super::visits;

/// How far into lists is looked to find the shortest when something is put into one of them.
const ENOUGH: usize = 32;

/// Something that is true of an object.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) enum Facet<'a> {
    /// It has a label.
    Label(&'a str, &'a str),
    /// It names an owner.
    Owner(Uid),
    /// It is bound to a node.
    Node(&'a str),
    /// It is an Event about an object.
    About(Uid),
    /// It names a claim or a volume: see [`ties`].
    Tied(&'a str),
    /// Its selector asks for a label, maybe among others.
    Selects(&'a str, &'a str),
    /// Its selector asks for no certain label.
    SelectsAny,
}

impl Facet<'_> {
    /// Returns the hash that stands for it.
    pub fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        Hash::hash(self, &mut hasher);
        hasher.finish()
    }
}

/// Which objects have which facets.
#[derive(Clone, Debug, Default)]
pub(super) struct Facets(OrdSet<(u64, Arc<Key>)>);

impl Facets {
    /// Notes what is true of an object.
    pub fn add(&mut self, key: &Arc<Key>, entry: &Entry) {
        for hash in own(entry).chain(self.rarest(key, &entry.hooks)) {
            self.0.insert((hash, Arc::clone(key)));
        }
    }

    /// Forgets what was true of an object.
    pub fn remove(&mut self, key: &Arc<Key>, entry: &Entry) {
        for hash in own(entry).chain(entry.hooks.iter().copied()) {
            self.0.remove(&(hash, Arc::clone(key)));
        }
    }

    /// Lists the objects of a kind that have a facet, in key order and in one namespace or (with `None`) in all.
    pub fn of<'a>(
        &'a self,
        facet: u64,
        kind: &'static Kind,
        namespace: Option<&'a str>,
    ) -> impl Iterator<Item = &'a Key> + 'a {
        let within = move |key: &Key| key.kind == kind && namespace.is_none_or(|n| n == key.namespace);
        self.from(facet, Key::new(kind, namespace.unwrap_or_default(), "")).take_while(move |key| within(key))
    }

    /// Lists the objects of all kinds that have a facet.
    pub fn of_any_kind(&self, facet: u64) -> impl Iterator<Item = &Key> {
        let first = kinds::KINDS.iter().min().expect("the table of kinds is not empty");
        self.from(facet, Key::cluster(first, ""))
    }

    /// Lists the objects of a kind that have all of some facets, and others: those that have the rarest of them. `None` if
    /// no facet is given.
    pub fn of_all<'a>(
        &'a self,
        facets: &[u64],
        kind: &'static Kind,
        namespace: Option<&'a str>,
    ) -> Option<Vec<&'a Key>> {
        let mut lists: Vec<_> = facets.iter().map(|facet| (Vec::new(), self.of(*facet, kind, namespace))).collect();
        while !lists.is_empty() {
            for (found, rest) in &mut lists {
                match rest.next() {
                    Some(key) => found.push(key),
                    None => return Some(std::mem::take(found)),
                }
            }
        }
        None
    }

    fn from(&self, facet: u64, first: Key) -> impl Iterator<Item = &Key> {
        let all = self.0.range((facet, Arc::new(first))..).inspect(|_| visits::count());
        all.take_while(move |(hash, _)| *hash == facet).map(|(_, key)| &**key)
    }

    /// Finds the hook at which the fewest objects of the kind and namespace hang, as far as is looked.
    fn rarest(&self, key: &Key, hooks: &[u64]) -> Option<u64> {
        if let [only] = hooks {
            return Some(*only);
        }
        let mut lists: Vec<_> = hooks.iter().map(|hook| self.of(*hook, key.kind, Some(&key.namespace))).collect();
        let ended = (0..ENOUGH).find_map(|_| lists.iter_mut().position(|list| list.next().is_none()));
        hooks.get(ended.unwrap_or_default()).copied()
    }
}

/// What an entry says of the object itself.
fn own(entry: &Entry) -> impl Iterator<Item = u64> {
    let labels = entry.labels.iter().map(|(name, value)| Facet::Label(name, value));
    let owners = entry.owners.iter().map(|owner| Facet::Owner(*owner));
    let node = entry.node.iter().map(|node| Facet::Node(node));
    let ties = entry.ties.iter().map(|name| Facet::Tied(name));
    labels.chain(owners).chain(node).chain(ties).map(|facet| facet.hash())
}

/// Returns the claims that a pod, a volume or a VolumeSnapshot names, or the volume that a claim or an attachment does. A claim or volume
/// that has no partner yet has the empty name.
pub(super) fn ties(key: &Key, spec: &Value) -> Box<[String]> {
    let name = match (key.kind.group, key.kind.plural) {
        ("", "pods") => {
            let claim = |volume: &Value| match volume.get("ephemeral") {
                Some(_) => Some(format!("{}-{}", key.name, volume["name"].as_str()?)),
                None => volume["persistentVolumeClaim"]["claimName"].as_str().map(str::to_owned),
            };
            let claims: BTreeSet<_> = spec["volumes"].as_array().into_iter().flatten().filter_map(claim).collect();
            return claims.into_iter().collect();
        }
        ("", "services") if spec["type"] == "LoadBalancer" => &spec["type"],
        ("", "persistentvolumes") => &spec["claimRef"]["name"],
        ("", "persistentvolumeclaims") => &spec["volumeName"],
        ("storage.k8s.io", "volumeattachments") => &spec["source"]["persistentVolumeName"],
        ("snapshot.storage.k8s.io", "volumesnapshots") => &spec["source"]["persistentVolumeClaimName"],
        _ => return Box::default(),
    };
    Box::new([name.as_str().unwrap_or_default().to_owned()])
}

/// Returns the facets of which one is enough to find an object by what it says of others: an Event by what it is about, what
/// has a selector by the labels that this asks for.
pub(super) fn hooks(kind: &Kind, object: &Value) -> Box<[u64]> {
    if *kind == kinds::EVENT {
        let about = object["involvedObject"]["uid"].as_str().and_then(|uid| uid.parse().ok());
        return about.map(|uid| Facet::About(uid).hash()).into_iter().collect();
    }
    let selector = &object["spec"]["selector"];
    if !selector.is_object() {
        return Box::default();
    }
    // A Service's is a map of labels, the others' a structure that may hold one.
    let maps = [selector, &selector["matchLabels"]].into_iter().filter_map(Value::as_object).flatten();
    let plain = maps.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?)));
    let expressions = selector["matchExpressions"].as_array().into_iter().flatten();
    let single = expressions.filter_map(|e| match e["values"].as_array().map(Vec::as_slice) {
        Some([value]) if e["operator"] == "In" => Some((e["key"].as_str()?, value.as_str()?)),
        _ => None,
    });
    let hooks: Box<[u64]> = plain.chain(single).map(|(name, value)| Facet::Selects(name, value).hash()).collect();
    if hooks.is_empty() { Box::new([Facet::SelectsAny.hash()]) } else { hooks }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use serde_json::json;

    use skein_base::ids::Revision;
    use skein_object::Selector;

    use crate::store::{Snapshot, visits};

    use super::*;

    fn show(view: &mut Snapshot, kind: &'static Kind, name: &str, object: Option<Value>) {
        let revision = Revision(view.revision().0 + 1);
        let key = Key::new(kind, "shop", name);
        let entry = object.map(|mut object| {
            if object["metadata"]["uid"].is_null() {
                object["metadata"]["uid"] = json!(Uid::derived(&[key.to_string().as_bytes()]));
            }
            Arc::new(Entry::of(key.clone(), revision, &object))
        });
        view.show(&key, entry, revision);
    }

    /// Some of three labels, each with one of two values.
    fn labels(random: &mut StdRng) -> Value {
        let mut labels = json!({});
        for name in ["a", "b", "c"] {
            if random.random_bool(0.6) {
                labels[name] = json!(if random.random_bool(0.5) { "1" } else { "2" });
            }
        }
        labels
    }

    fn names<'a>(found: impl IntoIterator<Item = &'a Arc<Entry>>) -> Vec<&'a str> {
        found.into_iter().map(|entry| entry.key.name.as_str()).collect()
    }

    #[test]
    fn what_is_found_is_what_going_through_all_finds() {
        let mut random = StdRng::seed_from_u64(7);
        let mut view = Snapshot::default();
        for _ in 0..1_500 {
            let name = format!("x{}", random.random_range(0..12));
            let (pod, selector) = (labels(&mut random), labels(&mut random));
            let (node, owner) = (random.random_range(0..3), Uid([random.random_range(0..3); 16]));
            let object = json!({"metadata": {"labels": pod, "ownerReferences": [{"uid": owner, "controller": node == 1}]},
                "spec": {"nodeName": format!("n{node}")}});
            match random.random_range(0..6) {
                0 => show(&mut view, &kinds::POD, &name, None),
                1 => show(&mut view, &kinds::SERVICE, &name, None),
                2 | 3 => show(&mut view, &kinds::POD, &name, Some(object)),
                4 => show(&mut view, &kinds::SERVICE, &name, Some(json!({"spec": {"selector": selector}}))),
                _ => {
                    let selector = json!({"matchLabels": selector, "matchExpressions": [{"key": "b", "operator": "In", "values": ["1"]}]});
                    show(&mut view, &kinds::SERVICE, &name, Some(json!({"spec": {"selector": selector}})));
                }
            }
            let pods: Vec<_> = view.list(&kinds::POD, None).collect();
            let all = |is: &dyn Fn(&Entry) -> bool| names(pods.iter().copied().filter(|pod| is(pod)));
            assert_eq!(names(view.on_node("n1")), all(&|pod| pod.node.as_deref() == Some("n1")));
            assert_eq!(names(view.owned_by(owner)), all(&|pod| pod.owners.contains(&owner)));
            assert_eq!(names(view.controlled_by(owner, &kinds::POD)), all(&|pod| pod.controller == Some(owner)));
            for text in ["a=1", "a=1,b=2", "b in (1),c", "a in (1,2)", "!c", ""] {
                let selector: Selector = text.parse().unwrap();
                let found = names(view.selected(&kinds::POD, Some("shop"), &selector));
                assert_eq!(found, all(&|pod| selector.matches(&pod.labels)), "{text}");
            }
            for pod in &pods {
                let near = names(view.selecting(&kinds::SERVICE, "shop", &pod.labels));
                for service in view.list(&kinds::SERVICE, None) {
                    let selector = service.value()["spec"]["selector"].take();
                    let selector =
                        if selector["matchLabels"].is_null() { json!({"matchLabels": selector}) } else { selector };
                    if Selector::of_object(&selector).unwrap().matches(&pod.labels) {
                        assert!(near.contains(&&*service.key.name), "{selector} selects {:?}", pod.labels);
                    }
                }
            }
        }
        assert!(view.list(&kinds::POD, None).count() > 3);
    }

    #[test]
    fn what_all_have_costs_nothing() {
        let mut view = Snapshot::default();
        for n in 0..500 {
            let labels = json!({"chart": "web", "release": format!("r{n}")});
            show(&mut view, &kinds::POD, &format!("p{n}"), Some(json!({"metadata": {"labels": labels}})));
            show(&mut view, &kinds::SERVICE, &format!("s{n}"), Some(json!({"spec": {"selector": labels}})));
        }
        let before = visits();
        let pod = view.get(&Key::new(&kinds::POD, "shop", "p77")).unwrap();
        // The first was put where all are looked for: nothing was known yet.
        assert_eq!(names(view.selecting(&kinds::SERVICE, "shop", &pod.labels)), ["s0", "s77"]);
        let selector = "chart=web,release=r77".parse().unwrap();
        assert_eq!(names(view.selected(&kinds::POD, None, &selector)), ["p77"]);
        assert!(visits() - before < 20, "{} entries", visits() - before);
    }

    #[test]
    fn events_are_found_by_what_they_are_about() {
        let mut view = Snapshot::default();
        let about = |n: u8| json!({"involvedObject": {"uid": Uid([n; 16])}});
        for n in 0..9 {
            show(&mut view, &kinds::EVENT, &format!("e{n}"), Some(about(n / 3)));
        }
        show(&mut view, &kinds::EVENT, "e4", Some(about(0)));
        assert_eq!(names(view.events_about(Uid([1; 16]))), ["e3", "e5"]);
    }
}
