//! Frozen validation of Pods and pod templates.

mod container;
mod env;
mod ephemeral;
mod handler;
mod kernel;
mod os;
pub(crate) mod placement;
mod plugins;
pub(crate) mod resize;
pub(crate) mod resources;
mod restart;
pub(crate) mod volume;

use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};

use super::{meta, names};

pub(super) use handler::port_number_or_name;
pub(super) use placement::taint_effect;
pub(crate) use placement::{node_selector, tolerations};
pub(crate) use plugins::plugin_source;
pub(crate) use resources::{container_resource, may_be_overcommitted, requirements, value as resource_value};

const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCH_DOMAINS: usize = 32;

/// Checks a new Pod.
pub(super) fn on_create(root: &Field<'_>, causes: &mut Causes) {
    let spec = root.child("spec");
    meta::partition(root, causes);
    pod(root, causes);
    if !spec.child("nodeName").text().is_empty() && spec.child("schedulingGates").len() > 0 {
        causes.forbidden(&spec.child("nodeName"), "cannot be set until all schedulingGates have been cleared");
    }
    causes.strict(|causes| client::pod::annotations::match_fields(root, causes));
}

/// Checks a Pod's spec, including the rules that do not apply to templates.
pub(crate) fn pod(root: &Field<'_>, causes: &mut Causes) {
    let (metadata, spec) = (root.child("metadata"), root.child("spec"));
    causes.strict(|causes| client::pod::annotations::check(&metadata.child("annotations"), &spec, causes));
    pod_spec(&spec, true, causes);
    causes.strict(|causes| {
        client::pod::volume::created_claims(metadata.child("name").text(), &spec.child("volumes"), causes);
    });
    for list in ["containers", "initContainers"] {
        spec.child(list).items().for_each(|container| container::trimmed_image(&container, causes));
    }
}

/// Returns the init, regular and ephemeral containers of a pod spec.
pub(crate) fn all_containers<'a>(spec: &Field<'a>) -> Vec<Field<'a>> {
    let mut all = Vec::new();
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        all.extend(spec.child(list).items());
    }
    all
}

/// Checks that `field` is one of `supported`. An absent value is unsupported, not missing.
pub(crate) fn enumerated(field: &Field<'_>, supported: &[&str], causes: &mut Causes) {
    if !supported.contains(&field.text()) {
        causes.not_supported(field, supported);
    }
}

/// Checks a pod template: its metadata and spec.
pub(super) fn template(template: &Field<'_>, causes: &mut Causes) {
    // Upstream leaves `metadata` out of these two paths.
    let metadata = template.child("metadata");
    meta::labels(&metadata.child("labels").named(format!("{}.labels", template.path)), causes);
    let (own, spec) = (metadata.child("annotations").named(template.child("annotations").path), template.child("spec"));
    meta::annotations(&own, causes);
    causes.strict(|causes| client::pod::annotations::check(&own, &spec, causes));
    pod_spec(&spec, false, causes);
    if spec.child("ephemeralContainers").len() > 0 {
        causes.forbidden(&spec.child("ephemeralContainers"), "ephemeral containers not allowed in pod template");
    }
}

fn pod_spec(spec: &Field<'_>, is_pod: bool, causes: &mut Causes) {
    if !spec.has("terminationGracePeriodSeconds") {
        causes.required(&spec.child("terminationGracePeriodSeconds"), "");
    }
    let volumes = volume::volumes(&spec.child("volumes"), causes);
    container::containers(spec, &volumes, causes);
    causes.strict(|causes| client::pod::resources::of_pod(spec, causes));
    host_network_ports(spec, is_pod, causes);
    causes.one_of(&spec.child("restartPolicy"), &["Always", "OnFailure", "Never"]);
    dns(spec, causes);
    meta::labels(&spec.child("nodeSelector"), causes);
    security(&spec.child("securityContext"), causes);
    kernel::of_pod(spec, causes);
    placement::affinity(&spec.child("affinity"), causes);
    placement::gates(&spec.child("schedulingGates"), causes);
    placement::spread(&spec.child("topologySpreadConstraints"), causes);
    names_of(spec, causes);
    let deadline = spec.child("activeDeadlineSeconds");
    if let Some(seconds) = deadline.number() {
        causes.invalid_each(&deadline, names::in_range(seconds, 1, i64::from(i32::MAX)));
    }
    placement::tolerations(&spec.child("tolerations"), causes);
    host_aliases(&spec.child("hostAliases"), causes);
    if spec.has("preemptionPolicy") {
        causes.one_of(&spec.child("preemptionPolicy"), &["PreemptLowerPriority", "Never"]);
    }
    resources::overhead(&spec.child("overhead"), causes);
    os::os(spec, causes);
    causes.strict(|causes| client::pod::strict_rules(spec, causes));
}

/// Checks the fields that hold names: hostname, subdomain and references to other objects.
fn names_of(spec: &Field<'_>, causes: &mut Causes) {
    type Rule = fn(&str) -> Vec<String>;
    let rules: [(&str, Rule); 6] = [
        ("serviceAccountName", names::dns_subdomain),
        ("nodeName", names::dns_subdomain),
        ("hostname", names::dns_label),
        ("subdomain", names::dns_label),
        ("priorityClassName", names::dns_subdomain),
        ("runtimeClassName", names::dns_subdomain),
    ];
    for (name, rule) in rules {
        let field = spec.child(name);
        if !field.text().is_empty() {
            causes.invalid_each(&field, rule(field.text()));
        }
    }
}

fn host_network_ports(spec: &Field<'_>, is_pod: bool, causes: &mut Causes) {
    if !spec.child("hostNetwork").is_true() {
        return;
    }
    for port in spec.child("containers").items().flat_map(|c| c.child("ports").items().collect::<Vec<_>>()) {
        let (host, container_port) = (port.child("hostPort"), port.child("containerPort"));
        let (host_number, container_number) =
            (host.number().unwrap_or_default(), container_port.number().unwrap_or_default());
        if (is_pod || host_number != 0) && host_number != container_number {
            causes.invalid_as(&host, &host_number.to_string(), "must match `containerPort` when `hostNetwork` is true");
        }
    }
}

fn dns(spec: &Field<'_>, causes: &mut Causes) {
    let policy = spec.child("dnsPolicy");
    causes.one_of(&policy, &["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"]);
    let config = spec.child("dnsConfig");
    let servers = config.child("nameservers");
    if policy.text() == "None" {
        if !config.is_set() {
            return causes.required(&config, "must provide `dnsConfig` when `dnsPolicy` is None");
        }
        if servers.len() == 0 {
            return causes.required(&servers, "must provide at least one DNS nameserver when `dnsPolicy` is None");
        }
    }
    if servers.len() > MAX_NAMESERVERS {
        causes.invalid(&servers, "must not have more than 3 nameservers");
    }
    for server in servers.items() {
        causes.invalid_each(&server, names::ip_address(server.text()));
    }
    let searches = config.child("searches");
    if searches.len() > MAX_SEARCH_DOMAINS {
        causes.invalid(&searches, "must not have more than 32 search paths");
    }
    searches.items().filter(|search| search.text() != ".").for_each(|search| search_domain(&search, causes));
    for option in config.child("options").items() {
        if option.child("name").text().is_empty() {
            causes.required(&option, "must not be empty");
        }
    }
}

/// Checks a search domain, whose labels may have underscores anywhere but at their end.
fn search_domain(search: &Field<'_>, causes: &mut Causes) {
    const LABEL: &str = "_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?";
    let domain = search.text().strip_suffix('.').unwrap_or(search.text());
    let reject = |causes: &mut Causes| {
        let why = format!(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and \
             must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is \
             '{LABEL}(\\.{LABEL})*')"
        );
        causes.invalid_as(search, &quoted(domain), &why);
    };
    let is_misplaced = |label: &str| label.ends_with('_') || label.starts_with("__") || label.starts_with("_-");
    if !names::dns_subdomain(&domain.replace('_', "a")).is_empty() {
        reject(causes);
    } else if domain.split('.').any(is_misplaced) {
        causes.strict(reject);
    }
}

fn host_aliases(aliases: &Field<'_>, causes: &mut Causes) {
    for alias in aliases.items() {
        let ip = alias.child("ip");
        causes.invalid_each(&ip, names::ip_address(ip.text()));
        for name in alias.child("hostnames").items() {
            causes.invalid_each(&name, names::dns_subdomain(name.text()));
        }
    }
}

fn security(context: &Field<'_>, causes: &mut Causes) {
    for id in ["fsGroup", "runAsUser", "runAsGroup"].map(|name| context.child(name)) {
        user_id(&id, causes);
    }
    for group in context.child("supplementalGroups").items() {
        user_id(&group, causes);
    }
    causes.supported(&context.child("fsGroupChangePolicy"), &["Always", "OnRootMismatch"]);
    causes.strict(|causes| {
        client::pod::os::windows_options(&context.child("windowsOptions"), causes);
        causes.supported(&context.child("supplementalGroupsPolicy"), &["Merge", "Strict"]);
        causes.supported(&context.child("seLinuxChangePolicy"), &["MountOption", "Recursive"]);
    });
}

/// Checks a user or group ID. Stored pods may have any that fits in 32 bits.
pub(crate) fn user_id(id: &Field<'_>, causes: &mut Causes) {
    let Some(number) = id.number() else { return };
    let check = |causes: &mut Causes| causes.invalid_each(id, names::in_range(number, 0, i64::from(i32::MAX)));
    if u32::try_from(number).is_ok() { causes.strict(check) } else { check(causes) }
}
