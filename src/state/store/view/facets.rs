//! The snapshot's secondary index. A single ordered set serves all lookups other than by key or uid.
//!
//! A *facet* is an indexed property of an object: a label, an owner, a node, the subject of an Event, or a label that
//! its selector requires. It is stored as a 64-bit hash next to the object's key, 16 bytes however long the strings
//! are. Two facets may share a hash, so callers must check the results.
//!
//! A query for several labels uses the rarest one. The lists for all labels are walked in lockstep until one ends, so
//! no counts are needed and a label that every object has costs nothing.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use imbl::OrdSet;
use serde_json::Value;

use skein_base::ids::Uid;
use skein_object::{Key, Kind, kinds};

use super::entry::Entry;
use super::visits;

/// Maximum number of entries scanned per list when choosing the shortest list for an insert.
const MAX_SCAN: usize = 32;

/// An indexed property of an object.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) enum Facet<'a> {
    /// The object has this label.
    Label(&'a str, &'a str),
    /// The object has this owner.
    Owner(Uid),
    /// The object is bound to this node.
    Node(&'a str),
    /// The object is an Event about this uid.
    About(Uid),
    /// The object refers to this claim or volume; see [`ties`].
    Tied(&'a str),
    /// The object's selector requires this label, possibly among others.
    Selects(&'a str, &'a str),
    /// The object's selector requires no specific label value.
    SelectsAny,
    /// The object is a pod with an anti-affinity to other pods.
    Repels,
}

impl Facet<'_> {
    /// Returns the facet's hash.
    pub fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        Hash::hash(self, &mut hasher);
        hasher.finish()
    }
}

/// The index from facet hashes to object keys.
#[derive(Clone, Debug, Default)]
pub(super) struct Facets(OrdSet<(u64, Arc<Key>)>);

impl Facets {
    /// Indexes an object.
    pub fn add(&mut self, key: &Arc<Key>, entry: &Entry) {
        for hash in own(entry).chain(self.rarest(key, &entry.hooks)) {
            self.0.insert((hash, Arc::clone(key)));
        }
    }

    /// Removes an object from the index.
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

    /// Lists candidates for the objects of a kind that have all `facets`: those with the rarest one. Returns `None` if
    /// `facets` is empty.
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

    /// Returns the one of `hooks` that the fewest objects of this kind and namespace have, scanning at most `MAX_SCAN`
    /// entries each.
    fn rarest(&self, key: &Key, hooks: &[u64]) -> Option<u64> {
        if let [only] = hooks {
            return Some(*only);
        }
        let mut lists: Vec<_> = hooks.iter().map(|hook| self.of(*hook, key.kind, Some(&key.namespace))).collect();
        let ended = (0..MAX_SCAN).find_map(|_| lists.iter_mut().position(|list| list.next().is_none()));
        hooks.get(ended.unwrap_or_default()).copied()
    }
}

/// Returns the hashes of the facets that describe the object itself.
fn own(entry: &Entry) -> impl Iterator<Item = u64> {
    let labels = entry.labels.iter().map(|(name, value)| Facet::Label(name, value));
    let owners = entry.owners.iter().map(|owner| Facet::Owner(*owner));
    let node = entry.node.iter().map(|node| Facet::Node(node));
    let ties = entry.ties.iter().map(|name| Facet::Tied(name));
    labels.chain(owners).chain(node).chain(ties).map(|facet| facet.hash())
}

/// Returns the claims that a pod, volume or VolumeSnapshot refers to, or the volume that a claim or attachment refers
/// to. An unbound claim or volume yields the empty name, and a LoadBalancer Service yields its type.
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

/// Returns the facets through which an object refers to others: an Event's subject, a pod's anti-affinity, or the labels
/// that a selector requires. Indexing any one of them is enough to find the object.
pub(super) fn hooks(kind: &Kind, object: &Value) -> Box<[u64]> {
    if *kind == kinds::EVENT {
        let about = object["involvedObject"]["uid"].as_str().and_then(|uid| uid.parse().ok());
        return about.map(|uid| Facet::About(uid).hash()).into_iter().collect();
    }
    if *kind == kinds::POD && object["spec"]["affinity"]["podAntiAffinity"].is_object() {
        return Box::new([Facet::Repels.hash()]);
    }
    let selector = &object["spec"]["selector"];
    if !selector.is_object() {
        return Box::default();
    }
    // A Service's selector is a label map. Other kinds use a `LabelSelector`, which may contain one.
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

    fn publish(view: &mut Snapshot, kind: &'static Kind, name: &str, object: Option<Value>) {
        let revision = Revision(view.revision().0 + 1);
        let key = Key::new(kind, "shop", name);
        let entry = object.map(|mut object| {
            if object["metadata"]["uid"].is_null() {
                object["metadata"]["uid"] = json!(Uid::derived(&[key.to_string().as_bytes()]));
            }
            Arc::new(Entry::of(key.clone(), revision, &object))
        });
        view.publish(&key, entry, revision);
    }

    /// Returns a random subset of three labels, each with one of two values.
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
    fn index_lookups_match_full_scan() {
        let mut random = StdRng::seed_from_u64(7);
        let mut view = Snapshot::default();
        for _ in 0..1_500 {
            let name = format!("x{}", random.random_range(0..12));
            let (pod, selector) = (labels(&mut random), labels(&mut random));
            let (node, owner) = (random.random_range(0..3), Uid([random.random_range(0..3); 16]));
            let object = json!({"metadata": {"labels": pod, "ownerReferences": [{"uid": owner, "controller": node == 1}]},
                "spec": {"nodeName": format!("n{node}")}});
            match random.random_range(0..6) {
                0 => publish(&mut view, &kinds::POD, &name, None),
                1 => publish(&mut view, &kinds::SERVICE, &name, None),
                2 | 3 => publish(&mut view, &kinds::POD, &name, Some(object)),
                4 => publish(&mut view, &kinds::SERVICE, &name, Some(json!({"spec": {"selector": selector}}))),
                _ => {
                    let selector = json!({"matchLabels": selector, "matchExpressions": [{"key": "b", "operator": "In", "values": ["1"]}]});
                    publish(&mut view, &kinds::SERVICE, &name, Some(json!({"spec": {"selector": selector}})));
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
    fn common_label_adds_no_cost() {
        let mut view = Snapshot::default();
        for n in 0..500 {
            let labels = json!({"chart": "web", "release": format!("r{n}")});
            publish(&mut view, &kinds::POD, &format!("p{n}"), Some(json!({"metadata": {"labels": labels}})));
            publish(&mut view, &kinds::SERVICE, &format!("s{n}"), Some(json!({"spec": {"selector": labels}})));
        }
        let before = visits();
        let pod = view.get(&Key::new(&kinds::POD, "shop", "p77")).unwrap();
        // s0 was indexed under the common label, because the index was still empty then.
        assert_eq!(names(view.selecting(&kinds::SERVICE, "shop", &pod.labels)), ["s0", "s77"]);
        let selector = "chart=web,release=r77".parse().unwrap();
        assert_eq!(names(view.selected(&kinds::POD, None, &selector)), ["p77"]);
        assert!(visits() - before < 20, "{} entries", visits() - before);
    }

    #[test]
    fn pods_are_found_by_their_anti_affinity_while_they_have_it() {
        let mut view = Snapshot::default();
        let with = |rule: &str| Some(json!({"spec": {"affinity": {rule: {}}}}));
        for name in ["a", "b", "c"] {
            publish(&mut view, &kinds::POD, name, with("podAntiAffinity"));
        }
        publish(&mut view, &kinds::POD, "b", with("podAffinity"));
        publish(&mut view, &kinds::POD, "c", None);
        assert_eq!(names(view.repelling()), ["a"]);
    }

    #[test]
    fn events_are_found_by_involved_object() {
        let mut view = Snapshot::default();
        let about = |n: u8| json!({"involvedObject": {"uid": Uid([n; 16])}});
        for n in 0..9 {
            publish(&mut view, &kinds::EVENT, &format!("e{n}"), Some(about(n / 3)));
        }
        publish(&mut view, &kinds::EVENT, "e4", Some(about(0)));
        assert_eq!(names(view.events_about(Uid([1; 16]))), ["e3", "e5"]);
    }
}
