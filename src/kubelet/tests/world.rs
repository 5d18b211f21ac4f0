//! Fixtures for the kubelet tests: a clock, a configuration and snapshots of test objects.

use std::sync::Arc;
use std::time::Duration;

use ed25519_dalek::SigningKey;
use serde_json::{Value, json};

use skein_auth::trust::Issuer;
use skein_base::ids::{Revision, Uid};
use skein_base::time::{Mono, Now, Wall};
use skein_object::Key;
use skein_state::store::{Entry, Snapshot};

use crate::action::DnsSpec;
use crate::{Config, Machine, Options};

/// Returns the time `secs` after the start of the test.
pub fn at(secs: u64) -> Now {
    at_offset(Duration::from_secs(secs))
}

/// Returns the time `after` the start of the test.
pub fn at_offset(after: Duration) -> Now {
    Now { mono: Mono(Duration::from_secs(1_000_000) + after), wall: Wall::from_secs(1_763_882_730) + after }
}

pub fn config() -> Config {
    Config {
        node: "n1".into(),
        pod_range: "10.240.1.0/24".parse().unwrap(),
        host_address: [192, 0, 2, 1].into(),
        dns: [10, 96, 0, 10].into(),
        cluster_domain: "cluster.local".into(),
        upstream_dns: DnsSpec { servers: vec!["192.0.2.53".into()], searches: vec!["lan".into()], options: vec![] },
        max_pods: 110,
        level: skein_base::features::FIRST_LEVEL,
        version: "v1.37.0+skein".into(),
        port: 6443,
        machine: Machine::default(),
        issuer: Some(Issuer::new(SigningKey::from_bytes(&[1; 32]))),
        options: Options::default(),
    }
}

/// Returns a snapshot that contains `objects`.
pub fn view(objects: &[Value]) -> Snapshot {
    let mut view = Snapshot::starting_at(Revision(1));
    for object in objects {
        insert(&mut view, object.clone());
    }
    view
}

/// Adds `object` to the snapshot, assigning a UID and a revision.
pub fn insert(view: &mut Snapshot, mut object: Value) {
    let key = Key::of(&object).expect("a test names its objects");
    let revision = view.revision().next();
    let meta = &mut object["metadata"];
    meta["resourceVersion"] = json!(revision.to_string());
    if meta["uid"].is_null() {
        meta["uid"] = json!(uid(&key));
    }
    let entry = Arc::new(Entry::of(key.clone(), revision, &object));
    view.publish(&key, Some(entry), revision);
}

/// Returns the UID assigned to the object with this key.
pub fn uid(key: &Key) -> Uid {
    Uid::derived(&[key.to_string().as_bytes()])
}
