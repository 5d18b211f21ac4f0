//! `agent settings`: shows and changes the settings that are stored in the cluster.

use std::path::Path;

use anyhow::{anyhow, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser};

use skein_agent::admin::admin_socket::{self, AdminCommand};
use skein_agent::admin::join_token;
use skein_base::features::Feature;
use skein_topology::pool::Pool;
use skein_topology::settings::{NAMESPACE, Setting};

use super::client::{self, Client};
use super::kubeconfig;

#[derive(clap::Subcommand)]
pub enum Command {
    /// List the settings and their values
    Ls,
    /// Change a setting
    ///
    /// lan-addresses, acme and cloud-provider take the same values as the flags of `agent up`. trusted-proxies takes
    /// addresses, ranges and pods:NAMESPACE, separated by commas; default-certificate a Secret as NAMESPACE/NAME;
    /// compression, image-prefetch and grant-all on or off; cert-manager-issuers NAME=acme or NAME=cluster, separated by
    /// commas.
    Set {
        /// The setting's name
        #[arg(value_parser = setting())]
        name: Setting,
        /// The new value
        value: String,
    },
    /// Unset a setting, even if a node still has the flag
    Unset {
        /// The setting's name
        #[arg(value_parser = setting())]
        name: Setting,
    },
}

fn setting() -> impl TypedValueParser<Value = Setting> {
    PossibleValuesParser::new(Setting::ALL.map(Setting::name))
        .try_map(|name| Setting::ALL.into_iter().find(|setting| setting.name() == name).ok_or("no such setting"))
}

/// Runs the command against the agent of a data directory.
pub fn run(dir: &Path, command: &Command) -> anyhow::Result<()> {
    let client = Client::of(&kubeconfig::read(dir)?)?;
    ensure!(
        are_stored(dir)?,
        "settings are stored in the cluster once all nodes are upgraded; until then the flags of `agent up` apply"
    );
    let path = format!("/api/v1/namespaces/{NAMESPACE}");
    let (setting, value) = match command {
        Command::Ls => {
            let namespace = client::wait(client.get(&path))?;
            for setting in Setting::ALL {
                let value = setting.stored(&namespace).filter(|value| !value.is_empty());
                println!("{:20} {}", setting.name(), value.unwrap_or("<unset>").escape_debug());
            }
            return Ok(());
        }
        Command::Set { name, value } => (*name, name.parse(value).map_err(|error| anyhow!(error))?),
        Command::Unset { name } => (*name, String::new()),
    };
    check_ranges(dir, setting, &value)?;
    client::wait_for_write(async {
        loop {
            let mut namespace = client.get(&path).await?;
            namespace["metadata"]["annotations"][setting.annotation()] = value.as_str().into();
            if client.put(&path, &namespace).await? {
                return Ok(());
            }
        }
    })?;
    println!("{} is {}", setting.name(), if value.is_empty() { "unset" } else { &value });
    Ok(())
}

/// Returns whether all members of the data directory's cluster support stored settings.
fn are_stored(dir: &Path) -> anyhow::Result<bool> {
    Ok(Feature::ClusterSettings.is_enabled(admin_socket::request(dir, &AdminCommand::Level)?.parse()?))
}

/// Checks that LAN addresses lie outside the cluster's own ranges.
fn check_ranges(dir: &Path, setting: Setting, value: &str) -> anyhow::Result<()> {
    if setting != Setting::LanAddresses || value.is_empty() {
        return Ok(());
    }
    let (identity, pool) = (join_token::identity(dir)?, value.parse::<Pool>().map_err(|why| anyhow!(why))?);
    let pods = identity.pods.map_or_else(|| skein_config::PODS.parse(), Ok)?;
    ensure!(
        !pool.iter().any(|address| pods.contains(&address) || identity.service_range.contains(&address)),
        "lan-addresses {value:?}: a range overlaps that of the pods or Services"
    );
    Ok(())
}
