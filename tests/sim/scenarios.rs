//! Shared helpers for scenarios with a few hosts.

use std::time::Duration;

use serde_json::{Value, json};

use skein_base::ids::RequestId;
use skein_node::{Input, Request};
use skein_object::{Key, write};
use skein_state::store::Change;

use crate::world::{SimConfig, World};

/// Creates a cluster of `hosts` running hosts, without faults or users.
pub fn world(hosts: usize) -> World {
    let mut world = World::of(1, SimConfig::default(), hosts);
    world.faults_enabled = false;
    pass(&mut world, 20);
    assert!(world.hosts.iter().all(|host| host.node.is_some()));
    world
}

/// Advances the simulation by `seconds`.
pub fn pass(world: &mut World, seconds: u64) {
    world.run_until(world.now + Duration::from_secs(seconds)).expect("invariants hold");
}

/// Submits a change to a host and ignores the response.
pub fn submit_change(world: &mut World, host: usize, change: Change) {
    let request = Request::from(change);
    world.deliver(host, Input::Request { id: RequestId(1 << 40), request }).expect("invariants hold");
}

/// Creates an object on a host.
pub fn create_object(world: &mut World, host: usize, key: &Key, mut object: Value) {
    object["metadata"] = json!({});
    create_with_metadata(world, host, key, object);
}

/// Like [`create_object`], but keeps the labels and annotations.
pub fn create_with_metadata(world: &mut World, host: usize, key: &Key, mut object: Value) {
    object["apiVersion"] = key.kind.api_version().into();
    object["kind"] = key.kind.kind.into();
    (object["metadata"]["name"], object["metadata"]["namespace"]) = (json!(key.name), json!(key.namespace));
    let written = write::create_value(key.kind, &key.namespace, object).expect("valid object");
    submit_change(world, host, Change::Create { key: key.clone(), object: written.object });
}
