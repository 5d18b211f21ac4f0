//! Frozen validation of a pod's kernel settings: sysctls, namespaces, and seccomp and AppArmor profiles.

use std::collections::BTreeSet;

use crate::sysctl::{self, Namespace};
use crate::validation as client;
use crate::validation::field::{Causes, Field};

const SYSCTL_FORM: &str = r"must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
const PROFILES: [&str; 3] = ["Localhost", "RuntimeDefault", "Unconfined"];

/// Checks the kernel settings in a pod's spec.
pub(super) fn of_pod(spec: &Field<'_>, causes: &mut Causes) {
    let (context, shares) = (spec.child("securityContext"), spec.child("shareProcessNamespace"));
    if shares.is_true() && spec.child("hostPID").is_true() {
        let field = shares.named(context.child("shareProcessNamespace").path);
        causes.invalid(&field, "ShareProcessNamespace and HostPID cannot both be enabled");
    }
    let mut seen = BTreeSet::new();
    for name in context.child("sysctls").items().map(|sysctl| sysctl.child("name")) {
        if name.text().is_empty() {
            causes.required(&name, "");
        } else if !is_sysctl(name.text()) {
            causes.invalid(&name, SYSCTL_FORM);
        } else if !seen.insert(name.text()) {
            causes.duplicate(&name);
        }
        let of_host = match sysctl::namespace(name.text()) {
            Some(Namespace::Net) => "hostNetwork",
            Some(Namespace::Ipc) => "hostIPC",
            None => continue,
        };
        if spec.child(of_host).is_true() {
            causes.invalid(&name, &format!("may not be specified when '{of_host}' is true"));
        }
    }
    profiles(&context, causes);
}

fn is_sysctl(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_part = |part: &str| {
        part.starts_with(plain) && part.ends_with(plain) && part.chars().all(|c| plain(c) || c == '-' || c == '_')
    };
    name.len() <= 253 && name.split(['.', '/']).all(is_part)
}

/// Checks the profiles of a pod's or a container's security context.
pub(super) fn profiles(context: &Field<'_>, causes: &mut Causes) {
    for (field, module) in [("seccompProfile", "seccomp"), ("appArmorProfile", "AppArmor")] {
        let (kind, name) = (context.child(field).child("type"), context.child(field).child("localhostProfile"));
        match kind.text() {
            _ if !context.has(field) => {}
            "" => causes.required(&kind, &format!("type is required when {field} is set")),
            other if !PROFILES.contains(&other) => causes.not_supported(&kind, &PROFILES),
            "Localhost" if !name.is_set() || (module == "AppArmor" && name.text().is_empty()) => {
                causes.required(&name, &format!("must be set when {module} type is Localhost"));
            }
            "Localhost" if module == "seccomp" => super::volume::descending(&name, causes),
            "Localhost" => causes.strict(|causes| client::pod::kernel::app_armor_name(&name, causes)),
            _ if name.is_set() => causes.invalid(&name, &format!("can only be set when {module} type is Localhost")),
            _ => {}
        }
        if module == "seccomp" && name.is_set() && !PROFILES.contains(&kind.text()) {
            causes.invalid(&name, "can only be set when seccomp type is Localhost");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_kernel_settings_are_rejected() {
        let names = ["foo-", "kernel.shmmax", "safe-and-unsafe", "bar..", "kernel.shmmax", "net/core/somaxconn"];
        let spec = json!({"hostNetwork": true, "hostPID": true, "shareProcessNamespace": true, "securityContext": {
            "sysctls": names.map(|name| json!({"name": name, "value": "1"})),
            "seccompProfile": {"type": "Localhost", "localhostProfile": "../identity"},
            "appArmorProfile": {"type": "Localhost"}}});
        let mut causes = Causes::default();
        of_pod(&Field::root(&spec), &mut causes);
        let messages: Vec<String> =
            causes.distinct().iter().map(|cause| cause.to_string().replace(SYSCTL_FORM, "FORM")).collect();
        let expected = [
            "shareProcessNamespace: Invalid value: true: ShareProcessNamespace and HostPID cannot both be enabled",
            r#"sysctls[0].name: Invalid value: "foo-": FORM"#,
            r#"sysctls[3].name: Invalid value: "bar..": FORM"#,
            r#"sysctls[4].name: Duplicate value: "kernel.shmmax""#,
            r#"sysctls[5].name: Invalid value: "net/core/somaxconn": may not be specified when 'hostNetwork' is true"#,
            r#"seccompProfile.localhostProfile: Invalid value: "../identity": must not contain '..'"#,
            "appArmorProfile.localhostProfile: Required value: must be set when AppArmor type is Localhost",
        ];
        assert_eq!(messages, expected.map(|text| format!("securityContext.{text}")));
    }
}
