//! A writable copy of a Snapshot. It follows the store's write semantics, but has no documents, records or disk.

#![allow(clippy::result_large_err, reason = "the store's own error type")]

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use skein_base::ids::{Revision, Uid};
use skein_base::time::{Mono, Now, Wall};
use skein_object::typed::{Metadata, Object, Pod, Service, ServiceSpec};
use skein_object::{Key, Kind, defaults, kinds};
use skein_state::storage::protect;
use skein_state::store::{
    Change, Committed, DeleteOptions, Entry, MAX_OBJECT_BYTES, Precondition, Propagation, Rejected, Snapshot,
    WatchEvent, class,
};

/// The distance between two revisions. The bits below it hold the node's tag.
const REVISION_STEP: u64 = 1 << 16;
/// Maximum total size of the object versions that one simulation writes, in bytes.
pub const MAX_WRITTEN_BYTES: usize = 64 << 20;
/// The ports that a Service may request on the nodes.
const NODE_PORTS: RangeInclusive<u64> = 30_000..=32_767;
/// The metadata that an update cannot change.
const SERVER_FIELDS: [&str; 9] = [
    "name",
    "namespace",
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "managedFields",
];

/// The state of a simulated cluster.
#[derive(Debug)]
pub struct Sandbox {
    view: Snapshot,
    /// The virtual time. Its monotonic part starts at zero.
    pub(super) now: Now,
    /// Whether Leases can be written.
    has_quorum: bool,
    /// The changes that the simulation has not reacted to yet.
    pub(super) events: Vec<Arc<WatchEvent>>,
    /// The keys of all changed objects.
    pub(super) touched: BTreeSet<Key>,
    /// The total size of the published object versions, which the watch history may keep.
    written_bytes: usize,
}

impl Sandbox {
    pub(super) fn new(view: Snapshot, wall: Wall, has_quorum: bool) -> Self {
        let now = Now { mono: Mono(Duration::ZERO), wall };
        Self { view, now, has_quorum, events: Vec::new(), touched: BTreeSet::new(), written_bytes: 0 }
    }

    /// Returns the current state.
    pub fn view(&self) -> &Snapshot {
        &self.view
    }

    /// Returns whether the simulation has written more than it may.
    pub(super) fn is_full(&self) -> bool {
        self.written_bytes > MAX_WRITTEN_BYTES
    }

    /// Applies a change and publishes it at once.
    ///
    /// # Errors
    /// The rejection that the store would return.
    pub fn commit(&mut self, change: Change) -> Result<Committed, Rejected> {
        if *change.key().kind == kinds::LEASE && !self.has_quorum {
            return Err(Rejected::NoLeader { key: change.key().clone(), message: "the cluster has no leader".into() });
        }
        match change {
            Change::Create { key, object } => self.create(&key, object),
            Change::Update { key, object, when } | Change::Whole { key, object, when, .. } => {
                let old = self.find(&key, when)?;
                self.check(&key, &object)?;
                let before = old.value();
                let new = updated(old.key.kind, &before, object);
                Ok(self.store(&old, &before, new))
            }
            Change::Status { key, status, when } => {
                let old = self.find(&key, when)?;
                Ok(self.set_status(&old, status))
            }
            Change::Bind { key, when, node } => {
                let old = self.find(&key, when)?;
                Ok(self.bind(&old, node))
            }
            Change::Delete { key, options } => {
                let old = self.find(&key, options.when)?;
                Ok(self.delete(&old, options))
            }
            Change::Remove { key, when } => {
                let old = self.find(&key, when)?;
                Ok(self.remove(&old))
            }
        }
    }

    /// Changes any field of the current object `old`.
    pub(super) fn edit(&mut self, old: &Arc<Entry>, edit: impl FnOnce(&mut Value)) -> Committed {
        let before = old.value();
        let mut object = before.clone();
        edit(&mut object);
        self.store(old, &before, object)
    }

    /// Replaces the status of the current object `old`.
    pub(super) fn set_status(&mut self, old: &Arc<Entry>, status: Value) -> Committed {
        self.edit(old, |object| object["status"] = status)
    }

    /// Assigns the current object `pod` to a node.
    pub(super) fn bind(&mut self, pod: &Arc<Entry>, node: String) -> Committed {
        self.edit(pod, |object| object["spec"]["nodeName"] = node.into())
    }

    /// Deletes the current object `old`, or marks it if it has a grace period or finalizers.
    pub(super) fn delete(&mut self, old: &Arc<Entry>, options: DeleteOptions) -> Committed {
        let now = self.now.wall;
        self.edit(old, |object| {
            match options.propagation {
                Some(Propagation::Foreground) => protect(object, "foregroundDeletion"),
                Some(Propagation::Orphan) => protect(object, "orphan"),
                Some(Propagation::Background) | None => {}
            }
            let runs = *old.key.kind == kinds::POD && old.node.is_some() && !old.is_finished();
            let asked = options.grace_seconds.or(Pod::of(object).spec().termination_grace_period_seconds());
            let grace = asked.filter(|_| runs).unwrap_or(0).max(0);
            let earlier = Metadata::of_object(object).deletion_grace_period_seconds();
            let grace = earlier.map_or(grace, |earlier| earlier.min(grace));
            set_metadata(object, "deletionGracePeriodSeconds", grace);
            if !old.terminating {
                let due = now + Duration::from_secs(grace.unsigned_abs().min(3_600));
                set_metadata(object, "deletionTimestamp", due.to_string());
            }
        })
    }

    /// Removes the current object `old` at once.
    pub(super) fn remove(&mut self, old: &Arc<Entry>) -> Committed {
        self.view.set_gone(old.uid, false);
        self.publish(&old.key, None);
        Committed { entry: Arc::clone(old), removed: true }
    }

    fn create(&mut self, key: &Key, mut object: Value) -> Result<Committed, Rejected> {
        self.check_namespace(key)?;
        if self.view.get(key).is_some() {
            return Err(Rejected::AlreadyExists { key: key.clone() });
        }
        self.check(key, &object)?;
        let uid = Uid::derived(&[b"what-if", &self.view.revision().0.to_be_bytes()]);
        if let Some(members) = object.as_object_mut() {
            members.remove("status");
            members.extend(class::initial_status(key.kind).map(|status| ("status".to_owned(), status)));
            if *key.kind == kinds::JOB {
                defaults::generate_selector(members, &key.name, uid);
            }
        }
        set_metadata(&mut object, "uid", uid.to_string());
        set_metadata(&mut object, "creationTimestamp", self.now.wall.to_string());
        if class::has_generation(key.kind) {
            set_metadata(&mut object, "generation", 1);
        }
        Ok(self.put(key, object))
    }

    fn check_namespace(&self, key: &Key) -> Result<(), Rejected> {
        let (key, namespace) = (key.clone(), key.namespace.clone());
        match self.view.get(&Key::cluster(&kinds::NAMESPACE, &*namespace)) {
            _ if !key.kind.namespaced => Ok(()),
            None => Err(Rejected::NoNamespace { key, namespace }),
            Some(found) if found.terminating => Err(Rejected::NamespaceTerminating { key, namespace }),
            Some(_) => Ok(()),
        }
    }

    /// Checks the size of an object, and the address and ports that a Service requests.
    fn check(&self, key: &Key, object: &Value) -> Result<(), Rejected> {
        let invalid = |field: String, value: String, message: &str| {
            Err(Rejected::Invalid { key: key.clone(), field, value, message: message.into() })
        };
        if *key.kind != kinds::POD && object.to_string().len() > MAX_OBJECT_BYTES {
            let message = format!("is too large: at most {MAX_OBJECT_BYTES} bytes can be stored");
            return invalid("metadata".into(), key.name.clone(), &message);
        }
        if *key.kind != kinds::SERVICE {
            return Ok(());
        }
        let spec = Service::of(object).spec();
        if let Some(ip) = spec.cluster_ip().filter(|ip| !["", "None"].contains(ip)) {
            let address = Value::from(ip);
            if self.is_taken(key, &format!(r#""clusterIP":{address}"#), |other| other.cluster_ip() == Some(ip)) {
                return invalid("spec.clusterIPs".into(), format!("[{address}]"), "provided IP is already allocated");
            }
        }
        for (index, port) in spec.ports().enumerate() {
            let Some(number) = port.node_port().filter(|number| *number != 0) else { continue };
            let has_port = |other: ServiceSpec<'_>| other.ports().any(|port| port.node_port() == Some(number));
            let why = if !NODE_PORTS.contains(&number) {
                "provided port is not in the valid range"
            } else if self.is_taken(key, &format!(r#""nodePort":{number}"#), has_port) {
                "provided port is already allocated"
            } else {
                continue;
            };
            return invalid(format!("spec.ports[{index}].nodePort"), number.to_string(), why);
        }
        Ok(())
    }

    /// Returns whether the spec of another Service `has` something. Only those whose JSON contains `text` are parsed.
    fn is_taken(&self, service: &Key, text: &str, has: impl Fn(ServiceSpec<'_>) -> bool) -> bool {
        let finder = memchr::memmem::Finder::new(text);
        let others = self.view.list(&kinds::SERVICE, None).filter(|other| other.key != *service);
        let mut candidates = others.filter(|other| finder.find(&other.json.get()).is_some());
        candidates.any(|other| has(Service::of(&other.value()).spec()))
    }

    fn find(&self, key: &Key, when: Precondition) -> Result<Arc<Entry>, Rejected> {
        let entry = self.view.get(key).ok_or_else(|| Rejected::NotFound { key: key.clone() })?;
        if when.uid.is_some_and(|uid| uid != entry.uid) || when.revision.is_some_and(|at| at != entry.revision) {
            return Err(Rejected::Stale { key: key.clone() });
        }
        Ok(Arc::clone(entry))
    }

    /// Replaces `old`, which parses to `before`, unless nothing changes. Completes its deletion if nothing holds it any more.
    fn store(&mut self, old: &Arc<Entry>, before: &Value, new: Value) -> Committed {
        let metadata = Metadata::of_object(&new);
        if metadata.deletion_grace_period_seconds() == Some(0) && metadata.finalizers().is_empty() {
            return self.remove(old);
        }
        if new == *before {
            return Committed { entry: Arc::clone(old), removed: false };
        }
        self.put(&old.key, new)
    }

    fn put(&mut self, key: &Key, mut object: Value) -> Committed {
        let revision = self.next_revision();
        set_metadata(&mut object, "resourceVersion", revision.to_string());
        let entry = Arc::new(Entry::of(key.clone(), revision, &object));
        self.publish(key, Some(Arc::clone(&entry)));
        Committed { entry, removed: false }
    }

    fn publish(&mut self, key: &Key, entry: Option<Arc<Entry>>) {
        let revision = self.next_revision();
        self.written_bytes += entry.as_ref().map_or(0, |entry| entry.json.len());
        self.events.extend(self.view.publish(key, entry, revision));
        self.touched.insert(key.clone());
    }

    fn next_revision(&self) -> Revision {
        Revision(self.view.revision().0 + REVISION_STEP)
    }
}

/// Returns `new` with the status and the other fields of `old` that an update cannot change.
fn updated(kind: &Kind, old: &Value, mut new: Value) -> Value {
    let before = Object::of(old);
    keep(old, &mut new, "status");
    for field in SERVER_FIELDS {
        keep(before.metadata().json(), &mut new["metadata"], field);
    }
    if *kind == kinds::POD {
        keep(before.spec(), &mut new["spec"], "nodeName");
    }
    if let Some(generation) = before.metadata().generation().filter(|_| before.spec() != Object::of(&new).spec()) {
        set_metadata(&mut new, "generation", generation.saturating_add(1));
    }
    new
}

fn set_metadata(object: &mut Value, field: &str, value: impl Into<Value>) {
    object["metadata"][field] = value.into();
}

fn keep(old: &Value, new: &mut Value, field: &str) {
    if let Some(members) = new.as_object_mut() {
        members.remove(field);
        members.extend(old.get(field).map(|value| (field.to_owned(), value.clone())));
    }
}
