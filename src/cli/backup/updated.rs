//! Detects a volume whose workload was updated during a backup. The state is saved first, so a restore would start the
//! old version on data that the new one has migrated.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use skein_backup::Error;
use skein_insight::text::{items, string};
use skein_state::storage::VolumeBinding;
use skein_updates::checkpoint;

use crate::client;
use crate::repository::local_client;

/// The newest checkpoint of each volume binding at the start of a backup.
pub struct Baseline(BTreeMap<String, i64>);

impl Baseline {
    /// Reads the bindings from the agent of `dir`.
    pub fn read(dir: &Path) -> anyhow::Result<Self> {
        let taken = |it: &Value| Some((string(&it["metadata"]["name"]).to_owned(), checkpoint::last_taken(it)?));
        let mut serials = BTreeMap::new();
        serials.extend(items(&leases(dir, "")?["items"]).iter().filter_map(taken));
        Ok(Self(serials))
    }

    /// Fails if `volume` has got a checkpoint since then.
    pub fn check(&self, dir: &Path, volume: &str) -> Result<(), Error> {
        let name = VolumeBinding::key(volume).name;
        let lease = leases(dir, &format!("/{name}")).map_err(|error| Error::Source(format!("{error:#}")))?;
        if checkpoint::last_taken(&lease) > self.0.get(&name).copied() {
            return Err(Error::Source("its workload was updated during the backup".into()));
        }
        Ok(())
    }
}

fn leases(dir: &Path, suffix: &str) -> anyhow::Result<Value> {
    client::wait(local_client(dir)?.get(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases{suffix}")))
}
