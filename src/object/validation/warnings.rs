//! Warnings about deprecated, ignored or suspicious settings in the kinds that [`super::general`] validates.

use super::field::Field;
use super::{certificates, claims, ingress, names};

/// Node labels that have a stable successor: the old name, the version that deprecated it, and the new name.
const RENAMED_NODE_LABELS: [(&str, &str, &str); 5] = [
    ("beta.kubernetes.io/arch", "v1.14", "kubernetes.io/arch"),
    ("beta.kubernetes.io/os", "v1.14", "kubernetes.io/os"),
    ("failure-domain.beta.kubernetes.io/region", "v1.17", "topology.kubernetes.io/region"),
    ("failure-domain.beta.kubernetes.io/zone", "v1.17", "topology.kubernetes.io/zone"),
    ("beta.kubernetes.io/instance-type", "v1.17", "node.kubernetes.io/instance-type"),
];

/// Removed volume plugins: the field, its name in the warning, and the minor versions that deprecated and removed it.
const REMOVED_PLUGINS: [(&str, &str, u8, u8); 6] = [
    ("cephfs", "cephfs", 28, 31),
    ("photonPersistentDisk", "photonPersistentDisk", 11, 16),
    ("scaleIO", "scaleIO", 16, 22),
    ("storageos", "storageOS", 22, 25),
    ("glusterfs", "glusterfs", 25, 26),
    ("rbd", "rbd", 28, 31),
];

/// Returns the version that deprecated the node label `key`, and its successor.
pub(super) fn renamed_node_label(key: &str) -> Option<(&'static str, &'static str)> {
    RENAMED_NODE_LABELS.iter().find(|(old, ..)| *old == key).map(|(_, since, new)| (*since, *new))
}

fn deprecated_node_label(key: &str) -> Option<String> {
    if key == "node-role.kubernetes.io/master" {
        return Some("use \"node-role.kubernetes.io/control-plane\" instead".into());
    }
    renamed_node_label(key).map(|(since, new)| format!("deprecated since {since}; use {new:?} instead"))
}

/// Warns about deprecated keys in a list of selector requirements.
fn node_label_keys(requirements: &Field<'_>) -> Vec<String> {
    let warn = |key: Field<'_>| Some(format!("{}: {} is {}", key.path, key.text(), deprecated_node_label(key.text())?));
    requirements.items().filter_map(|requirement| warn(requirement.child("key"))).collect()
}

fn fractional_bytes(amount: &Field<'_>) -> Option<String> {
    let size = amount.quantity().filter(|size| !size.is_integer())?;
    Some(format!("{}: fractional byte value \"{size}\" is invalid, must be an integer", amount.path))
}

fn replaced_annotation(root: &Field<'_>, name: &str, since: &str, field: &str) -> Option<String> {
    let annotation = root.child("metadata").child("annotations").key(name);
    annotation
        .is_set()
        .then(|| format!("{}: deprecated since {since}; use {field:?} attribute instead", annotation.path))
}

fn ips<'a>(fields: impl Iterator<Item = Field<'a>>) -> Vec<String> {
    fields.flat_map(|ip| names::ip_warnings(&ip.path, ip.text())).collect()
}

/// Returns the warnings for a Service.
pub(super) fn service(root: &Field<'_>) -> Vec<String> {
    let spec = root.child("spec");
    let (external, balancer) = (spec.child("externalIPs"), spec.child("loadBalancerIP"));
    let (is_headless, is_alias) =
        (spec.child("clusterIP").text() == "None", spec.child("type").text() == "ExternalName");
    let has_hints = root.child("metadata").child("annotations").has("service.kubernetes.io/topology-aware-hints");
    let table = [
        (
            has_hints,
            "annotation service.kubernetes.io/topology-aware-hints is deprecated, please use service.kubernetes.io/topology-mode instead",
        ),
        (is_headless && !balancer.text().is_empty(), "spec.loadBalancerIP is ignored for headless services"),
        (is_headless && external.len() > 0, "spec.externalIPs is ignored for headless services"),
        (
            is_headless && spec.child("sessionAffinity").text() == "ClientIP",
            "spec.SessionAffinity is ignored for headless services",
        ),
        (external.len() > 0, "spec.externalIPs is deprecated and may no longer be implemented in some clusters"),
        (is_alias && external.len() > 0, "spec.externalIPs is ignored when spec.type is \"ExternalName\""),
        (
            !is_alias && !spec.child("externalName").text().is_empty(),
            "spec.externalName is ignored when spec.type is not \"ExternalName\"",
        ),
        (
            spec.child("trafficDistribution").text() == "PreferClose",
            "spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"",
        ),
    ];
    let mut all: Vec<_> = table.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect();
    all.extend(ips(external.items().chain([balancer])));
    all.extend(
        spec.child("loadBalancerSourceRanges")
            .items()
            .flat_map(|range| names::cidr_warnings(&range.path, range.text())),
    );
    all
}

/// Returns the warnings for the load balancer status of a Service or an Ingress.
pub(super) fn load_balancer(root: &Field<'_>) -> Vec<String> {
    ips(root.child("status").child("loadBalancer").child("ingress").items().map(|point| point.child("ip")))
}

/// Returns the warnings for Endpoints.
pub(super) fn endpoints(root: &Field<'_>) -> Vec<String> {
    let subsets = root.child("subsets");
    let lists = subsets.items().flat_map(|subset| ["addresses", "notReadyAddresses"].map(|name| subset.child(name)));
    lists.flat_map(|list| ips(list.items().map(|address| address.child("ip")))).collect()
}

/// Returns the warning for a new EndpointSlice.
pub(super) fn endpoint_slice(root: &Field<'_>) -> Option<String> {
    (root.child("addressType").text() == "FQDN").then(|| "spec.addressType: FQDN endpoints are deprecated".into())
}

/// Returns the warning for a new Ingress.
pub(super) fn new_ingress(root: &Field<'_>) -> Option<String> {
    let name = ingress::CLASS_ANNOTATION;
    (root.child("metadata").child("annotations").has(name) && !root.child("spec").has("ingressClassName"))
        .then(|| format!("annotation {name:?} is deprecated, please use 'spec.ingressClassName' instead"))
}

/// Returns the warnings for a NetworkPolicy.
pub(super) fn network_policy(root: &Field<'_>) -> Vec<String> {
    let mut all = Vec::new();
    for (rules, peers) in [("ingress", "from"), ("egress", "to")] {
        for rule in root.child("spec").child(rules).items() {
            for block in rule.child(peers).items().map(|peer| peer.child("ipBlock")) {
                for range in [block.child("cidr")].into_iter().chain(block.child("except").items()) {
                    all.extend(names::cidr_warnings(&range.path, range.text()));
                }
            }
        }
    }
    all
}

/// Returns the warnings for a Node.
pub(super) fn node(root: &Field<'_>) -> Vec<String> {
    let spec = root.child("spec");
    let id = "spec.externalID: this field is deprecated, and is unused by Kubernetes";
    let id = (!spec.child("externalID").text().is_empty()).then(|| id.to_owned());
    let ranges = spec.child("podCIDRs");
    id.into_iter().chain(ranges.items().flat_map(|range| names::cidr_warnings(&range.path, range.text()))).collect()
}

/// Returns the warning for a TLS Secret whose certificate or key cannot be used.
pub(super) fn secret(root: &Field<'_>) -> Option<String> {
    let data = root.child("data");
    if root.child("type").text() != "kubernetes.io/tls" {
        return None;
    }
    certificates::key_pair_fault(&data.key("tls.crt"), &data.key("tls.key"))
}

/// Returns the warning for a ServiceAccount that starts to restrict its secrets.
pub(super) fn service_account(new: &Field<'_>, old: Option<&Field<'_>>) -> Option<String> {
    const NAME: &str = "kubernetes.io/enforce-mountable-secrets";
    let restricts = |account: &Field<'_>| account.child("metadata").child("annotations").has(NAME);
    (restricts(new) && !old.is_some_and(restricts)).then(|| {
        format!("metadata.annotations[{NAME}]: deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets")
    })
}

/// Returns the warnings for a new ResourceQuota.
pub(super) fn quota(root: &Field<'_>) -> Vec<String> {
    let hard = root.child("spec").child("hard");
    let warn = |resource: &str| {
        let (prefixed, limit_name) = (format!("requests.{resource}"), format!("limits.{resource}"));
        let name = if hard.has(&prefixed) || !["cpu", "memory"].contains(&resource) { &prefixed } else { resource };
        let (request, limit) = (hard.key(name).quantity()?, hard.key(&limit_name).quantity()?);
        (request > limit)
            .then(|| format!("ResourceQuota {name} ({request}) should be less than {limit_name} ({limit})"))
    };
    ["cpu", "memory", "storage", "ephemeral-storage"]
        .into_iter()
        .filter_map(warn)
        .chain(unenforced_scope(root))
        .collect()
}

fn unenforced_scope(root: &Field<'_>) -> Option<String> {
    const SCOPE: &str = "VolumeAttributesClass";
    let spec = root.child("spec");
    let is_selected = spec
        .child("scopeSelector")
        .child("matchExpressions")
        .items()
        .any(|term| term.child("scopeName").text() == SCOPE);
    (is_selected || spec.child("scopes").texts().any(|scope| scope == SCOPE))
        .then(|| format!("the scope {SCOPE} matches nothing: volume attributes classes are stored but not applied"))
}

/// Returns the warnings for a PersistentVolume.
pub(super) fn volume(root: &Field<'_>) -> Vec<String> {
    let spec = root.child("spec");
    let mut all = Vec::new();
    all.extend(replaced_annotation(root, claims::CLASS_ANNOTATION, "v1.8", "storageClassName"));
    all.extend(replaced_annotation(root, "volume.beta.kubernetes.io/mount-options", "v1.31", "mountOptions"));
    if spec.child("persistentVolumeReclaimPolicy").text() == "Recycle" {
        all.push(
            "spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. Instead, the recommended \
                  approach is to use dynamic provisioning."
                .into(),
        );
    }
    for term in spec.child("nodeAffinity").child("required").child("nodeSelectorTerms").items() {
        all.extend(node_label_keys(&term.child("matchExpressions")));
    }
    for (_, name, deprecated, removed) in REMOVED_PLUGINS.iter().filter(|(field, ..)| spec.has(field)) {
        all.push(format!("spec.{name}: deprecated in v1.{deprecated}, non-functional in v1.{removed}+"));
    }
    all
}

/// Returns the warnings for a PersistentVolumeClaim.
pub(super) fn claim(root: &Field<'_>) -> Vec<String> {
    let resources = root.child("spec").child("resources");
    let sizes = ["requests", "limits"].map(|list| fractional_bytes(&resources.child(list).key("storage")));
    let class = replaced_annotation(root, claims::CLASS_ANNOTATION, "v1.8", "storageClassName");
    class.into_iter().chain(sizes.into_iter().flatten()).collect()
}

/// Returns the warnings for a StorageClass.
pub(super) fn storage_class(root: &Field<'_>) -> Vec<String> {
    root.child("allowedTopologies")
        .items()
        .flat_map(|term| node_label_keys(&term.child("matchLabelExpressions")))
        .collect()
}

/// Returns the warnings for a CSIStorageCapacity.
pub(super) fn storage_capacity(root: &Field<'_>) -> Vec<String> {
    let topology = root.child("nodeTopology");
    let mut all = node_label_keys(&topology.child("matchExpressions"));
    all.extend(node_label_map(&topology.child("matchLabels"), |key| topology.child("matchLabels").child(key).path));
    all
}

fn node_label_map(labels: &Field<'_>, path: impl Fn(&str) -> String) -> Vec<String> {
    labels.entries().filter_map(|(key, _)| Some(format!("{}: {}", path(key), deprecated_node_label(key)?))).collect()
}

/// Returns the warnings for a RuntimeClass.
pub(super) fn runtime_class(root: &Field<'_>) -> Vec<String> {
    let labels = root.child("scheduling").child("nodeSelector");
    node_label_map(&labels, |_| labels.path.clone())
}
