//! A service's `deploy`.

use serde_json::Value;

use skein_object::typed::{Entries, List};

model! {
    /// A service's `deploy`.
    pub struct Deploy in "services.*.deploy" {
        "mode" => mode: &'a str,
        "endpoint_mode" => endpoint_mode: &'a str,
        "replicas" => replicas: &'a Value,
        "labels" => labels: Entries<'a, &'a Value>,
        "update_config" => update_config: UpdateConfig<'a>,
        "resources" => resources: Resources<'a>,
        "restart_policy" => restart_policy: RestartPolicy<'a>,
        "placement" => placement: Placement<'a>,
    }

    /// The way in which replicas are replaced.
    pub struct UpdateConfig in "services.*.deploy.update_config" {
        "parallelism" => parallelism: &'a Value,
        "delay" => delay: &'a Value,
        "monitor" => monitor: Option<&'a str>,
        "failure_action" => failure_action: &'a str,
        "order" => order: &'a str,
    }

    /// The limits and reservations.
    pub struct Resources in "services.*.deploy.resources" {
        "limits" => limits: Limits<'a>,
        "reservations" => reservations: Reservations<'a>,
    }

    /// The most that a container may use.
    pub struct Limits in "services.*.deploy.resources.limits" {
        "cpus" => cpus: &'a Value,
        "memory" => memory: &'a Value,
        "pids" => pids: &'a Value,
    }

    /// The resources that are reserved for a container.
    pub struct Reservations in "services.*.deploy.resources.reservations" {
        "cpus" => cpus: &'a Value,
        "memory" => memory: &'a Value,
        "devices" => devices: List<'a, DeviceRequest<'a>>,
    }

    /// A request for GPUs or similar devices.
    pub struct DeviceRequest in "services.*.gpus.*" | "services.*.deploy.resources.reservations.devices.*" {
        "driver" => driver: &'a Value,
        "count" => count: &'a Value,
        "device_ids" => device_ids: &'a Value,
        "capabilities" => capabilities: &'a Value,
        "options" => options: &'a Value,
    }

    /// The long form of `restart`.
    pub struct RestartPolicy in "services.*.deploy.restart_policy" {
        "condition" => condition: Option<&'a str>,
        "max_attempts" => max_attempts: &'a Value,
    }

    /// The nodes that a service may run on.
    pub struct Placement in "services.*.deploy.placement" {
        "constraints" => constraints: List<'a, &'a str>,
        "preferences" => preferences: List<'a, Preference<'a>>,
        "max_replicas_per_node" => max_replicas_per_node: &'a Value,
    }

    /// A placement preference.
    pub struct Preference in "services.*.deploy.placement.preferences.*" {
        "spread" => spread: &'a str,
    }
}
