//! Warnings about pod fields that Kubernetes acts on and Skein does not.

use crate::validation::field::Field;
use crate::validation::frozen::pod::all_containers;

use super::warnings::Warnings;

const IGNORED: &str = "has no effect in Skein";
const BLOCKS: &str = "is not supported by Skein, so the pod will not start";

/// Adds the warnings about a pod spec.
pub(super) fn of_spec(spec: &Field<'_>, warnings: &mut Warnings) {
    let context = spec.child("securityContext");
    if spec.value["hostUsers"] == false {
        warnings.add(&spec.child("hostUsers"), &format!("{IGNORED}; the pod runs in the host's user namespace"));
    }
    if context.value["supplementalGroupsPolicy"] == "Strict" {
        let text = format!("{IGNORED}; the user keeps the groups that the image gives it");
        warnings.add(&context.child("supplementalGroupsPolicy"), &text);
    }
    if context.has("seLinuxChangePolicy") {
        warnings.add(&context.child("seLinuxChangePolicy"), &format!("{IGNORED}; volumes are not relabeled"));
    }
    if spec.child("resourceClaims").len() > 0 {
        warnings.add(&spec.child("resourceClaims"), &format!("{IGNORED}; the pod runs without the claimed devices"));
    }
    pod_limits(spec, warnings);
    spec.child("volumes").items().for_each(|own| volume(&own, warnings));
    all_containers(spec).iter().for_each(|own| container(own, warnings));
}

/// Warns if containers that run together could exceed the pod's limits.
fn pod_limits(spec: &Field<'_>, warnings: &mut Warnings) {
    let limits = spec.child("resources").child("limits");
    let has_sidecar = spec.child("initContainers").items().any(|init| init.value["restartPolicy"] == "Always");
    if limits.len() > 0 && (has_sidecar || spec.child("containers").len() > 1) {
        warnings.add(&limits, "Skein applies these limits to each container, not to the sum of all containers");
    }
}

/// Warns if a resize changes the pod-level resources.
pub(super) fn of_resize(new: &Field<'_>, old: &Field<'_>, warnings: &mut Warnings) {
    let resources = new.child("spec").child("resources");
    if *resources.value != old.value["spec"]["resources"] {
        warnings
            .add(&resources, "Skein applies new pod-level limits to a container only when it restarts or is resized");
    }
}

fn volume(volume: &Field<'_>, warnings: &mut Warnings) {
    if volume.has("image") {
        warnings.add(&volume.child("image"), BLOCKS);
    }
    for projection in volume.child("projected").child("sources").items() {
        for name in ["clusterTrustBundle", "podCertificate"].into_iter().filter(|name| projection.has(name)) {
            warnings.add(&projection.child(name), BLOCKS);
        }
    }
}

fn container(container: &Field<'_>, warnings: &mut Warnings) {
    let proc_mount = container.child("securityContext").child("procMount");
    if proc_mount.text() == "Unmasked" {
        warnings.add(&proc_mount, &format!("{IGNORED}; /proc stays masked"));
    }
    for file in container.child("env").items().map(|variable| variable.child("valueFrom").child("fileKeyRef")) {
        if file.child("optional").is_true() {
            warnings.add(&file, &format!("{IGNORED}; the variable is not set"));
        } else if file.is_set() {
            warnings.add(&file, BLOCKS);
        }
    }
    for action in container.child("restartPolicyRules").items().map(|rule| rule.child("action")) {
        if action.text() == "RestartAllContainers" {
            warnings.add(&action, "Skein restarts only the container that exited");
        }
    }
}
