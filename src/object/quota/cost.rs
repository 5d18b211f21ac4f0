//! The quota usage of a single object.

use std::time::Duration;

use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, Pod, PodAffinityTerm, PodSpec, ScopedResourceSelectorRequirement, Service,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, from_slice};

use skein_base::order::IntoMap as _;
use skein_base::time::Wall;

use crate::fit::{self, Resources, amounts};
use crate::time::KubeTime;
use crate::{Kind, Quantity, kinds};

/// Separator that follows the storage class in a per-class resource name.
const BY_CLASS: &str = ".storageclass.storage.k8s.io/";
/// The legacy annotation for a claim's storage class.
const OLD_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
/// Kinds that quotas also accept under their legacy names, without `count/`.
const LEGACY_COUNTED: [&str; 4] = ["configmaps", "resourcequotas", "replicationcontrollers", "secrets"];

/// The attributes of a pod that quota scopes select on, and the time until which it counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Class {
    /// Whether the pod has an `activeDeadlineSeconds` (scope `Terminating`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "ends")]
    terminating: bool,
    /// Whether the pod has no CPU or memory requests or limits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    best_effort: bool,
    /// Whether the pod has affinity or anti-affinity to pods in other namespaces.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "crosses")]
    cross_namespace: bool,
    /// The pod's `priorityClassName`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    priority: String,
    /// The time until which the pod counts, if it is being deleted.
    #[serde(skip)]
    pub(super) until: Option<Wall>,
}

impl Class {
    fn of(meta: &ObjectMeta, spec: &PodSpec) -> Self {
        Self {
            until: until(meta),
            terminating: spec.active_deadline_seconds.is_some_and(|seconds| seconds >= 0),
            best_effort: is_best_effort(spec),
            cross_namespace: has_cross_namespace_affinity(spec),
            priority: spec.priority_class_name.clone().unwrap_or_default(),
        }
    }

    /// Returns whether the time for stopping these pods has passed, in which case their node is presumed lost.
    pub(super) fn is_expired(&self, now: Wall) -> bool {
        self.until.is_some_and(|until| until < now)
    }

    /// Returns whether pods of this class match `scope`.
    pub(super) fn is_in(&self, scope: &ScopedResourceSelectorRequirement) -> bool {
        let named = || scope.values.iter().flatten().any(|value| *value == self.priority);
        match (scope.scope_name.as_str(), scope.operator.as_str()) {
            ("Terminating", _) => self.terminating,
            ("NotTerminating", _) => !self.terminating,
            ("BestEffort", _) => self.best_effort,
            ("NotBestEffort", _) => !self.best_effort,
            ("CrossNamespacePodAffinity", _) => self.cross_namespace,
            ("PriorityClass", "In") => !self.priority.is_empty() && named(),
            ("PriorityClass", "NotIn") => self.priority.is_empty() || !named(),
            ("PriorityClass", "Exists") => !self.priority.is_empty(),
            ("PriorityClass", "DoesNotExist") => self.priority.is_empty(),
            _ => false,
        }
    }
}

/// The quota usage of an object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cost {
    /// The pod's class, if the object is a pod.
    pub class: Option<Class>,
    /// Usage by quota resource name.
    pub usage: Resources,
}

impl Cost {
    /// Computes the cost of a parsed object.
    pub fn of(kind: &Kind, object: &Value) -> Self {
        Self::read(kind, &crate::json::write(object))
    }

    /// Computes the cost from an object's serialized JSON. An object that does not fit its kind's schema,
    /// which validation prevents, adds only to the object count.
    pub fn read(kind: &Kind, json: &[u8]) -> Self {
        let mut usage = Resources::new();
        if !is_counted(kind) {
            return Self::default();
        }
        count(&mut usage, &format!("count/{kind}"), 1);
        if kind.group.is_empty() && LEGACY_COUNTED.contains(&kind.plural) {
            count(&mut usage, kind.plural, 1);
        }
        let mut class = None;
        if *kind == kinds::POD {
            class = Some(Class::default());
            if let Ok(pod) = from_slice::<Pod>(json) {
                class = pod.spec.as_ref().map(|spec| Class::of(&pod.metadata, spec));
                of_pod(&mut usage, &pod);
            }
        } else if *kind == kinds::SERVICE {
            of_service(&mut usage, &from_slice(json).unwrap_or_default());
        } else if *kind == kinds::PERSISTENT_VOLUME_CLAIM {
            of_claim(&mut usage, &from_slice(json).unwrap_or_default());
        }
        Self { class, usage }
    }

    /// Returns the cost of storage in a StorageClass that no claim accounts for.
    pub fn of_storage(class: &str, size: Quantity) -> Self {
        let names = ["requests.storage".to_owned(), format!("{class}{BY_CLASS}requests.storage")];
        Self { class: None, usage: names.into_iter().map(|name| (name, size)).into_map() }
    }

    /// Returns the increase in usage over `before`. Decreases are ignored.
    pub fn increase_over(&self, before: &Self) -> Resources {
        let more = self.usage.iter().map(|(name, amount)| {
            let mut more = *amount;
            more -= before.usage.get(name).copied().unwrap_or_default();
            (name.clone(), more)
        });
        more.filter(|(_, more)| !more.is_zero() && !more.is_negative()).into_map()
    }
}

/// Returns whether quotas can limit objects of `kind`. Events are never limited.
pub fn is_counted(kind: &Kind) -> bool {
    kind.namespaced && *kind != kinds::EVENT
}

/// Returns whether an update can change the cost of an object of `kind`. All other objects count as one while they
/// exist.
pub fn may_grow(kind: &Kind) -> bool {
    [&kinds::POD, &kinds::SERVICE, &kinds::PERSISTENT_VOLUME_CLAIM].contains(&kind)
}

fn count(usage: &mut Resources, name: &str, number: usize) {
    usage.insert(name.to_owned(), Quantity::units(i64::try_from(number).unwrap_or(i64::MAX)));
}

/// Adds the usage of a pod. A finished pod counts only toward `count/pods`.
fn of_pod(usage: &mut Resources, pod: &Pod) {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let Some(spec) = pod.spec.as_ref().filter(|_| !matches!(phase, Some("Succeeded" | "Failed"))) else { return };
    count(usage, "pods", 1);
    for (name, amount) in fit::requests(spec) {
        // Extended resources cannot be overcommitted, so only their requests can be limited.
        if !name.contains('/') {
            usage.insert(name.clone(), amount);
        }
        usage.insert(format!("requests.{name}"), amount);
    }
    for (name, amount) in fit::limits(spec) {
        if ["cpu", "memory", "ephemeral-storage"].contains(&name.as_str()) {
            usage.insert(format!("limits.{name}"), amount);
        }
    }
}

fn of_service(usage: &mut Resources, service: &Service) {
    let spec = service.spec.as_ref();
    let ports = || spec.and_then(|spec| spec.ports.as_ref()).into_iter().flatten();
    let kind = spec.and_then(|spec| spec.type_.as_deref()).unwrap_or_default();
    let allocates = spec.and_then(|spec| spec.allocate_load_balancer_node_ports).unwrap_or(true);
    let node_ports = match kind {
        "NodePort" => ports().count(),
        "LoadBalancer" if allocates => ports().count(),
        "LoadBalancer" => ports().filter(|port| port.node_port.is_some_and(|number| number != 0)).count(),
        _ => 0,
    };
    count(usage, "services", 1);
    count(usage, "services.nodeports", node_ports);
    count(usage, "services.loadbalancers", usize::from(kind == "LoadBalancer"));
}

fn of_claim(usage: &mut Resources, claim: &PersistentVolumeClaim) {
    let spec = claim.spec.as_ref();
    let class = claim.metadata.annotations.as_ref().and_then(|annotations| annotations.get(OLD_CLASS));
    let class = class.or_else(|| spec?.storage_class_name.as_ref()).filter(|class| !class.is_empty());
    let requested = amounts(spec.and_then(|spec| spec.resources.as_ref()?.requests.as_ref()));
    // During a volume expansion, or after a failed one, more storage may be allocated than requested.
    let allocated = amounts(claim.status.as_ref().and_then(|status| status.allocated_resources.as_ref()));
    let storage =
        requested.get("storage").map(|requested| allocated.get("storage").copied().unwrap_or_default().max(*requested));
    let storage = storage.map(|size| if size.is_integer() { size } else { Quantity::units(size.value()) });
    count(usage, "persistentvolumeclaims", 1);
    if let Some(storage) = storage {
        usage.insert("requests.storage".into(), storage);
    }
    if let Some(class) = class {
        count(usage, &format!("{class}{BY_CLASS}persistentvolumeclaims"), 1);
        if let Some(storage) = storage {
            usage.insert(format!("{class}{BY_CLASS}requests.storage"), storage);
        }
    }
}

/// Returns the time until which a deleted pod counts: as upstream, one grace period after its deletion deadline. A pod
/// on an unresponsive node must not block its replacement forever.
fn until(meta: &ObjectMeta) -> Option<Wall> {
    let due = Wall::of(meta.deletion_timestamp.as_ref()?);
    let grace = u64::try_from(meta.deletion_grace_period_seconds?).ok()?;
    Some(due + Duration::from_secs(grace))
}

fn is_best_effort(spec: &PodSpec) -> bool {
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let lists = containers.filter_map(|c| c.resources.as_ref()).flat_map(|r| [r.requests.as_ref(), r.limits.as_ref()]);
    let has_compute =
        |list: Resources| ["cpu", "memory"].iter().any(|name| list.get(*name).is_some_and(|q| !q.is_zero()));
    !lists.map(amounts).any(has_compute)
}

fn has_cross_namespace_affinity(spec: &PodSpec) -> bool {
    let Some(affinity) = &spec.affinity else { return false };
    let term = |term: &PodAffinityTerm| {
        term.namespaces.as_ref().is_some_and(|names| !names.is_empty()) || term.namespace_selector.is_some()
    };
    let (pod_affinity, anti_affinity) = (affinity.pod_affinity.as_ref(), affinity.pod_anti_affinity.as_ref());
    let required = [
        pod_affinity.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref()),
        anti_affinity.and_then(|a| a.required_during_scheduling_ignored_during_execution.as_ref()),
    ];
    let preferred = [
        pod_affinity.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref()),
        anti_affinity.and_then(|a| a.preferred_during_scheduling_ignored_during_execution.as_ref()),
    ];
    required.into_iter().flatten().flatten().any(term)
        || preferred.into_iter().flatten().flatten().any(|weighted| term(&weighted.pod_affinity_term))
}
