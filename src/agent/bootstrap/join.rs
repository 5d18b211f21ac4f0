//! `agent join`: obtains a membership for this machine, after which it starts as with `agent up`.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use skein_auth::trust::{ClusterSettings, Invitation, Role};
use skein_base::ids::{ClusterId, NodeId};
use skein_io::Call;
use skein_net::mesh::{self, Directory, Mesh};

use crate::agent::host::{address, routes};
use crate::config::{Config, KeyStorage};
use crate::disk::DataDir;

use super::join_handshake::{Admitted, JoinClient, JoinError, format_failures};
use super::node_identity::{self, Joined};
use super::preflight;

/// Total time to keep retrying members before giving up.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for dialing one member.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for one member to answer the join request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Mean delay between passes over the members.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The arguments for joining a cluster.
pub struct JoinOptions {
    /// The token, as text.
    pub token: String,
    /// Whether to join as a witness, which runs no pods.
    pub witness: bool,
}

/// Joins the token's cluster, unless the machine is already a member.
///
/// # Errors
/// Fails if the token, data directory or settings are unsuitable, no member answers, or the cluster refuses.
pub async fn join(config: &Config, dir: &DataDir, options: &JoinOptions) -> anyhow::Result<()> {
    let invitation = Invitation::parse(&options.token)?;
    let token = &invitation.token;
    let mut files = dir.files()?;
    if let Some(existing) = node_identity::cluster_in(&files)? {
        return resume(existing, token.cluster, config);
    }
    if token.role == Role::Worker && options.witness {
        bail!(
            "the join token is for a worker, which cannot vote: create one with `agent token create --role \
             witness`"
        );
    }
    if let (Some(assigned), Some(given)) = (&invitation.name, &config.given.node_name)
        && assigned != given
    {
        bail!("the join token is for node {assigned}, not {given}: leave --node-name out");
    }
    preflight::role(config, token.role)?;
    address::wait_for_route(&token.addresses).await;
    let key_in = config.key_in.unwrap_or(KeyStorage::File);
    let key = node_identity::joining_key(&mut files, token.cluster, key_in)?;
    let name = invitation.name.as_ref().unwrap_or(&config.node_name);
    let client = JoinClient { invitation: &invitation, id: NodeId(key.verifying_key().to_bytes()), name };
    let stop = CancellationToken::new();
    let _stop_on_drop = stop.clone().drop_guard();
    // A temporary mesh endpoint on an unadvertised port, used only for the join.
    let listen = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0);
    let (events, _events_rx) = mpsc::channel(1);
    let mesh_config = mesh::Config { key: key.clone(), listen, discover: false };
    let mesh = Mesh::start(mesh_config, Directory::new(), events, stop).await?;
    let Admitted { admission, ca_cert, ca_key, addresses } = try_members(&mesh, &client, config).await?;
    let mut seeds = token.addresses.clone();
    seeds.extend(addresses.into_iter().filter(|a| !token.addresses.contains(a)));
    let joined = Joined { key, key_in, admission, ca_cert, ca_key, witness: options.witness, seeds };
    let member = node_identity::save_membership(&mut files, token.cluster, joined)?;
    tracing::info!(cluster = short(token.cluster), node = member.name, "joined");
    if member.name != *name {
        tracing::warn!("the cluster already has a node {name}; this one is named {}", member.name);
    }
    Ok(())
}

fn resume(existing: ClusterId, wanted: ClusterId, config: &Config) -> anyhow::Result<()> {
    if existing != wanted {
        bail!(
            "the data directory {} belongs to a node of cluster {}, the token is for cluster {}: use another \
             directory",
            config.data.display(),
            short(existing),
            short(wanted)
        );
    }
    tracing::info!(cluster = short(existing), "already a member; ignoring the token");
    Ok(())
}

fn short(cluster: ClusterId) -> String {
    cluster.to_string()[..16].to_owned()
}

/// Tries each member in turn until one admits this machine or the cluster refuses it.
async fn try_members(mesh: &Mesh, client: &JoinClient<'_>, config: &Config) -> anyhow::Result<Admitted> {
    let routes = routes::all().await;
    let check_settings = |settings: &ClusterSettings| {
        node_identity::check_ranges(config, settings)?;
        let theirs = Config { pods: settings.pods, services: settings.services, ..config.clone() };
        preflight::ranges(&theirs, &routes).map_err(|e| e.for_joiner())
    };
    let (deadline, mut failures) = (Instant::now() + JOIN_TIMEOUT, BTreeMap::new());
    let addresses = &client.invitation.token.addresses;
    if addresses.is_empty() {
        bail!("the join token contains no address to dial: create another with `agent token create`");
    }
    loop {
        for address in addresses {
            match try_member(mesh, client, *address, check_settings).await {
                Ok(admitted) => return Ok(admitted),
                Err(JoinError::Permanent(reason)) => return Err(anyhow!(reason)),
                Err(JoinError::Transient(reason)) => {
                    if failures.insert(*address, reason.clone()).as_ref() != Some(&reason) {
                        tracing::info!(%address, reason, "not admitted yet");
                    }
                }
            }
        }
        if Instant::now() >= deadline {
            bail!(
                "no member admitted this machine within {} s: {}",
                JOIN_TIMEOUT.as_secs(),
                format_failures(&failures)
            );
        }
        // Machines behind one address share two connections to a member, so jitter lets each get a chance.
        tokio::time::sleep(RETRY_INTERVAL.mul_f64(rand::random_range(0.5..1.5))).await;
    }
}

async fn try_member(
    mesh: &Mesh,
    client: &JoinClient<'_>,
    address: SocketAddrV4,
    check_settings: impl Fn(&ClusterSettings) -> Result<(), String>,
) -> Result<Admitted, JoinError> {
    let called = mesh.call_address(&[address], None, Call::Join, DIAL_TIMEOUT).await;
    let (member, stream) = called.map_err(|reason| {
        // Strip the address, which the caller adds again.
        JoinError::Transient(reason.strip_prefix(&format!("{address}: ")).unwrap_or(&reason).to_owned())
    })?;
    let applied = tokio::time::timeout(RESPONSE_TIMEOUT, client.apply(member, stream, check_settings)).await;
    applied.unwrap_or_else(|_| Err(JoinError::Transient("timed out waiting for an answer".into())))
}

#[cfg(test)]
#[path = "join_tests.rs"]
mod tests;
