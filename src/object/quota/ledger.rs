//! What is being made in a namespace with quotas, and what other nodes may not have heard of yet.
//!
//! It is an annotation of a Lease, so a majority decides on it, one write after the other: of two nodes that make something at once
//! the second finds the first one's charge. A charge counts while the object that it is for is not shown where somebody looks, and
//! for [`HELD_FOR`] at most: then it is shown everywhere, or was never made.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use k8s_openapi::apimachinery::pkg::api::resource;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_base::time::Wall;

use crate::fit::{Resources, amounts};
use crate::{Key, kinds};

use super::{Class, Cost};

/// For how long a charge counts for something that is not shown, by the clock of whoever sees it. Members that hear each other
/// have what one of them wrote within a fraction of a second.
pub const HELD_FOR: Duration = Duration::from_secs(10);
/// For how many seconds it may count for whoever sees it for the first time. Clocks may differ by less.
const OLDEST: i64 = 300;
/// Most characters of it. A Lease has room for 16 KiB.
const ROOM: usize = 12 << 10;
/// The annotation.
const CHARGES: &str = "skein.dev/charges";
/// How many characters a uid is written in.
const UID: usize = 22;

/// What something takes that is being made, or grows.
#[derive(Clone, Debug, PartialEq)]
pub struct Charge {
    /// The uid of the object, also of one that is not there yet.
    pub uid: Uid,
    /// Where the object is to be, if its uid is the store's to give: then `uid` is that of the charge.
    pub key: Option<Key>,
    /// When it was written down.
    pub at: Wall,
    /// What it takes; of something that grows, all that it takes then.
    pub cost: Cost,
    /// Whether the object was there before.
    pub grows: bool,
}

impl Charge {
    /// Returns what is to be counted for it where the object looks so, or is not shown.
    pub fn open(&self, shown: Option<&Cost>) -> Option<Resources> {
        match (self.grows, shown) {
            (false, None) => Some(self.cost.takes.clone()),
            (true, Some(shown)) => Some(self.cost.beyond(shown)),
            _ => None,
        }
    }
}

/// Charges that are alike.
#[derive(Serialize, Deserialize)]
struct Alike {
    at: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    class: Option<Class>,
    takes: BTreeMap<String, resource::Quantity>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    grows: bool,
    /// Version, kind and name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    named: Option<[String; 3]>,
    of: String,
}

/// All charges of a namespace.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ledger(pub Vec<Charge>);

/// Returns where the ledger of a namespace is.
pub fn ledger_of(namespace: &str) -> Key {
    Key::new(&kinds::LEASE, namespace, "skein-resource-quotas")
}

impl Ledger {
    /// Reads the charges that may still count.
    pub fn of(lease: &Value, now: Wall) -> Self {
        let text = lease["metadata"]["annotations"][CHARGES].as_str().unwrap_or_default();
        let all: Vec<Alike> = serde_json::from_str(text).unwrap_or_default();
        let counts = |at: i64| (seconds(now) - at).abs() <= OLDEST;
        let home = lease["metadata"]["namespace"].as_str().unwrap_or_default();
        Self(all.into_iter().filter(|alike| counts(alike.at)).flat_map(|alike| charges(&alike, home)).collect())
    }

    /// Writes them down; `None` if they are too many.
    fn text(&self) -> Option<String> {
        let mut all: Vec<Alike> = Vec::new();
        for charge in &self.0 {
            let at = seconds(charge.at);
            let takes = charge.cost.takes.iter().map(|(name, amount)| (name.clone(), (*amount).into())).collect();
            let name = |key: &Key| [key.kind.api_version(), key.kind.kind.into(), key.name.clone()];
            let named = charge.key.as_ref().map(name);
            let class = charge.cost.class.clone();
            let new = Alike { at, class, takes, grows: charge.grows, named, of: String::new() };
            let is_like = |old: &Alike| {
                (old.at, &old.class, &old.takes, old.grows) == (new.at, &new.class, &new.takes, new.grows)
                    && old.named == new.named
            };
            let place = all.iter().position(is_like).unwrap_or_else(|| {
                all.push(new);
                all.len() - 1
            });
            all[place].of += &BASE64.encode(charge.uid.0);
        }
        serde_json::to_string(&all).ok().filter(|text| text.len() <= ROOM)
    }

    /// Makes the Lease that holds them; `lease` is as it is now, if it is, and `quotas` are what it is there for. `None` if they are
    /// too many for one.
    pub fn written(&self, at: &Key, lease: Option<Value>, quotas: &[(String, Uid)]) -> Option<Value> {
        let mut lease = lease.unwrap_or_else(|| {
            json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": {},
                "metadata": {"name": at.name, "namespace": at.namespace}})
        });
        if !lease["metadata"]["annotations"].is_object() {
            lease["metadata"]["annotations"] = json!({});
        }
        lease["metadata"]["annotations"][CHARGES] = self.text()?.into();
        let owner = |(name, uid): &(String, Uid)| json!({"apiVersion": "v1", "kind": "ResourceQuota", "name": name, "uid": uid});
        // One is enough to keep it, and the rest may be many.
        lease["metadata"]["ownerReferences"] = quotas.iter().take(8).map(owner).collect();
        Some(lease)
    }
}

fn seconds(at: Wall) -> i64 {
    at.0.div_euclid(1_000_000)
}

fn charges(alike: &Alike, home: &str) -> Vec<Charge> {
    let takes = amounts(Some(&alike.takes));
    let uid = |text: &[u8]| BASE64.decode(text).ok()?.try_into().ok().map(Uid);
    let uids = alike.of.as_bytes().chunks(UID).filter_map(uid);
    let key = |[version, kind, name]: &[String; 3]| {
        kinds::by_api_version(version, kind).map(|kind| Key::new(kind, home, name.as_str()))
    };
    let key = alike.named.as_ref().and_then(key);
    let charge = |uid| Charge {
        uid,
        key: key.clone(),
        at: Wall::from_secs(alike.at),
        cost: Cost { class: alike.class.clone(), takes: takes.clone() },
        grows: alike.grows,
    };
    uids.map(charge).collect()
}
