//! The settings that an agent was started with, kept in its runtime directory so that other commands need not be given
//! the same flags.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use skein_config::{ApiClients, Config, Settings};
use skein_host::pod_fencer;

/// The settings that `agent doctor` needs. None is secret, since they also go into its bundle.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Setup {
    address: Option<Ipv4Addr>,
    listen: Option<Ipv4Addr>,
    api_clients: Option<ApiClients>,
    api_port: Option<u16>,
    mesh_port: Option<u16>,
    ui_port: Option<String>,
    kubelet_port: Option<u16>,
    pods: Option<Ipv4Net>,
    services: Option<Ipv4Net>,
    docker: Option<PathBuf>,
    volumes: Option<PathBuf>,
    least_disk: Option<u64>,
    /// The file that the agent's log is redirected to, if any.
    pub log_file: Option<PathBuf>,
}

impl Setup {
    /// Takes the settings from `config`.
    pub fn of(config: &Config) -> Self {
        Self {
            address: config.address,
            listen: Some(config.listen).filter(|listen| !listen.is_unspecified()),
            api_clients: Some(config.api_clients),
            api_port: Some(config.api_port),
            mesh_port: Some(config.mesh_port),
            ui_port: Some(config.ui_port.map_or_else(|| "off".into(), |port| port.to_string())),
            kubelet_port: Some(config.kubelet_port),
            pods: Some(config.pods),
            services: Some(config.services),
            docker: std::path::absolute(&config.docker).ok(),
            volumes: std::path::absolute(&config.volumes).ok(),
            least_disk: config.kubelet.min_free_disk,
            log_file: None,
        }
    }

    /// Reads the settings of the last agent that used `data` since boot.
    pub fn read(data: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(path(data)).ok()?).ok()
    }

    /// Stores the settings as those of this process.
    pub(crate) fn write(mut self, data: &Path) {
        self.log_file = std::fs::read_link("/proc/self/fd/2").ok().filter(|file| file.is_file());
        let written = serde_json::to_vec(&self).map_err(Into::into);
        if let Err(error) = written.and_then(|text| std::fs::write(path(data), text)) {
            tracing::debug!(%error, "failed to store the settings for agent doctor");
        }
    }

    /// Converts to settings, with all others unset.
    pub fn into_settings(self) -> Settings {
        let Self {
            address, listen, api_port, mesh_port, ui_port, kubelet_port, pods, services, docker, volumes, ..
        } = self;
        let least_disk = self.least_disk.map(|bytes| bytes.to_string());
        Settings {
            address,
            listen,
            api_clients: self.api_clients,
            api_port,
            mesh_port,
            ui_port,
            kubelet_port,
            pods,
            services,
            docker,
            volumes,
            least_disk,
            ..Settings::default()
        }
    }
}

fn path(data: &Path) -> PathBuf {
    pod_fencer::runtime_dir(data).join("settings.json")
}
