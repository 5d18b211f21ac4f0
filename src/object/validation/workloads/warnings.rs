//! Upstream's warnings about a pod or pod template (`pkg/api/pod/warnings.go`).

use std::collections::{BTreeMap, BTreeSet};

use crate::Quantity;
use crate::validation::field::{Field, quoted};
use crate::validation::frozen::pod::all_containers;
use crate::validation::names;
use crate::validation::pod::{APP_ARMOR, POD_SECCOMP, SECCOMP};
use crate::validation::warnings::renamed_node_label;

use super::overlaps;

/// Maximum number of earlier definitions of a port with which a later one is compared.
const MAX_PORT_COMPARISONS: usize = 16;
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Removed annotations, each with the minor version that removed it and the field that replaces it.
const ANNOTATIONS: [(&str, u8, &str); 3] = [
    ("scheduler.alpha.kubernetes.io/critical-pod", 16, "priorityClassName"),
    ("security.alpha.kubernetes.io/sysctls", 11, "sysctls"),
    ("security.alpha.kubernetes.io/unsafe-sysctls", 11, "sysctls"),
];

/// Removed volume plugins, each with the minor versions that deprecated and removed it.
const PLUGINS: [(&str, u8, u8); 9] = [
    ("photonPersistentDisk", 11, 16),
    ("gitRepo", 11, 33),
    ("scaleIO", 16, 22),
    ("flocker", 22, 25),
    ("storageos", 22, 25),
    ("quobyte", 22, 25),
    ("glusterfs", 25, 26),
    ("cephfs", 28, 31),
    ("rbd", 28, 31),
];

/// Warnings, in the order in which they were found.
#[derive(Default)]
pub(super) struct Warnings(pub(super) Vec<String>);

impl Warnings {
    /// Adds a warning about `field`.
    pub(super) fn add(&mut self, field: &Field<'_>, text: &str) {
        self.0.push(format!("{}: {text}", field.path));
    }

    /// Warns if `amount` is a fractional number of bytes, such as `128m` for `128Mi`.
    pub(super) fn fractional_bytes(&mut self, amount: &Field<'_>) {
        if let Some(bytes) = Quantity::of(amount.value).ok().filter(|bytes| !bytes.is_integer()) {
            self.add(amount, &format!("fractional byte value \"{bytes}\" is invalid, must be an integer"));
        }
    }

    /// Warns about the sizes in the spec of a PersistentVolumeClaim.
    pub(super) fn claim(&mut self, spec: &Field<'_>) {
        for part in ["requests", "limits"] {
            self.fractional_bytes(&spec.child("resources").child(part).key("storage"));
        }
    }
}

/// Adds the warnings about a pod or template.
pub(super) fn of_pod(pod: &Field<'_>, warnings: &mut Warnings) {
    let spec = pod.child("spec");
    node_labels(&spec, warnings);
    annotations(pod, warnings);
    volumes(&spec.child("volumes"), warnings);
    overlaps::of_volumes(&spec.child("volumes"), warnings);
    duplicates(&spec.child("hostAliases"), "ip", warnings);
    duplicates(&spec.child("imagePullSecrets"), "name", warnings);
    for name in spec.child("imagePullSecrets").items().map(|secret| secret.child("name")) {
        if name.text().is_empty() {
            warnings.add(&name, "invalid empty name \"\"");
        }
    }
    for name in ["memory", "ephemeral-storage"] {
        warnings.fractional_bytes(&spec.child("overhead").key(name));
    }
    let containers = all_containers(&spec);
    containers.iter().for_each(|own| container(own, warnings));
    ports(&containers, warnings);
    let grace = spec.child("terminationGracePeriodSeconds");
    if grace.number().is_some_and(|seconds| seconds < 0) {
        warnings.add(&grace, "must be >= 0; negative values are invalid and will be treated as 1");
    }
    pod_affinity(&spec.child("affinity"), warnings);
    let (servers, aliases) = (spec.child("dnsConfig").child("nameservers"), spec.child("hostAliases"));
    for ip in servers.items().chain(aliases.items().map(|alias| alias.child("ip"))) {
        warnings.0.extend(names::ip_warnings(&ip.path, ip.text()));
    }
}

/// Returns the advice for a deprecated node label.
fn deprecation(label: &str) -> Option<String> {
    if label == "node-role.kubernetes.io/master" {
        return Some("use \"node-role.kubernetes.io/control-plane\" instead".into());
    }
    let (since, successor) = renamed_node_label(label)?;
    Some(format!("deprecated since {since}; use \"{successor}\" instead"))
}

fn deprecated_key(key: &Field<'_>, warnings: &mut Warnings) {
    if let Some(advice) = deprecation(key.text()) {
        warnings.add(key, &format!("{} is {advice}", key.text()));
    }
}

fn node_labels(spec: &Field<'_>, warnings: &mut Warnings) {
    for (label, value) in spec.child("nodeSelector").entries() {
        deprecation(label).inspect(|advice| warnings.add(&value, advice));
    }
    let affinity = spec.child("affinity").child("nodeAffinity");
    let (required, preferred) = (affinity.child(REQUIRED).child("nodeSelectorTerms"), affinity.child(PREFERRED));
    for term in required.items().chain(preferred.items().map(|term| term.child("preference"))) {
        for requirement in term.child("matchExpressions").items() {
            deprecated_key(&requirement.child("key"), warnings);
            for value in requirement.child("values").items() {
                for why in names::label_value(value.text()) {
                    warnings.add(&value, &format!("{} is invalid, {why}", value.text()));
                }
            }
        }
    }
    for constraint in spec.child("topologySpreadConstraints").items() {
        deprecated_key(&constraint.child("topologyKey"), warnings);
        null_selector(&constraint, warnings);
    }
}

fn null_selector(term: &Field<'_>, warnings: &mut Warnings) {
    if !term.has("labelSelector") {
        warnings.add(&term.child("labelSelector"), "a null labelSelector results in matching no pod");
    }
}

fn pod_affinity(affinity: &Field<'_>, warnings: &mut Warnings) {
    for pods in ["podAffinity", "podAntiAffinity"].map(|name| affinity.child(name)) {
        pods.child(REQUIRED).items().for_each(|term| null_selector(&term, warnings));
        pods.child(PREFERRED).items().for_each(|term| null_selector(&term.child("podAffinityTerm"), warnings));
    }
}

fn annotations(pod: &Field<'_>, warnings: &mut Warnings) {
    let (annotations, spec) = (pod.child("metadata").child("annotations"), pod.child("spec"));
    let mut removed = |key: &str, since: u8, field: &str| {
        if annotations.has(key) {
            let text = format!("non-functional in v1.{since}+; use the \"{field}\" field instead");
            warnings.add(&annotations.key(key), &text);
        }
    };
    ANNOTATIONS.into_iter().for_each(|(key, since, field)| removed(key, since, field));
    let containers = all_containers(&spec);
    let of_containers = containers.iter().map(|c| (c, format!("{SECCOMP}{}", c.child("name").text())));
    for (owner, key) in std::iter::once((&spec, POD_SECCOMP.to_owned())).chain(of_containers) {
        if !owner.child("securityContext").has("seccompProfile") {
            removed(&key, 27, "seccompProfile");
        }
    }
    for container in &containers {
        let annotation = annotations.key(&format!("{APP_ARMOR}{}", container.child("name").text()));
        // A Pod's annotation has already been copied to the container's field.
        let has_field = !pod.path.is_empty() && container.child("securityContext").has("appArmorProfile");
        let of_pod = spec.child("securityContext").child("appArmorProfile");
        if annotation.is_set() && !has_field && !names_profile(annotation.text(), &of_pod) {
            warnings.add(&annotation, "deprecated since v1.30; use the \"appArmorProfile\" field instead");
        }
    }
}

fn names_profile(annotation: &str, profile: &Field<'_>) -> bool {
    match profile.child("type").text() {
        "Localhost" => annotation.strip_prefix("localhost/") == Some(profile.child("localhostProfile").text()),
        "RuntimeDefault" => annotation == "runtime/default",
        "Unconfined" => annotation == "unconfined",
        _ => false,
    }
}

fn volumes(volumes: &Field<'_>, warnings: &mut Warnings) {
    for volume in volumes.items() {
        for (name, deprecated, removed) in PLUGINS.into_iter().filter(|(name, ..)| volume.has(name)) {
            let text = match name {
                "gitRepo" => format!("deprecated in v1.{deprecated}, and disabled by default in v1.{removed}+"),
                _ => format!("deprecated in v1.{deprecated}, non-functional in v1.{removed}+"),
            };
            warnings.add(&volume.child(if name == "storageos" { "storageOS" } else { name }), &text);
        }
        warnings.claim(&volume.child("ephemeral").child("volumeClaimTemplate").child("spec"));
    }
}

fn duplicates(list: &Field<'_>, key: &str, warnings: &mut Warnings) {
    let mut seen = BTreeSet::new();
    for value in list.items().map(|item| item.child(key)).filter(|value| !seen.insert(value.text())) {
        warnings.add(&value, &format!("duplicate {key} {}", quoted(value.text())));
    }
}

fn container(container: &Field<'_>, warnings: &mut Warnings) {
    for name in ["memory", "ephemeral-storage"] {
        for part in ["limits", "requests"] {
            warnings.fractional_bytes(&container.child("resources").child(part).key(name));
        }
    }
    let (env, mut seen) = (container.child("env"), BTreeSet::new());
    for variable in env.items().filter(|variable| !seen.insert(variable.child("name").text())) {
        let (name, value) = (variable.child("name").text(), variable.child("value").text());
        let previous = format!("$({name})");
        if value == previous || !value.contains(&previous) {
            let text = format!("hides previous definition of {}, which may be dropped when using apply", quoted(name));
            warnings.add(&variable, &text);
        }
    }
}

fn ports(containers: &[Field<'_>], warnings: &mut Warnings) {
    let all: Vec<_> = containers.iter().flat_map(|c| c.child("ports").items().collect::<Vec<_>>()).collect();
    let (mut by_number, mut by_name) = (BTreeMap::<_, Vec<&Field<'_>>>::new(), BTreeMap::new());
    for port in &all {
        let (name, protocol) = (port.child("name").text(), port.child("protocol").text());
        let (number, (ip, host_port)) = (port.child("containerPort").number().unwrap_or_default(), on_host(port));
        if !ip.is_empty() && host_port == 0 {
            let shown = format!("{{Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{ip}}}");
            warnings.add(port, &format!("hostIP set without hostPort: {shown}"));
        }
        let earlier = by_number.entry((number, protocol)).or_default();
        for other in earlier.iter().take(MAX_PORT_COMPARISONS) {
            conflict(port, other)
                .inspect(|how| warnings.add(port, &format!("{how} port definition with {}", other.path)));
        }
        earlier.push(port);
    }
    for port in all.iter().filter(|port| !port.child("name").text().is_empty()) {
        let name = port.child("name").text();
        let first = *by_name.entry(name).or_insert(&port.path);
        if *first != port.path {
            let text = format!("with {first}, services and probes that select ports by name will use {first}");
            warnings.add(port, &format!("duplicate port name {} {text}", quoted(name)));
        }
    }
}

fn on_host<'a>(port: &Field<'a>) -> (&'a str, i64) {
    (port.child("hostIP").text(), port.child("hostPort").number().unwrap_or_default())
}

/// Describes the conflict between two definitions of one container port, if there is any.
fn conflict(a: &Field<'_>, b: &Field<'_>) -> Option<&'static str> {
    match (on_host(a), on_host(b)) {
        (a, b) if a == b => Some("duplicate"),
        ((_, 0), _) | (_, (_, 0)) => Some("overlapping"),
        (("", a), (_, b)) | ((_, a), ("", b)) if a == b => Some("dangerously ambiguous"),
        _ => None,
    }
}
