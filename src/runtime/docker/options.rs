//! Maps [container options](skein_object::container_options) to Docker's settings, and reads an image's health check.

use std::time::Duration;

use bollard::models::{
    ContainerCreateBody, DeviceMapping, DeviceRequest, HostConfig, HostConfigCgroupnsModeEnum, ResourcesUlimits,
};
use serde_json::Value;

use skein_kubelet::action::Healthcheck;
use skein_object::container_options::ContainerOptions;

use super::client::Client;
use super::equip::resolve_device;
use super::error::Error;

/// The option that Docker's client, not its daemon, turns into empty lists of masked and read-only paths.
const UNMASKED: &str = "systempaths=unconfined";

/// Applies a container's options on top of its other settings.
pub fn apply(options: &ContainerOptions, body: &mut ContainerCreateBody) {
    if !options.is_set() {
        return;
    }
    body.stop_signal = text(options.get("stopSignal"));
    if *options.get("noEntrypoint") == true {
        body.entrypoint.get_or_insert_default();
    }
    let host = body.host_config.get_or_insert_default();
    host.init = Some(*options.get("init") == true);
    host.group_add.get_or_insert_default().extend(options.items("groupAdd").filter_map(text));
    host.tmpfs = Some(options.entries("tmpfs").filter_map(|(path, how)| Some((path.clone(), text(how)?))).collect());
    apply_limits(options, host);
    apply_isolation(options, host);
    apply_devices(options, host);
}

/// Returns whether Docker mounts a tmpfs at `path`. A volume at the same path is only there for Kubernetes.
pub fn has_tmpfs_at(options: &ContainerOptions, path: &str) -> bool {
    options.get("tmpfs")[path].is_string() || path == "/dev/shm" && options.get("shmSize").is_number()
}

fn apply_limits(options: &ContainerOptions, host: &mut HostConfig) {
    let number = |key| options.get(key).as_i64();
    // The node's limit protects the node, so a pod can only lower it.
    host.pids_limit = number("pidsLimit").filter(|limit| *limit > 0).into_iter().chain(host.pids_limit).min();
    host.oom_score_adj = number("oomScoreAdj").or(host.oom_score_adj);
    host.oom_kill_disable = options.get("oomKillDisable").as_bool();
    host.cpu_shares = number("cpuShares").or(host.cpu_shares);
    host.cpuset_cpus = text(options.get("cpuset"));
    host.blkio_weight = number("blkioWeight").and_then(|weight| weight.try_into().ok());
    // Docker refuses a swap limit without a memory limit, which is left out where the kernel cannot enforce it.
    host.memory_swap = host.memory.and(number("memorySwap").or(host.memory_swap));
    host.memory_swappiness = number("memorySwappiness");
    host.memory_reservation = number("memoryReservation");
    for (name, limit) in options.entries("ulimits") {
        let ulimits = host.ulimits.get_or_insert_default();
        ulimits.retain(|default| default.name.as_ref() != Some(name));
        let (soft, hard) = (limit["soft"].as_i64(), limit["hard"].as_i64());
        ulimits.push(ResourcesUlimits { name: Some(name.clone()), soft, hard });
    }
}

fn apply_isolation(options: &ContainerOptions, host: &mut HostConfig) {
    host.cgroupns_mode = options.text("cgroup").and_then(|mode| mode.parse::<HostConfigCgroupnsModeEnum>().ok());
    host.uts_mode = text(options.get("uts"));
    host.userns_mode = text(options.get("usernsMode"));
    // A RuntimeClass may be a sandbox that an administrator requires.
    host.runtime = host.runtime.take().or(text(options.get("runtime")));
    if let profile @ Value::Object(_) = options.get("seccomp") {
        host.security_opt.get_or_insert_default().push(format!("seccomp={profile}"));
    }
    for option in options.items("securityOpt").filter_map(text) {
        if option == UNMASKED {
            (host.masked_paths, host.readonly_paths) = (Some(Vec::new()), Some(Vec::new()));
        } else {
            host.security_opt.get_or_insert_default().push(option);
        }
    }
}

fn apply_devices(options: &ContainerOptions, host: &mut HostConfig) {
    host.device_cgroup_rules = texts(options.get("deviceCgroupRules"));
    for device in options.items("devices") {
        let source = text(&device["source"]).unwrap_or_default();
        if source.starts_with('/') {
            host.devices.get_or_insert_default().extend(resolve_device(DeviceMapping {
                path_in_container: text(&device["target"]).or(Some(source.clone())),
                path_on_host: Some(source),
                cgroup_permissions: text(&device["permissions"]).or(Some("rwm".into())),
            }));
        } else {
            let (driver, device_ids) = (Some("cdi".into()), Some(vec![source]));
            host.device_requests.get_or_insert_default().push(DeviceRequest {
                driver,
                device_ids,
                ..Default::default()
            });
        }
    }
    for gpu in options.items("gpus") {
        host.device_requests.get_or_insert_default().push(gpu_request(gpu));
    }
}

fn gpu_request(gpu: &Value) -> DeviceRequest {
    let (driver, device_ids) = (text(&gpu["driver"]), texts(&gpu["deviceIds"]));
    let options = gpu["options"].as_object().into_iter().flatten();
    DeviceRequest {
        count: gpu["count"].as_i64().or(Some(-1)).filter(|_| device_ids.is_none()),
        capabilities: Some(vec![texts(&gpu["capabilities"]).unwrap_or_else(|| vec!["gpu".into()])]),
        options: Some(options.filter_map(|(name, value)| Some((name.clone(), text(value)?))).collect()),
        driver,
        device_ids,
    }
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

/// Returns the texts of a list; `None` if there are none.
fn texts(list: &Value) -> Option<Vec<String>> {
    Some(list.as_array().filter(|items| !items.is_empty())?.iter().filter_map(text).collect())
}

/// Returns the health check of the image that `container` runs, if it has one.
pub async fn image_healthcheck(client: &Client, container: &str) -> Result<Option<Healthcheck>, Error> {
    let image = client.inspect(container).await?.image.unwrap_or_default();
    let config = client.image(&image).await?.config.unwrap_or_default();
    let check = config.healthcheck.unwrap_or_default();
    let shell = config.shell.filter(|shell| !shell.is_empty()).unwrap_or_else(|| vec!["/bin/sh".into(), "-c".into()]);
    let command = match check.test.as_deref().unwrap_or_default() {
        [form, words @ ..] if form == "CMD" => words.to_vec(),
        [form, words @ ..] if form == "CMD-SHELL" => [&shell[..], words].concat(),
        _ => return Ok(None),
    };
    let time = |nanos: Option<i64>| Duration::from_nanos(nanos.and_then(|n| n.try_into().ok()).unwrap_or_default());
    Ok(Some(Healthcheck {
        command,
        interval: time(check.interval),
        timeout: time(check.timeout),
        start_period: time(check.start_period),
        start_interval: time(check.start_interval),
        retries: check.retries.and_then(|n| n.try_into().ok()).filter(|n| *n > 0),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use skein_object::container_options::parse;

    use super::*;

    fn applied(options: &Value, host: HostConfig) -> HostConfig {
        let mut body = ContainerCreateBody { host_config: Some(host), ..Default::default() };
        apply(&parse(&json!({"web": options}).to_string()).unwrap()[0].1, &mut body);
        body.host_config.unwrap()
    }

    #[test]
    fn options_lift_neither_the_nodes_pid_limit_nor_a_runtime_class() {
        let node = || HostConfig { pids_limit: Some(100), runtime: Some("runsc".into()), ..Default::default() };
        for (asked, limit) in [(-1, 100), (0, 100), (500, 100), (7, 7)] {
            let host = applied(&json!({"pidsLimit": asked, "runtime": "runc"}), node());
            assert_eq!((host.pids_limit, host.runtime.as_deref()), (Some(limit), Some("runsc")));
        }
    }

    #[test]
    fn gpus_and_cdi_devices_become_device_requests() {
        let options = json!({"gpus": [{}, {"deviceIds": ["1"]}], "devices": [{"source": "nvidia.com/gpu=all"}]});
        let requests = applied(&options, HostConfig::default()).device_requests.unwrap();
        assert_eq!(requests[0].driver.as_deref(), Some("cdi"));
        assert_eq!((requests[1].count, requests[2].count), (Some(-1), None));
        assert_eq!(requests[2].capabilities, Some(vec![vec!["gpu".to_owned()]]));
    }
}
