//! Checks on kernel confinement: AppArmor, SELinux and seccomp profiles, sysctls, and `/proc` masking.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::sysctl;

use super::{Pod, Violation, containers, plural, quoted, setters, text};

/// Allowed SELinux types, each with the minor version that first allows it.
const SE_LINUX_TYPES: [(&str, u64); 5] =
    [("", 0), ("container_t", 0), ("container_init_t", 0), ("container_kvm_t", 0), ("container_engine_t", 31)];

/// The minor version in which seccomp profiles moved from annotations to fields.
const SECCOMP_FIELDS: u64 = 19;

const APP_ARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_ANNOTATION_OF: &str = "container.seccomp.security.alpha.kubernetes.io/";

fn allows(table: &[(&str, u64)], name: &str, minor: u64) -> bool {
    table.iter().any(|(known, since)| *known == name && *since <= minor)
}

/// Returns the profile type that a pod or container sets, if it is forbidden.
fn bad_type<'a>(of: &'a Value, field: &str) -> Option<&'a str> {
    let profile = &of["securityContext"][field];
    profile.is_object().then(|| text(&profile["type"])).filter(|name| !["RuntimeDefault", "Localhost"].contains(name))
}

/// Returns where a forbidden profile type is set, and the forbidden types.
fn bad_types<'a>(pod: &Pod<'a>, field: &str) -> (Vec<String>, BTreeSet<&'a str>) {
    let of_pod = bad_type(pod.spec, field);
    let mut types = BTreeSet::from_iter(of_pod);
    let bad = pod.containers_where(|container| {
        let own = bad_type(container, field);
        types.extend(own);
        own.is_some()
    });
    (setters(of_pod.is_some(), &bad), types)
}

pub(super) fn app_armor(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let (mut setters, types) = bad_types(pod, "appArmorProfile");
    let is_allowed = |profile: &str| ["", "runtime/default"].contains(&profile) || profile.starts_with("localhost/");
    let annotations = pod.annotations.as_object().into_iter().flatten();
    let bad = annotations.filter(|(name, value)| name.starts_with(APP_ARMOR_ANNOTATION) && !is_allowed(text(value)));
    let bad: BTreeSet<_> = bad.map(|(name, value)| format!("{name}={:?}", text(value))).collect();
    if !bad.is_empty() {
        setters.push(plural("annotation", "annotations", bad.len()).to_owned());
    }
    let values: Vec<_> = types.into_iter().chain(bad.iter().map(String::as_str)).collect();
    (!setters.is_empty()).then(|| {
        let detail = format!("{} must not set AppArmor profile type to {}", setters.join(" and "), quoted(&values));
        let reason = plural("forbidden AppArmor profile", "forbidden AppArmor profiles", values.len());
        Violation { reason, detail }
    })
}

pub(super) fn proc_mount(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let mut types = BTreeSet::<&str>::new();
    let bad = pod.containers_where(|container| {
        let own = container["securityContext"]["procMount"].as_str().filter(|kind| *kind != "Default");
        types.extend(own);
        own.is_some()
    });
    (!bad.is_empty()).then(|| {
        let detail = format!("{} must not set securityContext.procMount to {}", containers(&bad), quoted(&types));
        Violation { reason: "procMount", detail }
    })
}

pub(super) fn se_linux(pod: &Pod<'_>, minor: u64) -> Option<Violation> {
    let (mut types, mut user, mut role) = (BTreeSet::<String>::new(), false, false);
    let mut is_bad = |of: &Value| {
        let options = &of["securityContext"]["seLinuxOptions"];
        let [own_type, own_user, own_role] = ["type", "user", "role"].map(|field| text(&options[field]));
        let bad_type = !allows(&SE_LINUX_TYPES, own_type, minor);
        if bad_type {
            types.insert(own_type.to_owned());
        }
        user |= !own_user.is_empty();
        role |= !own_role.is_empty();
        bad_type || !own_user.is_empty() || !own_role.is_empty()
    };
    let of_pod = is_bad(pod.spec);
    let setters = setters(of_pod, &pod.containers_where(|container| is_bad(container)));
    (!setters.is_empty()).then(|| {
        let types = (!types.is_empty()).then(|| format!("{} {}", plural("type", "types", types.len()), quoted(&types)));
        let user = user.then(|| "user may not be set".to_owned());
        let role = role.then(|| "role may not be set".to_owned());
        let what: Vec<_> = [types, user, role].into_iter().flatten().collect();
        let (subjects, what) = (setters.join(" and "), what.join("; "));
        Violation {
            reason: "seLinuxOptions",
            detail: format!("{subjects} set forbidden securityContext.seLinuxOptions: {what}"),
        }
    })
}

pub(super) fn seccomp(pod: &Pod<'_>, minor: u64) -> Option<Violation> {
    if minor < SECCOMP_FIELDS {
        return seccomp_annotations(pod);
    }
    let (setters, types) = bad_types(pod, "seccompProfile");
    (!setters.is_empty()).then(|| must_not_be(&setters, &types))
}

fn must_not_be(setters: &[String], types: &BTreeSet<&str>) -> Violation {
    let (subjects, types) = (setters.join(" and "), quoted(types));
    let detail = format!("{subjects} must not set securityContext.seccompProfile.type to {types}");
    Violation { reason: "seccompProfile", detail }
}

fn seccomp_annotations(pod: &Pod<'_>) -> Option<Violation> {
    let is_allowed =
        |profile: &str| ["runtime/default", "docker/default"].contains(&profile) || profile.starts_with("localhost/");
    let of_containers =
        pod.containers().map(|container| format!("{SECCOMP_ANNOTATION_OF}{}", text(&container["name"])));
    let names = [SECCOMP_ANNOTATION.to_owned()].into_iter().chain(of_containers);
    let given = names.filter_map(|name| pod.annotations[&name].as_str().map(|profile| (name, profile)));
    let bad = given.filter(|(_, profile)| !is_allowed(profile)).map(|(name, profile)| format!("{name}={profile:?}"));
    let bad = Vec::from_iter(BTreeSet::from_iter(bad));
    (!bad.is_empty()).then(|| {
        let what = plural("annotation", "annotations", bad.len());
        Violation { reason: "seccompProfile", detail: format!("forbidden {what} {}", bad.join(", ")) }
    })
}

pub(super) fn restricted_seccomp(pod: &Pod<'_>, _: u64) -> Option<Violation> {
    let (setters, types) = bad_types(pod, "seccompProfile");
    if !setters.is_empty() {
        return Some(must_not_be(&setters, &types));
    }
    let is_set = |of: &Value| of["securityContext"]["seccompProfile"].is_object();
    let unset = pod.containers_where(|container| !is_set(pod.spec) && !is_set(container));
    (!unset.is_empty()).then(|| {
        let subjects = containers(&unset);
        let detail = format!(
            r#"pod or {subjects} must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost""#
        );
        Violation { reason: "seccompProfile", detail }
    })
}

pub(super) fn sysctls(pod: &Pod<'_>, minor: u64) -> Option<Violation> {
    let set = pod.spec["securityContext"]["sysctls"].as_array().into_iter().flatten().map(|s| text(&s["name"]));
    let bad: Vec<_> = set.filter(|name| !allows(&sysctl::SAFE, name, minor)).collect();
    (!bad.is_empty()).then(|| Violation { reason: "forbidden sysctls", detail: bad.join(", ") })
}
