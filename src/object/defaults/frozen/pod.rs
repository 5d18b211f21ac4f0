//! Frozen defaults of pods and pod templates (`SetDefaults_Pod`, `SetDefaults_PodSpec` and the functions they call).

use serde_json::{Map, Value, json};

use skein_base::image::{MAX_PATH_BYTES, Reference, is_path};

use super::fill::{
    Members, each, ensure_object, fill, fill_number, fill_text, object_mut, quantity, resources, text_of,
};

/// Sets the defaults of a Pod, including those that upstream applies to pods but not to templates.
pub(super) fn pod(object: &mut Value) {
    let Some(spec) = object.as_object_mut().and_then(|o| ensure_object(o, "spec")) else { return };
    // From the ServiceAccount admission plugin. `serviceAccountName` wins over the deprecated `serviceAccount`.
    let deprecated = text_of(spec, "serviceAccount").to_owned();
    fill_text(spec, "serviceAccountName", if deprecated.is_empty() { "default" } else { &deprecated });
    pod_spec(spec);
    for list in ["containers", "initContainers"] {
        let host_network = spec.get("hostNetwork") == Some(&Value::Bool(true));
        for container in each(spec, list) {
            requests_from_limits(container);
            if host_network {
                each(container, "ports").for_each(host_port);
            }
        }
    }
    fill(spec, "enableServiceLinks", true);
}

/// Sets the defaults of a workload's pod template.
pub(super) fn template(owner_spec: &mut Members) {
    if let Some(spec) = ensure_object(owner_spec, "template").and_then(|t| ensure_object(t, "spec")) {
        pod_spec(spec);
    }
}

fn pod_spec(spec: &mut Members) {
    fill_text(spec, "restartPolicy", "Always");
    fill_text(spec, "dnsPolicy", "ClusterFirst");
    fill_text(spec, "schedulerName", "default-scheduler");
    fill(spec, "terminationGracePeriodSeconds", 30);
    fill(spec, "securityContext", Map::new());
    sync_service_account(spec);
    resources(spec, "overhead");
    each(spec, "volumes").for_each(volume);
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        each(spec, list).for_each(container);
    }
}

/// Keeps `serviceAccountName` and its deprecated alias `serviceAccount` equal.
fn sync_service_account(spec: &mut Members) {
    let deprecated = text_of(spec, "serviceAccount").to_owned();
    if !deprecated.is_empty() {
        fill_text(spec, "serviceAccountName", &deprecated);
    }
    let name = text_of(spec, "serviceAccountName").to_owned();
    if !name.is_empty() {
        spec.insert("serviceAccount".into(), name.into());
    }
}

fn container(container: &mut Members) {
    let policy = pull_policy(text_of(container, "image"));
    fill_text(container, "imagePullPolicy", policy);
    fill_text(container, "terminationMessagePath", "/dev/termination-log");
    fill_text(container, "terminationMessagePolicy", "File");
    if let Some(requirements) = ensure_object(container, "resources") {
        resources(requirements, "limits");
        resources(requirements, "requests");
    }
    each(container, "ports").for_each(|port| fill_text(port, "protocol", "TCP"));
    each(container, "env").filter_map(|e| object_mut(e, "valueFrom")).for_each(references);
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        object_mut(container, name).into_iter().for_each(probe);
    }
    if let Some(lifecycle) = object_mut(container, "lifecycle") {
        for hook in ["postStart", "preStop"] {
            object_mut(lifecycle, hook).and_then(|h| object_mut(h, "httpGet")).into_iter().for_each(http_get);
        }
    }
}

/// Returns `Always` for a valid image reference tagged `latest` or with neither tag nor digest, and otherwise
/// `IfNotPresent`.
///
/// Merge repair runs this, so "valid" must stay what it is in released builds, which is not [`Reference::is_valid`].
fn pull_policy(image: &str) -> &'static str {
    let Reference { repository, tag, digest } = Reference::parse(image);
    let is_digest = |digest: &str| digest.split_once(':').is_some_and(|(_, hex)| hex.len() >= 64 && is_hex(hex));
    let is_id = image.len() == 64 && is_hex(image);
    let is_valid = !is_id && is_repository(repository) && digest.is_none_or(is_digest);
    if tag == Some("latest") && is_valid { "Always" } else { "IfNotPresent" }
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns whether `name` is a repository: an optional registry, then lower-case path components.
fn is_repository(name: &str) -> bool {
    let is_registry = |host: &str| {
        (host.contains(['.', ':']) || host.contains(|c: char| c.is_ascii_uppercase()))
            && host.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
            && !host.ends_with(['.', '-'])
            && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-:[]".contains(c))
    };
    let path = name.split_once('/').filter(|(host, _)| is_registry(host)).map_or(name, |(_, path)| path);
    // A name without a slash is short for `library/NAME`.
    let implied = if name.contains('/') { 0 } else { "library/".len() };
    path.len() + implied <= MAX_PATH_BYTES && is_path(path)
}

fn probe(probe: &mut Members) {
    for (name, number) in
        [("timeoutSeconds", 1), ("periodSeconds", 10), ("successThreshold", 1), ("failureThreshold", 3)]
    {
        fill_number(probe, name, number);
    }
    object_mut(probe, "httpGet").into_iter().for_each(http_get);
    if let Some(grpc) = object_mut(probe, "grpc") {
        fill(grpc, "service", "");
    }
}

fn http_get(action: &mut Members) {
    fill_text(action, "path", "/");
    fill_text(action, "scheme", "HTTP");
}

/// Sets the defaults of the references in environment variables and downward API volumes.
fn references(source: &mut Members) {
    if let Some(field) = object_mut(source, "fieldRef") {
        fill_text(field, "apiVersion", "v1");
    }
    if let Some(file) = object_mut(source, "fileKeyRef") {
        fill(file, "optional", false);
    }
    if let Some(resource) = object_mut(source, "resourceFieldRef") {
        fill(resource, "divisor", "0");
        quantity(resource, "divisor");
    }
}

fn requests_from_limits(container: &mut Members) {
    let Some(requirements) = object_mut(container, "resources") else { return };
    let Some(limits) = requirements.get("limits").and_then(Value::as_object).filter(|l| !l.is_empty()).cloned() else {
        return;
    };
    if let Some(requests) = ensure_object(requirements, "requests") {
        for (name, limit) in limits {
            fill(requests, &name, limit);
        }
    }
}

fn host_port(port: &mut Members) {
    if let Some(number) = port.get("containerPort").and_then(Value::as_i64) {
        fill_number(port, "hostPort", number);
    }
}

/// String defaults of volume sources: source, field and value.
const VOLUMES: &[(&str, &str, &str)] = &[
    ("hostPath", "type", ""),
    ("iscsi", "iscsiInterface", "default"),
    ("rbd", "pool", "rbd"),
    ("rbd", "user", "admin"),
    ("rbd", "keyring", "/etc/ceph/keyring"),
    ("azureDisk", "cachingMode", "ReadWrite"),
    ("azureDisk", "kind", "Shared"),
    ("azureDisk", "fsType", "ext4"),
    ("scaleIO", "storageMode", "ThinProvisioned"),
    ("scaleIO", "fsType", "xfs"),
];

/// Permission bits 0644.
const FILE_MODE: i64 = 0o644;

fn volume(volume: &mut Members) {
    if !volume.iter().any(|(name, value)| name != "name" && !value.is_null()) {
        volume.insert("emptyDir".into(), json!({}));
    }
    for (source, name, text) in VOLUMES {
        object_mut(volume, source).into_iter().for_each(|s| fill(s, name, *text));
    }
    for source in ["configMap", "secret", "downwardAPI", "projected"] {
        object_mut(volume, source).into_iter().for_each(|s| fill(s, "defaultMode", FILE_MODE));
    }
    object_mut(volume, "emptyDir").into_iter().for_each(|s| quantity(s, "sizeLimit"));
    object_mut(volume, "downwardAPI").into_iter().for_each(downward);
    let projections = object_mut(volume, "projected").into_iter().flat_map(|s| each(s, "sources"));
    for source in projections {
        object_mut(source, "downwardAPI").into_iter().for_each(downward);
        object_mut(source, "serviceAccountToken").into_iter().for_each(|t| fill(t, "expirationSeconds", 3_600));
    }
    if let Some(source) = object_mut(volume, "image") {
        let policy = pull_policy(text_of(source, "reference"));
        fill_text(source, "pullPolicy", policy);
    }
    let claim = object_mut(volume, "ephemeral")
        .and_then(|e| object_mut(e, "volumeClaimTemplate"))
        .and_then(|t| object_mut(t, "spec"));
    claim.into_iter().for_each(|spec| fill(spec, "volumeMode", "Filesystem"));
}

fn downward(source: &mut Members) {
    each(source, "items").for_each(references);
}
