//! The kinds of a project's objects, their API paths, and the fields that tie them to services.

use serde_json::Value;

use skein_compose::convert::names;
use skein_insight::text::{items, string};

/// A kind: its API version, its name, and its resource.
pub type Kind = (&'static str, &'static str, &'static str);

/// The kinds that run services.
pub const WORKLOADS: [Kind; 3] =
    [("apps/v1", "Deployment", "deployments"), ("apps/v1", "DaemonSet", "daemonsets"), ("batch/v1", "Job", "jobs")];

/// The other kinds in a project's namespace, in the order to delete them: a route goes before its middleware.
pub const SUPPORTING: [Kind; 7] = [
    INGRESS,
    MIDDLEWARE,
    SERVICE,
    ("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies"),
    ("v1", "ConfigMap", "configmaps"),
    ("v1", "Secret", "secrets"),
    CLAIM,
];

/// Namespaces.
pub const NAMESPACE: Kind = ("v1", "Namespace", "namespaces");
/// Routes.
pub const INGRESS: Kind = ("networking.k8s.io/v1", "Ingress", "ingresses");
/// The middlewares of routes.
pub const MIDDLEWARE: Kind = ("traefik.io/v1alpha1", "Middleware", "middlewares");
/// Services.
pub const SERVICE: Kind = ("v1", "Service", "services");
/// Claims.
pub const CLAIM: Kind = ("v1", "PersistentVolumeClaim", "persistentvolumeclaims");
/// Pods.
pub const POD: Kind = ("v1", "Pod", "pods");
/// The revisions of Deployments.
pub const REPLICA_SET: Kind = ("apps/v1", "ReplicaSet", "replicasets");
/// The revisions of DaemonSets.
pub const REVISION: Kind = ("apps/v1", "ControllerRevision", "controllerrevisions");

/// The annotation of a workload that `stop` has stopped. It holds the earlier number of replicas.
pub const STOPPED: &str = "skein.dev/compose-stopped";

/// Returns the API path of a collection. An empty `namespace` stands for a kind that has none.
pub fn collection(api_version: &str, namespace: &str, resource: &str) -> String {
    let root = if api_version.contains('/') { "apis" } else { "api" };
    let scope = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
    format!("/{root}/{api_version}{scope}/{resource}")
}

/// Returns the API path of an object.
pub fn path(object: &Value) -> String {
    let known = WORKLOADS.iter().chain(&SUPPORTING).find(|known| known.1 == kind(object));
    let resource = known.map_or_else(|| kind(object).to_ascii_lowercase() + "s", |known| known.2.to_owned());
    let collection = collection(string(&object["apiVersion"]), string(&object["metadata"]["namespace"]), &resource);
    format!("{collection}/{}", name(object))
}

/// Returns an object's kind.
pub fn kind(object: &Value) -> &str {
    string(&object["kind"])
}

/// Returns an object's name.
pub fn name(object: &Value) -> &str {
    string(&object["metadata"]["name"])
}

/// Names an object as kubectl does: `deployment/web`.
pub fn title(object: &Value) -> String {
    format!("{}/{}", kind(object).to_ascii_lowercase(), name(object))
}

/// Whether two objects of one namespace have the same kind and name.
pub fn is_same(a: &Value, b: &Value) -> bool {
    name(a) == name(b) && kind(a) == kind(b)
}

/// Returns an annotation.
pub fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

/// Returns an annotation that holds JSON, or null.
pub fn json_annotation(object: &Value, key: &str) -> Value {
    annotation(object, key).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Returns the label of the service that an object belongs to.
pub fn service_label(object: &Value) -> Option<&str> {
    object["metadata"]["labels"][names::SERVICE].as_str()
}

/// Whether `up` has created an object. Controllers copy labels to the objects that they own.
pub fn is_managed(object: &Value) -> bool {
    object["metadata"]["labels"][names::MANAGED_BY] == names::MANAGER && owner(object).is_none()
}

/// Whether an object runs services.
pub fn is_workload(object: &Value) -> bool {
    WORKLOADS.iter().any(|workload| workload.1 == kind(object))
}

/// Whether an object is being deleted.
pub fn is_deleting(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_string()
}

/// Whether a pod's node has stopped responding, so that the pod's status is stale.
pub fn is_lost(pod: &Value) -> bool {
    pod["status"]["reason"] == "NodeLost"
}

/// Whether a workload has been stopped.
pub fn is_stopped(workload: &Value) -> bool {
    annotation(workload, STOPPED).is_some()
}

/// Returns the UID of an object's owner.
pub fn owner(object: &Value) -> Option<&str> {
    object["metadata"]["ownerReferences"][0]["uid"].as_str()
}

/// Whether a pod belongs to a workload, in any revision.
pub fn is_pod_of(pod: &Value, workload: &Value) -> bool {
    let owner_kind = if kind(workload) == "Deployment" { REPLICA_SET.1 } else { kind(workload) };
    service_label(pod) == Some(name(workload)) && pod["metadata"]["ownerReferences"][0]["kind"] == owner_kind
}

/// Returns the containers of a workload, each with the name of its service.
pub fn members(workload: &Value) -> Vec<(&Value, String)> {
    let services = json_annotation(workload, names::SERVICES);
    let service = |container: &Value| Some(services[string(&container["name"])].as_str()?.to_owned());
    let containers = items(&workload["spec"]["template"]["spec"]["containers"]);
    containers.iter().filter_map(|container| Some((container, service(container)?))).collect()
}

/// Whether a workload runs one of `services`.
pub fn runs_any(workload: &Value, services: &[String]) -> bool {
    members(workload).iter().any(|(_, service)| services.contains(service))
}

/// Whether an object is a part of a workload's services.
pub fn belongs_to(object: &Value, workload: &Value) -> bool {
    let containers = items(&workload["spec"]["template"]["spec"]["containers"]);
    service_label(object)
        .is_some_and(|label| label == name(workload) || containers.iter().any(|container| container["name"] == label))
}

/// Whether an object holds data that pods mount.
pub fn is_mountable(object: &Value) -> bool {
    ["ConfigMap", "Secret", CLAIM.1].contains(&kind(object))
}

/// Whether a workload's pods refer to a ConfigMap, a Secret or a claim of this name.
pub fn uses(workload: &Value, object: &Value) -> bool {
    let pod = &workload["spec"]["template"];
    if kind(object) == CLAIM.1 {
        volume_of(pod, object).is_some()
            || items(&pod["spec"]["containers"]).iter().any(|it| is_image_volume_of(object, string(&it["name"])))
    } else {
        mentions(&pod["spec"], name(object))
    }
}

/// Whether a claim holds a volume that only the image of `container` declares. No template mounts such a claim.
pub fn is_image_volume_of(claim: &Value, container: &str) -> bool {
    claim["metadata"]["labels"][skein_object::claims::IMAGE_VOLUME] == container
}

/// Returns the volume through which a pod or a template has a claim.
pub fn volume_of<'a>(pod: &'a Value, claim: &Value) -> Option<&'a Value> {
    items(&pod["spec"]["volumes"]).iter().find(|volume| volume["persistentVolumeClaim"]["claimName"] == name(claim))
}

fn mentions(value: &Value, text: &str) -> bool {
    match value {
        Value::Array(values) => values.iter().any(|value| mentions(value, text)),
        Value::Object(fields) => fields.values().any(|value| mentions(value, text)),
        _ => value == text,
    }
}

/// Whether one workload's containers wait for another workload.
pub fn waits_for(workload: &Value, other: &Value) -> bool {
    dependencies(workload).iter().any(|awaited| awaited["name"] == name(other))
}

/// Returns a container that a workload has to wait for, and that none of `workloads` has.
pub fn missing_dependency(workload: &Value, workloads: &[Value]) -> Option<String> {
    let exists = |name: &Value| workloads.iter().flat_map(members).any(|(container, _)| container["name"] == *name);
    let missing = dependencies(workload).into_iter().find(|it| it["optional"] != true && !exists(&it["container"]))?;
    missing["container"].as_str().map(str::to_owned)
}

fn dependencies(workload: &Value) -> Vec<Value> {
    let options = json_annotation(&workload["spec"]["template"], skein_object::container_options::ANNOTATION);
    let containers = options.as_object().into_iter().flat_map(serde_json::Map::values);
    containers.flat_map(|options| items(&options["waitFor"])).cloned().collect()
}

/// Groups workloads in the order to stop them: each group waits only for workloads of later groups.
pub fn stop_order(mut workloads: Vec<&Value>) -> Vec<Vec<&Value>> {
    let mut groups = Vec::new();
    while !workloads.is_empty() {
        let is_needed = |workload: &&Value| workloads.iter().any(|other| waits_for(other, workload));
        let (needed, free): (Vec<_>, Vec<_>) = workloads.iter().copied().partition(is_needed);
        // A cycle can arise from workloads of different versions of the files.
        let (group, rest) = if free.is_empty() { (needed, free) } else { (free, needed) };
        groups.push(group);
        workloads = rest;
    }
    groups
}
