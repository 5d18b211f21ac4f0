//! The I/O side of [cluster-wide settings](skein_routing::settings): the leader stores the nodes' flags, and commands check values.

use std::path::Path;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use skein_base::features::Feature;
use skein_handle::Handle;
use skein_node::leads;
use skein_routing::addresses::Pool;
use skein_routing::reader::Reader;
use skein_routing::settings::store_flags;

use crate::agent::admin::admin_socket::{self, AdminCommand};
use crate::agent::admin::join_token;

pub use skein_routing::settings::{NAMESPACE, Setting};

/// Delay before retrying a refused write.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum pause between two passes over all Nodes.
const PASS_INTERVAL: Duration = Duration::from_millis(200);

/// Returns whether all members of the data directory's cluster support stored settings.
///
/// # Errors
/// Fails if the agent does not respond.
pub fn are_stored(dir: &Path) -> anyhow::Result<bool> {
    Ok(Feature::ClusterSettings.is_enabled(admin_socket::request(dir, &AdminCommand::Level)?.parse()?))
}

/// Checks that LAN addresses lie outside the cluster's own ranges.
///
/// # Errors
/// Fails if the value is invalid or overlaps, or the data directory cannot be read.
pub fn check_ranges(dir: &Path, setting: Setting, value: &str) -> anyhow::Result<()> {
    if setting != Setting::LanAddresses || value.is_empty() {
        return Ok(());
    }
    let (identity, pool) = (join_token::identity(dir)?, value.parse::<Pool>().map_err(|why| anyhow!(why))?);
    let pods = identity.pods.map_or_else(|| crate::config::PODS.parse(), Ok)?;
    ensure!(
        !pool.iter().any(|address| pods.contains(&address) || identity.service_range.contains(&address)),
        "lan-addresses {value:?}: a range overlaps that of the pods or Services"
    );
    Ok(())
}

/// Stores the nodes' flags in the cluster whenever this node is the leader. Returns when the event loop stops.
pub(super) async fn store(handle: &Handle, node: &str) -> Option<()> {
    handle.trust_states().wait_for(|trust_state| Feature::ClusterSettings.is_enabled(trust_state.level)).await.ok()?;
    loop {
        let view = handle.wait_until(|view| leads(view, node)).await?;
        let (change, mut read) = spawn_blocking(move || Reader::track(&view, store_flags)).await.ok()?;
        let is_refused = match change {
            Some(change) => handle.commit(change, false).await.is_err(),
            None => false,
        };
        sleep(PASS_INTERVAL).await;
        let changed = handle.wait_until(|view| read.is_stale(view));
        if is_refused {
            timeout(RETRY_INTERVAL, changed).await.ok();
        } else {
            changed.await?;
        }
    }
}
