//! Volumes, secrets and configs, and their mounts.

use serde_json::Value;

use skein_object::typed::Entries;

use super::{SETTINGS_KEY, Settings};

model! {
    /// An entry of the top-level `volumes`.
    pub struct Volume in "volumes.*" {
        "name" => name: &'a str,
        "driver" => driver: &'a str,
        "external" => external: bool,
        "driver_opts" => driver_opts: DriverOptions<'a>,
        "labels" => labels: Entries<'a, &'a Value>,
        "x-skein" => settings: Settings<'a>,
    }

    /// The options of Docker's `local` driver.
    pub struct DriverOptions in "volumes.*.driver_opts" {
        "type" => kind: &'a str,
        "device" => device: Option<&'a str>,
        "o" => flags: &'a str,
    }

    /// An entry of the top-level `secrets` or `configs`.
    pub struct File in "secrets.*" | "configs.*" {
        "name" => name: Option<&'a str>,
        "file" => file: Option<&'a str>,
        "environment" => environment: Option<&'a str>,
        "content" => content: Option<&'a str>,
        "external" => external: bool,
        "labels" => labels: Entries<'a, &'a Value>,
    }

    /// An entry of a service's `volumes`, `secrets` or `configs`. A key that its section lacks is absent.
    pub struct Mount in "services.*.volumes.*" | "services.*.secrets.*" | "services.*.configs.*" {
        "type" => kind: &'a str,
        "source" => source: &'a str,
        "target" => target: &'a str,
        "read_only" => read_only: bool,
        "bind" => bind: BindOptions<'a>,
        "volume" => volume: VolumeOptions<'a>,
        "tmpfs" => tmpfs: TmpfsOptions<'a>,
        "uid" => uid: &'a Value,
        "gid" => gid: &'a Value,
        "mode" => mode: &'a Value,
        "x-skein" => settings: Settings<'a>,
    }

    /// The options of a bind mount.
    pub struct BindOptions in "services.*.volumes.*.bind" {
        "propagation" => propagation: &'a str,
        "recursive" => recursive: &'a str,
        "create_host_path" => create_host_path: Option<bool>,
    }

    /// The options of a volume's mount.
    pub struct VolumeOptions in "services.*.volumes.*.volume" {
        "labels" => labels: Entries<'a, &'a Value>,
        "nocopy" => nocopy: bool,
        "subpath" => subpath: &'a str,
    }

    /// The options of a tmpfs.
    pub struct TmpfsOptions in "services.*.volumes.*.tmpfs" {
        "size" => size: &'a Value,
        "mode" => mode: &'a Value,
    }
}

impl<'a> Mount<'a> {
    /// Returns the mount's `x-skein`, or else the entry for `target` in its service's. An empty one counts.
    pub fn claim_settings(self, of_service: Settings<'a>, target: &str) -> Option<Settings<'a>> {
        self.json().get(SETTINGS_KEY).or(of_service.volumes().json().get(target)).map(Settings::of)
    }
}
