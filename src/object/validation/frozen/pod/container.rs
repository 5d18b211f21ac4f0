//! Frozen validation of containers: names, images, ports, mounts, and the restrictions on init containers.

use std::collections::BTreeSet;

use crate::validation as client;
use crate::validation::field::{Causes, Field, quoted};
use crate::validation::frozen::names;

use super::volume::Volumes;
use super::{env, handler, resize, resources, restart, user_id};

/// Checks all containers of a pod spec: regular, init, ephemeral. Names are unique among them.
pub(super) fn containers(spec: &Field<'_>, volumes: &Volumes<'_>, causes: &mut Causes) {
    let grace = spec.child("terminationGracePeriodSeconds").number();
    let regular = spec.child("containers");
    if regular.len() == 0 {
        causes.required(&regular, "");
    }
    let mut used = BTreeSet::new();
    for container in regular.items() {
        common(spec, &container, volumes, causes);
        unique_name(&container, &mut used, causes);
        handler::lifecycle_and_probes(&container, grace, causes);
        restart::policy(&container, causes);
    }
    host_ports(regular.items(), causes);
    init_containers(spec, volumes, &mut used, causes);
    let targets = used.clone();
    for container in spec.child("ephemeralContainers").items() {
        common(spec, &container, volumes, causes);
        unique_name(&container, &mut used, causes);
        causes.strict(|causes| trimmed_image(&container, causes));
        super::ephemeral::ephemeral(&container, &targets, causes);
    }
}

fn init_containers<'a>(spec: &Field<'a>, volumes: &Volumes<'_>, used: &mut BTreeSet<&'a str>, causes: &mut Causes) {
    let (init, grace) = (spec.child("initContainers"), spec.child("terminationGracePeriodSeconds").number());
    for container in init.items() {
        common(spec, &container, volumes, causes);
        restart::policy(&container, causes);
        unique_name(&container, used, causes);
        // Init containers run one at a time, so upstream checks each separately, always as index 0.
        host_ports(std::iter::once(container.named(format!("{}[0]", init.path))), causes);
        if container.child("restartPolicy").text() == "Always" {
            handler::lifecycle_and_probes(&container, grace, causes);
            continue;
        }
        for name in ["lifecycle", "livenessProbe", "readinessProbe", "startupProbe"] {
            if container.has(name) {
                let why = "may not be set for init containers without restartPolicy=Always";
                causes.forbidden(&container.child(name), why);
            }
        }
        causes.strict(|causes| client::pod::resize::never_restarts(&container, causes));
    }
}

fn unique_name<'a>(container: &Field<'a>, used: &mut BTreeSet<&'a str>, causes: &mut Causes) {
    let name = container.child("name");
    if !name.text().is_empty() && !used.insert(name.text()) {
        causes.duplicate(&name);
    }
}

/// Checks that the image of a pod's container has no surrounding whitespace. A template's may.
pub(super) fn trimmed_image(container: &Field<'_>, causes: &mut Causes) {
    let image = container.child("image");
    if image.text().trim() != image.text() {
        causes.invalid(&image, "must not have leading or trailing whitespace");
    }
}

fn common(spec: &Field<'_>, container: &Field<'_>, volumes: &Volumes<'_>, causes: &mut Causes) {
    causes.named(&container.child("name"), names::dns_label);
    if container.child("image").text().is_empty() {
        causes.required(&container.child("image"), "");
    }
    causes.one_of(&container.child("terminationMessagePolicy"), &["File", "FallbackToLogsOnError"]);
    ports(&container.child("ports"), causes);
    env::env(&container.child("env"), causes);
    env::env_from(&container.child("envFrom"), causes);
    mounts(container, volumes, causes);
    devices(&container.child("volumeDevices"), volumes, causes);
    causes.strict(|causes| {
        client::pod::container::no_overlap(
            container,
            ("volumeMounts", "mountPath"),
            ("volumeDevices", "devicePath"),
            causes,
        );
        client::pod::container::no_overlap(
            container,
            ("volumeDevices", "devicePath"),
            ("volumeMounts", "mountPath"),
            causes,
        );
    });
    causes.one_of(&container.child("imagePullPolicy"), &["Always", "IfNotPresent", "Never"]);
    resources::requirements(&container.child("resources"), causes);
    resize::policies(spec, container, causes);
    security(&container.child("securityContext"), causes);
    causes.strict(|causes| {
        client::pod::container::proc_mount(spec, &container.child("securityContext").child("procMount"), causes);
    });
}

/// Port protocols, in upstream's order.
const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

fn ports(ports: &Field<'_>, causes: &mut Causes) {
    let mut used = BTreeSet::new();
    for port in ports.items() {
        let name = port.child("name");
        if !name.text().is_empty() {
            let errors = names::port_name(name.text());
            if errors.is_empty() && !used.insert(name.text()) {
                causes.duplicate(&name);
            }
            causes.invalid_each(&name, errors);
        }
        let container_port = port.child("containerPort");
        match container_port.number().unwrap_or_default() {
            0 => causes.required(&container_port, ""),
            number => causes.invalid_each(&container_port, names::port_number(number)),
        }
        let host = port.child("hostPort");
        match host.number().unwrap_or_default() {
            0 => {}
            number => causes.invalid_each(&host, names::port_number(number)),
        }
        causes.one_of(&port.child("protocol"), PROTOCOLS);
    }
}

/// Checks that no host port is used twice by `containers`.
fn host_ports<'a>(containers: impl Iterator<Item = Field<'a>>, causes: &mut Causes) {
    let mut used = BTreeSet::new();
    for port in containers.flat_map(|c| c.child("ports").items().collect::<Vec<_>>()) {
        let host = port.child("hostPort");
        let number = host.number().unwrap_or_default();
        let key = format!("{}/{}/{number}", port.child("protocol").text(), port.child("hostIP").text());
        if number != 0 && !used.insert(key.clone()) {
            causes.duplicate_as(&host, &quoted(&key), "");
        }
    }
}

fn mounts(container: &Field<'_>, volumes: &Volumes<'_>, causes: &mut Causes) {
    let mounts = container.child("volumeMounts");
    let privileged = container.child("securityContext").child("privileged").is_true();
    let mut used = BTreeSet::new();
    for mount in mounts.items() {
        let (name, path) = (mount.child("name"), mount.child("mountPath"));
        if name.text().is_empty() {
            causes.required(&name, "");
        }
        if !volumes.contains_key(name.text()) {
            causes.not_found(&name);
        }
        if path.text().is_empty() {
            causes.required(&path, "");
        }
        if !used.insert(path.text()) {
            causes.invalid_as(&path, &quoted(path.text()), "must be unique");
        }
        mount_options(&mount, &mounts.path, privileged, causes);
    }
}

/// Checks the options of a mount. Upstream reports most errors on `list`, the path without the mount's index.
fn mount_options(mount: &Field<'_>, list: &str, privileged: bool, causes: &mut Causes) {
    let option = |name: &str| mount.child(name).named(format!("{list}.{name}"));
    let (part, expression, propagation) = (option("subPath"), option("subPathExpr"), option("mountPropagation"));
    super::volume::descending(&part, causes);
    if !part.text().is_empty() && !expression.text().is_empty() {
        causes.invalid(&mount.child("subPathExpr"), "subPathExpr and subPath are mutually exclusive");
    }
    super::volume::descending(&expression, causes);
    causes.supported(&propagation, &["Bidirectional", "HostToContainer", "None"]);
    if propagation.text() == "Bidirectional" && !privileged {
        causes.forbidden(&propagation, "Bidirectional mount propagation is available only to privileged containers");
    }
    let recursive = option("recursiveReadOnly");
    causes.strict(|causes| {
        causes.supported(&recursive, &["Disabled", "Enabled", "IfPossible"]);
        let is_wanted = ["Enabled", "IfPossible"].contains(&recursive.text());
        if is_wanted && !mount.child("readOnly").is_true() {
            causes.forbidden(&recursive, "may only be specified when readOnly is true");
        }
        if is_wanted && propagation.is_set() && propagation.text() != "None" {
            causes.forbidden(&recursive, "may only be specified when mountPropagation is None or not specified");
        }
    });
}

fn devices(devices: &Field<'_>, volumes: &Volumes<'_>, causes: &mut Causes) {
    let (mut names, mut paths) = (BTreeSet::new(), BTreeSet::new());
    for device in devices.items() {
        let (name, path) = (device.child("name"), device.child("devicePath"));
        super::volume::require_fields(&device, &["name", "devicePath"], causes);
        let source = volumes.get(name.text());
        if source.is_none() {
            causes.not_found(&name);
        }
        causes.strict(|causes| {
            if !name.text().is_empty() && !names.insert(name.text()) {
                causes.invalid(&name, "must be unique");
            }
            if source.is_some_and(|source| !["persistentVolumeClaim", "ephemeral"].contains(source)) {
                let why = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                causes.invalid(&name, why);
            }
            if path.text().split('/').any(|step| step == "..") {
                causes.invalid(&path, "can not contain backsteps ('..')");
            } else if !paths.insert(path.text()) {
                causes.invalid_as(&path, &quoted(path.text()), "must be unique");
            }
        });
    }
}

fn security(context: &Field<'_>, causes: &mut Causes) {
    user_id(&context.child("runAsUser"), causes);
    user_id(&context.child("runAsGroup"), causes);
    super::kernel::profiles(context, causes);
    causes.strict(|causes| client::pod::os::windows_options(&context.child("windowsOptions"), causes));
    let escalation = context.child("allowPrivilegeEscalation");
    if escalation.value == &serde_json::Value::Bool(false) {
        if context.child("privileged").is_true() {
            let why = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
            causes.invalid_as(context, &context.value.to_string(), why);
        }
        let mut added = context.child("capabilities").child("add").items().map(|c| c.text()).collect::<Vec<_>>();
        added.retain(|c| *c == "CAP_SYS_ADMIN");
        if !added.is_empty() {
            let why = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
            causes.invalid_as(context, &context.value.to_string(), why);
        }
    }
}
