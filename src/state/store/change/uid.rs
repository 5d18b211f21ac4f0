//! Where uids come from: those of things that two sides may make at once are derived, so that they make one thing.

use serde_json::{Map, Value};

use skein_base::ids::Uid;
use skein_object::cron::SCHEDULED;
use skein_object::{Key, Kind, kinds};

use crate::store::conflicts::displaced;

/// The annotation by which a Node names its member's key.
pub(super) const NODE_ID: &str = "skein.dev/node-id";
/// The label by which a ReplicaSet names its template.
const TEMPLATE_HASH: &str = "pod-template-hash";
/// The ServiceAccount that every namespace has.
const DEFAULT_ACCOUNT: &str = "default";

/// The Service that leads to the API: namespace and name. Every node makes it if it is not there.
const API_SERVICE: (&str, &str) = ("default", "kubernetes");

/// Returns what the uid of an object derives from, `None` for an object whose uid is random.
pub fn origin(key: &Key, intent: &Map<String, Value>, namespace: Option<Uid>) -> Option<Uid> {
    let meta = intent.get("metadata").unwrap_or(&Value::Null);
    let home: &[u8] = namespace.as_ref().map_or(&[], |uid| &uid.0);
    if *key.kind == kinds::NAMESPACE {
        return Some(Uid::derived(&[b"namespace", key.name.as_bytes()]));
    }
    if *key.kind == kinds::SERVICE_ACCOUNT && key.name == DEFAULT_ACCOUNT {
        return Some(Uid::derived(&[b"serviceaccount", home, key.name.as_bytes()]));
    }
    if *key.kind == kinds::SERVICE && (&*key.namespace, &*key.name) == API_SERVICE {
        return Some(Uid::derived(&[b"service", home, key.name.as_bytes()]));
    }
    if let Some(of) = displaced::of_intent(intent) {
        return Some(Uid::derived(&[b"displaced", home, &of.0]));
    }
    if *key.kind == kinds::NODE {
        let id = hex::decode(meta["annotations"][NODE_ID].as_str()?).ok()?;
        return Some(Uid::derived(&[b"node", &id]));
    }
    if *key.kind == kinds::REPLICA_SET {
        let hash = meta["labels"][TEMPLATE_HASH].as_str()?;
        return Some(Uid::derived(&[b"replicaset", &controller(meta)?.0, hash.as_bytes()]));
    }
    if *key.kind == kinds::JOB {
        // A run of a CronJob, whose name says when.
        meta["annotations"][SCHEDULED].as_str()?;
        return Some(Uid::derived(&[b"cronjob", &controller(meta)?.0, key.name.as_bytes()]));
    }
    None
}

fn controller(meta: &Value) -> Option<Uid> {
    let owners = meta["ownerReferences"].as_array()?;
    owners.iter().find(|o| o["controller"] == true)?["uid"].as_str()?.parse().ok()
}

/// Tells whether a new object gets a random uid, which whoever makes it may draw.
pub fn has_random_uid(key: &Key, object: &Value) -> bool {
    object.as_object().is_none_or(|intent| origin(key, intent, None).is_none())
}

/// Tells whether the origin of a kind's objects is their name, so that their highest turn is remembered for ever; else
/// it is their owner, whose uid is never given again.
pub fn is_by_name(kind: &Kind) -> bool {
    *kind != kinds::REPLICA_SET && *kind != kinds::JOB
}

/// Returns the uid of the `turn`th object of an origin.
pub fn of_turn(origin: Uid, turn: u64) -> Uid {
    Uid::derived(&[b"turn", &origin.0, &turn.to_be_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_what_two_sides_may_make_at_once_has_an_origin() {
        let map = |v: Value| v.as_object().cloned().unwrap();
        let none = map(json!({}));
        let home = Some(Uid([1; 16]));
        assert!(origin(&Key::cluster(&kinds::NAMESPACE, "shop"), &none, None).is_some());
        assert!(origin(&Key::new(&kinds::SERVICE_ACCOUNT, "shop", "default"), &none, home).is_some());
        assert!(origin(&Key::new(&kinds::SERVICE_ACCOUNT, "shop", "ci"), &none, home).is_none());
        assert!(origin(&Key::new(&kinds::SERVICE, "default", "kubernetes"), &none, home).is_some());
        assert!(origin(&Key::new(&kinds::SERVICE, "shop", "kubernetes"), &none, home).is_none());
        assert!(origin(&Key::cluster(&kinds::NODE, "n1"), &none, None).is_none());
        let node = map(json!({"metadata": {"annotations": {NODE_ID: "00ff"}}}));
        assert!(origin(&Key::cluster(&kinds::NODE, "n1"), &node, None).is_some());
        let key = Key::new(&kinds::REPLICA_SET, "shop", "web-1");
        let owned = |hash: &str| {
            map(json!({"metadata": {"labels": {TEMPLATE_HASH: hash},
                "ownerReferences": [{"controller": true, "uid": Uid([7; 16])}]}}))
        };
        assert_eq!(origin(&key, &owned("a"), home), origin(&key, &owned("a"), home));
        assert_ne!(origin(&key, &owned("a"), home), origin(&key, &owned("b"), home));
        assert!(origin(&key, &none, home).is_none());
        let run = map(json!({"metadata": {"annotations": {SCHEDULED: "2025-11-23T12:14:00Z"},
            "ownerReferences": [{"controller": true, "uid": Uid([7; 16])}]}}));
        let job = |name: &str| Key::new(&kinds::JOB, "shop", name);
        assert!(origin(&job("tidy-1"), &run, home).is_some());
        assert_ne!(origin(&job("tidy-1"), &run, home), origin(&job("tidy-2"), &run, home));
        assert!(origin(&job("tidy-1"), &none, home).is_none());
    }
}
