//! Client-only validation of what depends on a pod's operating system: `spec.os`, Windows options and user namespaces.

use crate::validation::field::{Causes, Field};
use crate::validation::frozen::pod::all_containers;
use crate::validation::names;

const MAX_CREDENTIAL_SPEC_BYTES: usize = 64 << 10;
const MAX_USER_BYTES: usize = 104;
const MAX_DOMAIN_BYTES: usize = 255;

/// Fields of a pod's or a container's security context that only Linux has.
const LINUX_ONLY: [&str; 16] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
];

/// Iterates over the security contexts of the pod and its containers.
pub(in crate::validation) fn contexts<'a>(spec: &Field<'a>) -> impl Iterator<Item = Field<'a>> {
    std::iter::once(spec.clone()).chain(all_containers(spec)).map(|owner| owner.child("securityContext"))
}

pub(in crate::validation) fn windows(spec: &Field<'_>, causes: &mut Causes) {
    let in_contexts = contexts(spec).flat_map(|context| LINUX_ONLY.map(|name| context.child(name)));
    let pointers = ["hostUsers", "shareProcessNamespace"].map(|name| spec.child(name));
    let flags = ["hostPID", "hostIPC"].map(|name| spec.child(name)).into_iter().filter(Field::is_true);
    for field in in_contexts.chain(pointers).chain(flags) {
        if field.is_set() && !field.value.as_array().is_some_and(Vec::is_empty) {
            causes.forbidden(&field, "cannot be set for a windows pod");
        }
    }
}

/// Checks that a pod with its own user namespace shares nothing with the host.
pub(super) fn user_namespace(spec: &Field<'_>, causes: &mut Causes) {
    const WHY: &str = "when `hostUsers` is false";
    if spec.value["hostUsers"] != false {
        return;
    }
    // Upstream capitalizes two of the paths.
    for (name, shown) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")] {
        if spec.child(name).is_true() {
            causes.forbidden(&spec.child(shown), WHY);
        }
    }
    for devices in all_containers(spec).iter().map(|c| c.child("volumeDevices")).filter(|list| list.len() > 0) {
        causes.forbidden(&devices, WHY);
    }
}

/// Checks that all containers or none are Windows host processes, and that those use the host's network.
pub(super) fn host_processes(spec: &Field<'_>, causes: &mut Causes) {
    let of_pod = spec.value["securityContext"]["windowsOptions"]["hostProcess"].as_bool();
    let (containers, mut count) = (all_containers(spec), 0);
    for container in &containers {
        let own = container.child("securityContext").child("windowsOptions").child("hostProcess");
        if let Some(of_pod) = of_pod.filter(|of_pod| own.is_set() && own.is_true() != *of_pod) {
            let why = format!("pod hostProcess value must be identical if both are specified, was {of_pod}");
            causes.invalid(&own, &why);
        }
        count += usize::from(own.value.as_bool().or(of_pod) == Some(true));
    }
    if count > 0 && count < containers.len() {
        let why = "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        causes.invalid_as(spec, "\"\"", why);
    }
    if count > 0 && !spec.child("hostNetwork").is_true() {
        let why = "hostNetwork must be true if pod contains any hostProcess containers";
        causes.invalid_as(&spec.child("hostNetwork"), "false", why);
    }
}

/// Checks the `windowsOptions` of a security context.
pub(in crate::validation) fn windows_options(options: &Field<'_>, causes: &mut Causes) {
    let (name, credentials) = (options.child("gmsaCredentialSpecName"), options.child("gmsaCredentialSpec"));
    if name.is_set() {
        causes.each(&name, names::dns_subdomain);
    }
    if credentials.value == "" {
        causes.invalid(&credentials, "gmsaCredentialSpec cannot be an empty string");
    } else if credentials.text().len() > MAX_CREDENTIAL_SPEC_BYTES {
        causes.invalid(&credentials, "gmsaCredentialSpec size must be under 64 KiB");
    }
    let user = options.child("runAsUserName");
    for why in user.value.as_str().map(user_name).unwrap_or_default() {
        causes.invalid(&user, &format!("runAsUserName{why}"));
    }
}

/// Returns the errors in `DOMAIN\user` or `user`.
fn user_name(text: &str) -> Vec<&'static str> {
    if text.is_empty() {
        return vec![" cannot be an empty string"];
    } else if text.contains(|c: char| c.is_ascii_control()) {
        return vec![" cannot contain control characters"];
    } else if text.matches('\\').count() > 1 {
        return vec![" cannot contain more than one backslash"];
    }
    let (domain, user) = text.split_once('\\').map_or((None, text), |(domain, user)| (Some(domain), user));
    let rules = [
        (domain.is_some_and(|d| d.len() > MAX_DOMAIN_BYTES), "'s Domain length must be under 256 characters"),
        (domain.is_some_and(|d| !is_domain(d)), "'s Domain doesn't match the NetBios nor the DNS format"),
        (user.is_empty(), "'s User cannot be empty"),
        (user.len() > MAX_USER_BYTES, "'s User length must not be longer than 104 characters"),
        (!user.is_empty() && user.trim_matches(['.', ' ']).is_empty(), "'s User cannot contain only periods or spaces"),
        (
            user.contains(|c| r#""/\:;|=,+*?<>@[]"#.contains(c)),
            r#"'s User cannot contain the following characters: "/\:;|=,+*?<>@[]"#,
        ),
    ];
    rules.into_iter().filter_map(|(is_broken, why)| is_broken.then_some(why)).collect()
}

fn is_domain(text: &str) -> bool {
    let is_net_bios = (1..=15).contains(&text.chars().count())
        && !text.starts_with('.')
        && !text.contains(|c| r#"\/:*?"<>|"#.contains(c));
    is_net_bios || text.split('.').all(|label| names::dns_label(&label.to_ascii_lowercase()).is_empty())
}
