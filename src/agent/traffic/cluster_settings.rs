//! The I/O side of what is set on Namespaces: the leader stores [cluster-wide settings](skein_routing::settings) and
//! [`grants`], and commands check values.

use std::path::Path;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use skein_base::features::Feature;
use skein_handle::Handle;
use skein_node::leads;
use skein_routing::addresses::Pool;
use skein_routing::grants;
use skein_routing::reader::Reader;
use skein_routing::settings::store_flags;
use skein_state::store::Change;

use crate::admin::admin_socket::{self, AdminCommand};
use crate::admin::join_token;

pub use skein_routing::settings::{NAMESPACE, Setting};

/// Delay before retrying a refused write.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a pass, as a multiple of its duration. Every change of a pod causes a pass for grants.
const PAUSE_FACTOR: u32 = 50;
const MIN_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(5);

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
    let pods = identity.pods.map_or_else(|| skein_config::PODS.parse(), Ok)?;
    ensure!(
        !pool.iter().any(|address| pods.contains(&address) || identity.service_range.contains(&address)),
        "lan-addresses {value:?}: a range overlaps that of the pods or Services"
    );
    Ok(())
}

/// Stores the nodes' flags and the namespaces' grants whenever this node is the leader. Returns when the event loop stops.
pub(super) async fn store(handle: &Handle, node: &str) -> Option<()> {
    tokio::select! {
        end = lead(handle, node, Feature::ClusterSettings, |reader| Vec::from_iter(store_flags(reader))) => end,
        end = lead(handle, node, Feature::Grants, grants::record) => end,
    }
}

/// Commits the changes of `plan`, again whenever something changes that it has read.
async fn lead(handle: &Handle, node: &str, feature: Feature, plan: fn(&Reader) -> Vec<Change>) -> Option<()> {
    handle.trust_states().wait_for(|trust_state| feature.is_enabled(trust_state.level)).await.ok()?;
    loop {
        let view = handle.wait_until(|view| leads(view, node)).await?;
        let started = Instant::now();
        let (changes, mut read) = spawn_blocking(move || Reader::track(&view, plan)).await.ok()?;
        let (pause, mut is_refused) = (started.elapsed() * PAUSE_FACTOR, false);
        for change in changes {
            is_refused |= handle.commit(change, false).await.is_err();
        }
        sleep(pause.clamp(MIN_PAUSE, MAX_PAUSE)).await;
        let changed = handle.wait_until(|view| read.is_stale(view));
        if is_refused {
            timeout(RETRY_INTERVAL, changed).await.ok();
        } else {
            changed.await?;
        }
    }
}
