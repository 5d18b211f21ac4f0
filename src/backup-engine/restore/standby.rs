//! Gives the staged data of synchronous volumes its replicas, before anything that runs is stopped.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use skein_backup_policy::drill::room::disk_bytes;
use skein_backup_policy::restore::standby::{self, Readiness, Standby};
use skein_backup_policy::restore::{Objects, Plan, staging};
use skein_base::features::Feature;
use skein_deploy::meter::Size;
use skein_host::pod_fencer::volumes_socket;
use skein_object::{Key, kinds};
use skein_pki::node_dir;
use skein_volume_manager::trash::{self, Request};

use super::source::Source;
use crate::cluster::{Cluster, POLL_INTERVAL};
use crate::report::{Activity, Notice, Reporter};

/// The wait for a replica: this many times as long as all data took to reach its nodes, and at least the minimum.
const WAIT_RATIO: u32 = 50;
const MIN_WAIT: Duration = Duration::from_secs(300);

/// Chooses the node of each replica, and asks it for the room. Where that fails, the plan gets a remark.
pub fn plan(dir: &Path, plan: &mut Plan, source: &Source, live: &Objects) {
    let is_enabled = node_dir::level(dir).is_ok_and(|level| Feature::BlockCopies.is_enabled(level));
    let mut promised = Vec::<(String, Size)>::new();
    for step in &mut plan.steps {
        let Some(transfer) = &mut step.transfer else { continue };
        let Some(planned) = standby::plan(live, &step.item, transfer.node.as_deref()) else { continue };
        let size = source.volume_size(&transfer.volume);
        let checked = planned.and_then(|standby| {
            if !is_enabled {
                return Err("that needs a newer Skein on every node".into());
            }
            let others = promised.iter().filter(|(node, _)| *node == standby.node).map(|(_, size)| *size);
            let total = others.fold(size, Size::plus);
            let request = Request::CheckRoom(disk_bytes(total.files, total.bytes));
            trash::request(&volumes_socket(dir), &standby.node, &request).map_err(|error| error.to_string())?;
            Ok(standby)
        });
        match checked {
            Ok(standby) => promised.push((transfer.standby.insert(standby).node.clone(), size)),
            Err(why) => plan.remarks.push(standby::fallback(&step.item.key, &why)),
        }
    }
}

/// Waits until each replica is in sync, or says that the restore goes on without it. `copying` is the time that staging
/// has taken.
pub fn wait(cluster: &Cluster, plan: &Plan, copying: Duration, reporter: &Reporter) -> anyhow::Result<()> {
    let deadline = Instant::now() + MIN_WAIT.max(copying * WAIT_RATIO);
    for step in &plan.steps {
        let Some(standby) = step.transfer.as_ref().and_then(|it| it.standby.as_ref()) else { continue };
        let claim = &step.item.key;
        let _step = reporter.begin(Activity::Waiting(format!("the replica of {claim} on node {}", standby.node)));
        if let Some(why) = wait_for_one(cluster, claim, standby, deadline)? {
            reporter.notice(Notice::NoStandby(standby::fallback(claim, &why)));
        }
    }
    Ok(())
}

/// Returns the reason why the replica is not in sync, if it is not.
fn wait_for_one(
    cluster: &Cluster,
    claim: &Key,
    standby: &Standby,
    deadline: Instant,
) -> anyhow::Result<Option<String>> {
    loop {
        let staged = cluster.get(&staging::key(claim))?.with_context(|| format!("the copy for {claim} was deleted"))?;
        super::volumes::check_node(cluster, claim, &staged)?;
        let node = cluster.get(&Key::cluster(&kinds::NODE, &standby.node))?;
        match standby::readiness(&staged, standby, node.as_ref()) {
            Readiness::Ready => return Ok(None),
            Readiness::Failed(why) => return Ok(Some(why)),
            Readiness::Pending if Instant::now() >= deadline => return Ok(Some("that takes too long".into())),
            Readiness::Pending => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
