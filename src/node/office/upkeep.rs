//! What every cluster has: the system namespaces, this node's Node, its lease, the `kubernetes` Service.

use std::time::Duration;

use serde_json::{Value, json};

use skein_base::ids::Uid;
use skein_base::time::{Mono, Now};
use skein_object::time::KubeTime;
use skein_object::{Key, kinds, write};
use skein_state::storage::Deed;
use skein_state::store::class::NODE_LEASES;
use skein_state::store::{Author, Change, Precondition, Store};

use crate::cluster::{Cluster, MESH_ADDRESS};
use crate::host::Machine;
use crate::ledger::Ledger;

use super::securing::Securing;

/// Namespaces that are made if they are not there.
pub const NAMESPACES: [&str; 4] = ["default", NODE_LEASES, "kube-public", "kube-system"];

/// How often they are looked after, and the node's lease renewed, as the kubelet does.
const UPKEEP: Duration = Duration::from_secs(10);

/// How soon it is tried again while something is under way.
const SOON: Duration = Duration::from_millis(100);

/// When what every cluster has is next looked after.
#[derive(Default)]
pub(crate) struct Upkeep {
    next: Mono,
}

impl Upkeep {
    /// Has it looked after with the next tick.
    pub fn soon(&mut self) {
        self.next = Mono::default();
    }

    /// Tells whether it is time.
    pub(super) fn is_due(&self, now: Mono) -> bool {
        now >= self.next
    }

    /// Makes what is missing and renews the leases.
    pub(super) fn run(
        &mut self,
        now: Now,
        ledger: &mut Ledger,
        cluster: &mut Cluster,
        machine: &Machine,
        securing: &mut Securing,
    ) {
        self.next = now.mono + UPKEEP;
        cluster.show_leader(now, ledger);
        let me = ledger.store.node_id();
        if cluster.peers.members.removal(&me).is_some() {
            return;
        }
        if !may_found(&ledger.store, cluster) || cluster.peers.is_too_old(&ledger.store) {
            // The first exchange brings what the cluster has.
            self.next = now.mono + SOON;
            return;
        }
        let is_trusted = ledger.petitions.is_none();
        for name in NAMESPACES.into_iter().filter(|_| is_trusted) {
            ensure(now, ledger, &Key::cluster(&kinds::NAMESPACE, name), securing.first_labels(name));
        }
        let node = machine.node_object(ledger.store.node_id(), &ledger.name);
        let key = Key::cluster(&kinds::NODE, &ledger.name);
        ensure(now, ledger, &key, node);
        if is_trusted {
            ensure(now, ledger, &Key::new(&kinds::SERVICE, "default", "kubernetes"), machine.api_service());
        }
        let told = say_where_the_mesh_is(now, ledger, machine);
        let knows = cluster.leading.leader(ledger.store.node_id()).is_some() && !cluster.is_anyone_returning();
        if securing.raise_default(now, ledger, knows) || !told {
            self.next = now.mono + SOON;
        }
        for member in cluster.peers.here(ledger.store.node_id()) {
            renew_lease(now, &mut ledger.store, &member.name);
        }
    }
}

/// Whether this node may make what every cluster has: its founder may, and who has seen that it is there.
fn may_found(store: &Store, cluster: &Cluster) -> bool {
    let sole = cluster.peers.members.iter().all(|member| member.id == store.node_id());
    sole || store.snapshot().get(&Key::cluster(&kinds::NAMESPACE, "default")).is_some()
}

/// Keeps the annotation by which other members find this node. Returns whether it is as it should be, or about to.
fn say_where_the_mesh_is(now: Now, ledger: &mut Ledger, machine: &Machine) -> bool {
    let key = Key::cluster(&kinds::NODE, &ledger.name);
    let Some(entry) = ledger.store.snapshot().get(&key) else { return true };
    // While the host has no address of its own, the last one is the best guess.
    let Some(place) = machine.mesh_address() else { return true };
    let mut object = entry.value();
    if object["metadata"]["annotations"][MESH_ADDRESS] == place.as_str() {
        return true;
    }
    object["metadata"]["annotations"][MESH_ADDRESS] = place.into();
    let change = Change::Update { key: key.clone(), object, when: Precondition::same(entry) };
    let told = ledger.write(now, Author::Client, change);
    if let Err(rejected) = &told {
        // A write to it is under way: the next look will tell.
        tracing::debug!(%key, %rejected, "not told yet where the mesh is");
    }
    told.is_ok()
}

fn ensure(now: Now, ledger: &mut Ledger, key: &Key, mut object: Value) {
    if ledger.store.snapshot().get(key).is_some() {
        return;
    }
    object["apiVersion"] = key.kind.api_version().into();
    object["kind"] = key.kind.kind.into();
    object["metadata"]["name"] = key.name.clone().into();
    let written = match write::create_value(key.kind, &key.namespace, object) {
        Ok(written) => written,
        Err(error) => return tracing::error!(%key, %error, "cannot be made"),
    };
    let change = Change::Create { key: key.clone(), object: written.object };
    if let Err(rejected) = ledger.write(now, Author::Leader, change) {
        // Under way already, or its namespace is: the next look will tell.
        tracing::debug!(%key, %rejected, "not made yet");
    }
}

fn renew_lease(now: Now, store: &mut Store, name: &str) {
    let node = store.snapshot().get(&Key::cluster(&kinds::NODE, name));
    // After `kubectl delete node` only the lease shows that the machine with a volume is alive.
    if node.is_none() && Deed::of_node(store.snapshot(), name).next().is_none() {
        return;
    }
    let mut lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {
            "name": name, "namespace": NODE_LEASES,
            "uid": Uid::derived(&[b"lease", node.map_or(name.as_bytes(), |node| &node.uid.0[..])]),
            "creationTimestamp": node.map_or_else(|| now.wall.to_string().into(), |node| node.value()["metadata"]["creationTimestamp"].take()),
        },
        "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": now.wall.micro_time()},
    });
    if let Some(node) = node {
        lease["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.uid}]);
    }
    store.project(now, &Key::new(&kinds::LEASE, NODE_LEASES, name), Some(lease));
}
