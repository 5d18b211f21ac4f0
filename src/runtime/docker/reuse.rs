//! Starts an exited container again, with the files that it has written.
//!
//! Docker fixes a container's sandbox, mounts and devices when it creates it. So the pause container is started again
//! too, and a container is replaced if a new one would get anything else: it must never write to a volume's former place.
//!
//! A start that fails removes nothing, since its cause may pass.

use std::path::Path;

use bollard::models::{ContainerInspectResponse, ContainerStateStatusEnum as Status, ContainerUpdateBody, HostConfig};

use skein_kubelet::action::{ContainerSpec, PodEvent, PodRef, SandboxSpec, labels};

use super::allocation::assignment_of;
use super::client::{Client, label_of};
use super::container::{attempt_of, is_running, state_of};
use super::equip::Inherited;
use super::error::Error;
use super::{Engine, podman};

impl Engine {
    /// Starts the container `id` again and returns it. `None` if a new one is needed. The caller holds the volumes.
    pub(super) async fn launch_again(
        &self,
        client: &Client,
        pod: &PodRef,
        spec: &ContainerSpec,
        id: &str,
        inherited: Inherited,
    ) -> Result<Option<ContainerInspectResponse>, Error> {
        let found = match client.inspect(id).await {
            Err(error) if error.is_missing() => return Ok(None),
            other => other?,
        };
        // The file of its termination message is named after its first attempt.
        let first = ContainerSpec { attempt: attempt_of(&found), ..spec.clone() };
        let wanted = self.configure(client, pod, first, inherited).await?.host_config.unwrap_or_default();
        // A new container could not start either, and the device may only be unplugged.
        let mut devices = wanted.devices.iter().flatten().filter_map(|device| device.path_on_host.as_deref());
        if let Some(path) = devices.find(|path| !Path::new(path).exists()) {
            return Err(Error::Files(format!("the device {path:?} does not exist")));
        }
        if let Some(why) = obstacle(&found, spec, &wanted, client.is_podman) {
            let message = format!("{} gets a new container, without the files outside its volumes: {why}", spec.name);
            self.report(pod, PodEvent::Warning { reason: "ContainerReplaced", message }).await;
            return Ok(None);
        }
        // An earlier call has timed out.
        if is_running(&found) {
            return Ok(Some(found));
        }
        if let Some(limits) = changed_limits(&found, &wanted) {
            client.update(id, limits).await?;
        }
        let own_name = found.name.as_deref().map(|name| name.trim_start_matches('/'));
        if let Some(chosen) = label_of(&found, labels::CHOSEN_NAME).filter(|chosen| Some(*chosen) != own_name) {
            self.release_name(client, pod, chosen).await?;
            self.assign_name(client, pod, id, chosen).await;
        }
        let _permit = self.starts.acquire().await.expect("the semaphore is never closed");
        let _thawed = self.hold_thawed(pod).await;
        self.start_again(client, pod, id).await?;
        client.inspect(id).await.map(Some)
    }

    /// Starts an exited container or sandbox. Its exit event is deferred while it is `starting`.
    pub(super) async fn start_again(&self, client: &Client, pod: &PodRef, id: &str) -> Result<(), Error> {
        self.with_pod(pod.uid, |pod_state| {
            pod_state.starting = Some(id.to_owned());
            pod_state.died_early = false;
            pod_state.ended.remove(id);
            pod_state.restarted.insert(id.to_owned());
        });
        let started = client.start(id).await;
        if started.is_err() {
            self.with_pod(pod.uid, |pod_state| {
                pod_state.starting = None;
                pod_state.restarted.remove(id);
            });
        }
        started
    }
}

/// Returns whether a pause container can serve as the sandbox of `spec` once more. `systemd` is whether that is
/// the daemon's cgroup driver.
pub fn suits_sandbox(found: &ContainerInspectResponse, spec: &SandboxSpec, systemd: bool) -> bool {
    let address = spec.address.map(|address| address.to_string());
    let network = found.host_config.as_ref().and_then(|host| host.network_mode.as_deref());
    // That of a deferred sandbox has joined the network of a container that is gone.
    let has_own_network = network.is_none_or(|mode| !mode.starts_with("container:"));
    // Only the other driver takes a path as the parent.
    let parent = found.host_config.as_ref().and_then(|host| host.cgroup_parent.as_deref()).unwrap_or_default();
    let suits_driver = !(systemd && parent.starts_with('/'));
    spec.is_reusable
        && suits_driver
        && has_own_network
        && is_intact(found)
        && label_of(found, labels::ADDRESS) == address.as_deref()
}

fn is_intact(found: &ContainerInspectResponse) -> bool {
    !matches!(state_of(found).status, Some(Status::DEAD | Status::REMOVING)) && !podman::is_retired(found)
}

/// Returns why a container cannot stand in for a new one with the settings `wanted`.
fn obstacle(
    found: &ContainerInspectResponse,
    spec: &ContainerSpec,
    wanted: &HostConfig,
    is_podman: bool,
) -> Option<&'static str> {
    let host = found.host_config.clone().unwrap_or_default();
    // As with Docker, a name that has moved to another image changes nothing.
    let has_image =
        label_of(found, labels::HASH) == Some(&spec.hash) && (spec.image_id.is_none() || spec.image_id == found.image);
    // Podman does not list a container's devices as they were given.
    let has_devices = (is_podman || has_devices(&host, wanted)) && assignment_of(found) == spec.plugin_devices;
    if !is_intact(found) {
        Some("Docker has begun to remove the old one")
    } else if !has_image {
        Some("its image has changed")
    } else if host.network_mode != wanted.network_mode {
        Some("its pod has a new sandbox")
    } else if !has_mounts(found, wanted) {
        Some("a volume is in another place")
    } else if !has_devices {
        Some("a device has changed")
    } else {
        None
    }
}

fn has_mounts(found: &ContainerInspectResponse, wanted: &HostConfig) -> bool {
    let is_mounted = |source: &str, target: &str| {
        let is = |own: &Option<String>, path: &str| own.as_deref().map(Path::new) == Some(Path::new(path));
        found.mounts.iter().flatten().any(|own| is(&own.source, source) && is(&own.destination, target))
    };
    let mounts = wanted.mounts.iter().flatten().map(|mount| mount.source.as_deref().zip(mount.target.as_deref()));
    let binds = wanted.binds.iter().flatten().map(|bind| {
        let mut parts = bind.split(':');
        parts.next().zip(parts.next())
    });
    mounts.chain(binds).all(|paths| paths.is_some_and(|(source, target)| is_mounted(source, target)))
}

fn has_devices(host: &HostConfig, wanted: &HostConfig) -> bool {
    let paths = |host: &HostConfig| {
        let devices = host.devices.iter().flatten();
        let mut paths = Vec::from_iter(devices.map(|it| (it.path_in_container.clone(), it.path_on_host.clone())));
        paths.sort();
        paths
    };
    let gpus = |host: &HostConfig| {
        let requests = host.device_requests.iter().flatten();
        Vec::from_iter(requests.flat_map(|request| request.device_ids.clone().unwrap_or_default()))
    };
    paths(host) == paths(wanted) && gpus(host) == gpus(wanted)
}

/// Returns the limits to set if the pod was resized while its container did not run.
fn changed_limits(found: &ContainerInspectResponse, wanted: &HostConfig) -> Option<ContainerUpdateBody> {
    let host = found.host_config.as_ref()?;
    let differs = |wanted: Option<i64>, own: Option<i64>| wanted.is_some() && wanted != own;
    let HostConfig { memory, memory_swap, cpu_period, cpu_quota, cpu_shares, .. } = *wanted;
    let limits = ContainerUpdateBody { memory, memory_swap, cpu_period, cpu_quota, cpu_shares, ..Default::default() };
    (differs(memory, host.memory) || differs(cpu_quota, host.cpu_quota)).then_some(limits)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_container_is_replaced_only_if_a_new_one_would_differ() {
        let device = json!({"PathOnHost": "/dev/ttyUSB0", "PathInContainer": "/dev/zigbee"});
        let host = json!({"NetworkMode": "container:pause", "Devices": [device]});
        let mut wanted = host.clone();
        wanted["Mounts"] = json!([{"Source": "/volume/data-0", "Target": "/data/"}]);
        wanted["Binds"] = json!(["/photos:/photos:z"]);
        let wanted: HostConfig = serde_json::from_value(wanted).unwrap();
        let mounts = [("/volume/data-0", "/data"), ("/photos", "/photos"), ("/anonymous", "/cache")];
        let mounts = mounts.map(|(source, target)| json!({"Source": source, "Destination": target}));
        let found = json!({"Image": "sha256:a", "State": {"Status": "exited"}, "HostConfig": host, "Mounts": mounts,
            "Config": {"Labels": {labels::HASH: "h"}}});
        let judge = |pointer: &str, value: &str, image_id: Option<&str>| {
            let mut found = found.clone();
            *found.pointer_mut(pointer).unwrap() = Value::from(value);
            let spec = ContainerSpec { hash: "h".into(), image_id: image_id.map(Into::into), ..Default::default() };
            obstacle(&serde_json::from_value(found).unwrap(), &spec, &wanted, false)
        };
        assert_eq!(judge("/Image", "sha256:b", None), None);
        assert_eq!(judge("/Image", "sha256:a", Some("sha256:a")), None);
        for (pointer, value, why) in [
            ("/Image", "sha256:b", "its image has changed"),
            ("/State/Status", "dead", "Docker has begun to remove the old one"),
            ("/HostConfig/NetworkMode", "container:other", "its pod has a new sandbox"),
            ("/Mounts/0/Source", "/volume/data-1", "a volume is in another place"),
            ("/Mounts/1/Source", "/old-photos", "a volume is in another place"),
            ("/HostConfig/Devices/0/PathOnHost", "/dev/ttyUSB1", "a device has changed"),
        ] {
            assert_eq!(judge(pointer, value, Some("sha256:a")), Some(why), "{pointer}");
        }
    }
}
