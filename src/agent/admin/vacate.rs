//! Takes off a host all that an agent has put there.

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};

use skein_io::safe_fs::unless_gone;
use skein_net::firewall::{Firewall, firewalld};
use skein_runtime::docker;

use crate::agent::bootstrap::{genesis, settings};
use crate::agent::host::{clock, routes, warden};
use crate::agent::peer::places::Places;
use crate::config::Config;
use crate::disk::DataFolder;
use crate::disk::identity::IDENTITY;

use super::farewell;

/// What a data folder has beside what is the cluster's. Only what is known is deleted: somebody may have named a folder with more.
const FILES: [&str; 5] = [farewell::FILE, "joining", "audit.log", "audit.log.1", "lock"];
const FOLDERS: [&str; 2] = ["pods", "pulled"];
const WIPED: &str = "this machine is being uninstalled";
/// How long a data path may take to find that its node is gone.
const PATIENCE: Duration = Duration::from_secs(15);

/// Refuses a machine that others still count on.
///
/// # Errors
/// That sentence.
pub fn is_alone(config: &Config) -> anyhow::Result<()> {
    let has_others = Places::read(&config.data).is_some_and(|places| !places.others.is_empty());
    ensure!(
        !has_others,
        "this machine is a member of a cluster: drain it and run `agent leave` first, or give --force"
    );
    Ok(())
}

/// Removes pods, links, rules and the data folder, but for volumes. `anyway`: also if Docker does not answer.
///
/// # Errors
/// One sentence: an agent runs, or something cannot be removed.
pub async fn vacate(mut config: Config, anyway: bool) -> anyhow::Result<()> {
    let has = |name| config.data.join(name).exists();
    let (is_member, was_member) = (has(IDENTITY), has(farewell::FILE));
    if is_member || was_member {
        let folder = DataFolder::open(&config.data)?;
        if is_member {
            genesis::adopt(&folder.files()?, &mut config)?;
            of_a_member(&config, &folder, anyway).await?;
        } else {
            // Its pods have ended when it left; their images are still there.
            docker::clear_up(&config.docker, &config.data).await.map_err(|why| anyhow!(why))?;
            farewell::wipe(&config.data, WIPED)?;
            data_path_has_ended().await;
        }
        for name in FOLDERS {
            unless_gone(std::fs::remove_dir_all(config.data.join(name)))
                .with_context(|| format!("{name} cannot be deleted"))?;
        }
        for name in FILES {
            unless_gone(std::fs::remove_file(config.data.join(name)))?;
        }
    }
    firewalld::forget().await;
    warden::forget(&config.data);
    let plugins = ["plugins_registry", "plugins", "pods"].map(|name| config.kubelet_dir.join(name));
    for folder in plugins.iter().chain([&config.kubelet_dir, &config.volumes, &config.data, &settings::SOCKETS.into()])
    {
        // Only if it is empty.
        std::fs::remove_dir(folder).ok();
    }
    Ok(())
}

async fn of_a_member(config: &Config, folder: &DataFolder, anyway: bool) -> anyhow::Result<()> {
    let genesis = genesis::load(&mut folder.files()?, config, clock::now().wall)?;
    let pods = settings::docker_config(config, &genesis);
    docker::vacate(&pods, anyway || genesis.identity.witness)
        .await
        .map_err(|why| anyhow!("{why}; --force goes on without Docker"))?;
    let setup = settings::data_path(config, &genesis)?;
    farewell::wipe(&config.data, WIPED)?;
    data_path_has_ended().await;
    // A data path that was killed has left these.
    for link in [&setup.firewall.link, &setup.firewall.tunnel] {
        skein_io::iptables::shut_out(link).await.ok();
    }
    Firewall::new(setup.firewall).remove().await;
    routes::keep_in_main(config, &genesis, false).await;
    Ok(())
}

/// Its tunnel goes with its process, and it leaves its cgroup a moment later.
async fn data_path_has_ended() {
    let is_tunnel = |link: nix::ifaddrs::InterfaceAddress| link.interface_name.starts_with("skt");
    let (end, mut is_there) = (Instant::now() + PATIENCE, true);
    while is_there && Instant::now() < end {
        is_there = nix::ifaddrs::getifaddrs().is_ok_and(|mut links| links.any(is_tunnel));
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
}
