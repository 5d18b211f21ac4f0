//! Adds what device plugins allocate to a container's configuration.

use std::path::Path;

use bollard::models::{ContainerCreateBody, ContainerInspectResponse, DeviceMapping, DeviceRequest, HostConfig};

use skein_kubelet::action::{ContainerSpec, PodRef, labels};
use skein_kubelet::device_plugins::Assignment;

use crate::device_plugins::wire::{Allocation, DeviceSpec, Mount};

use super::client::label_of;
use super::equip::resolve_device;
use super::error::Error;
use super::host_paths::{self, Usage};
use super::{Engine, blocking, body, lock};

/// Prefix of the annotations whose values list CDI devices. CRI runtimes read them, but Docker does not.
const CDI_ANNOTATION: &str = "cdi.k8s.io/";

impl Engine {
    /// Has the plugins allocate a container's devices, and applies their answers to `body`.
    pub(super) async fn allocate_devices(
        &self,
        pod: &PodRef,
        spec: &ContainerSpec,
        body: &mut ContainerCreateBody,
    ) -> Result<(), Error> {
        for (i, (resource, ids)) in spec.plugin_devices.iter().enumerate() {
            let unusable = |why: Error| Error::Device(format!("failed to add the devices of {resource}: {why}"));
            let registry = self.device_plugins.get().ok_or_else(|| Error::Device("device plugins are off".into()))?;
            let allocated = Box::pin(registry.allocate(resource, ids)).await;
            let mut allocation = allocated.map_err(|error| Error::Device(error.to_string()))?;
            for (j, mount) in allocation.mounts.iter_mut().enumerate() {
                self.pin_mount(pod, spec, mount, &format!("device-{i}-{j}")).await.map_err(unusable)?;
            }
            let has_cdi = lock(&self.host).has_cdi;
            apply(allocation, has_cdi, body).map_err(unusable)?;
        }
        Ok(())
    }

    /// Keeps the data directory out of a plugin's mount, as out of a `hostPath` volume.
    async fn pin_mount(&self, pod: &PodRef, spec: &ContainerSpec, mount: &mut Mount, name: &str) -> Result<(), Error> {
        // NVIDIA's runtime can take its list of devices from mounts, which it recognises by this source.
        if spec.may_mount_data_dir || mount.host_path == "/dev/null" {
            return Ok(());
        }
        let (source, data_dir) = (Path::new("/").join(&mount.host_path), self.config.dir.clone());
        if source.parent().is_none() {
            // `pin` trusts admission to have checked a mount of the root directory.
            return Err(Error::Device(format!("the host path {:?} cannot be mounted", mount.host_path)));
        }
        let place = self.dir(pod.uid).sub_paths(&spec.name).join(name);
        let usage = Usage::of(&spec.security, mount.read_only, false);
        let pinned = blocking(move || host_paths::pin(&source, &place, &data_dir, usage)).await?;
        mount.host_path = pinned.display().to_string();
        Ok(())
    }
}

/// Returns the devices with which a container was created.
pub fn assignment_of(found: &ContainerInspectResponse) -> Assignment {
    label_of(found, labels::PLUGIN_DEVICES).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}

/// Applies an allocation. A variable or path that the container already has stays as it is.
fn apply(allocation: Allocation, has_cdi: bool, body: &mut ContainerCreateBody) -> Result<(), Error> {
    let env = body.env.get_or_insert_default();
    for (name, value) in allocation.env {
        if !env.iter().any(|own| own.split('=').next() == Some(name.as_str())) {
            env.push(format!("{name}={value}"));
        }
    }
    let host = body.host_config.get_or_insert_default();
    let mut cdi_names = Vec::from_iter(allocation.cdi_devices.into_iter().map(|device| device.name));
    for (key, value) in allocation.annotations {
        if key.starts_with(CDI_ANNOTATION) {
            cdi_names.extend(value.split(',').map(str::to_owned));
        } else {
            host.annotations.get_or_insert_default().entry(key).or_insert(value);
        }
    }
    // Intel's plugins name each device both ways, for runtimes without CDI.
    if has_cdi || allocation.devices.is_empty() {
        add_cdi_devices(cdi_names, has_cdi, host)?;
    }
    allocation.devices.into_iter().for_each(|device| add_device(device, host));
    let mounts = host.mounts.get_or_insert_default();
    for Mount { container_path, host_path, read_only } in allocation.mounts {
        if !mounts.iter().any(|own| own.target.as_deref().map(Path::new) == Some(Path::new(&container_path))) {
            mounts.push(body::bind(Path::new(&host_path), &container_path, read_only));
        }
    }
    Ok(())
}

fn add_cdi_devices(mut names: Vec<String>, has_cdi: bool, host: &mut HostConfig) -> Result<(), Error> {
    let Some(first) = names.first() else { return Ok(()) };
    if !has_cdi {
        return Err(Error::Device(format!(
            "{first:?} is a CDI device, which needs Docker 25 or newer with \"features\": {{\"cdi\": true}} in \
             /etc/docker/daemon.json, or Podman 5.8"
        )));
    }
    names.sort();
    names.dedup();
    let request = DeviceRequest { driver: Some("cdi".into()), device_ids: Some(names), ..Default::default() };
    host.device_requests.get_or_insert_default().push(request);
    Ok(())
}

fn add_device(device: DeviceSpec, host: &mut HostConfig) {
    let mapping = DeviceMapping {
        path_on_host: Some(device.host_path),
        path_in_container: Some(device.container_path),
        cgroup_permissions: Some(if device.permissions.is_empty() { "rwm".into() } else { device.permissions }),
    };
    let devices = host.devices.get_or_insert_default();
    for resolved in resolve_device(mapping) {
        if !devices.iter().any(|own| own.path_in_container == resolved.path_in_container) {
            devices.push(resolved);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::device_plugins::wire::CdiDevice;

    use super::*;

    fn null() -> DeviceSpec {
        DeviceSpec { container_path: "/dev/card".into(), host_path: "/dev/null".into(), permissions: "r".into() }
    }

    #[test]
    fn the_containers_variables_win_and_shares_of_one_device_are_added_once() {
        let mount = Mount { container_path: "/lib/card".into(), host_path: "/opt/card".into(), read_only: true };
        let env = [("A", "plugin"), ("AB", "plugin")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let allocation = Allocation { env, mounts: vec![mount; 2], devices: vec![null(); 2], ..Default::default() };
        let mut body = ContainerCreateBody { env: Some(vec!["AB=own".into()]), ..Default::default() };
        apply(allocation, false, &mut body).unwrap();
        assert_eq!(body.env.unwrap(), ["AB=own", "A=plugin"]);
        let host = body.host_config.unwrap();
        assert_eq!(host.mounts.unwrap(), [body::bind(Path::new("/opt/card"), "/lib/card", true)]);
        assert_eq!(host.devices.unwrap().len(), 1);
    }

    #[test]
    fn without_cdi_a_container_starts_only_if_it_gets_device_files() {
        let requests = |has_cdi, devices| {
            let annotations = [("cdi.k8s.io/x".to_owned(), "a.example/d=0,a.example/d=1".to_owned())].into();
            let cdi_devices = vec![CdiDevice { name: "a.example/d=1".into() }];
            let mut body = ContainerCreateBody::default();
            apply(Allocation { annotations, cdi_devices, devices, ..Default::default() }, has_cdi, &mut body)
                .map(|()| body.host_config.unwrap().device_requests.unwrap_or_default())
        };
        let with_cdi = requests(true, vec![null()]).unwrap().remove(0);
        assert_eq!(with_cdi.device_ids.unwrap(), ["a.example/d=0", "a.example/d=1"]);
        assert!(requests(false, vec![null()]).unwrap().is_empty());
        assert!(requests(false, Vec::new()).unwrap_err().to_string().contains("is a CDI device"));
    }
}
