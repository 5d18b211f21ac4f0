//! Detects a volume whose workload was updated during a backup. The state is saved first, so a restore would start the
//! old version on data that the new one has migrated, or after a rollback the failed version on the old data.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use serde_json::Value;

use skein_backup::Error;
use skein_base::ids::Revision;
use skein_insight::text::{items, string};
use skein_object::{Key, kinds};
use skein_state::storage::VolumeBinding;
use skein_state::store::Entry;
use skein_updates::checkpoint;
use skein_updates::rollback::Record;

use crate::client;
use crate::repository::local_client;

/// The updates at the start of a backup.
pub struct Baseline {
    /// The newest checkpoint of each volume binding.
    serials: BTreeMap<String, i64>,
    /// The rollback records, by the name of their Lease.
    records: BTreeMap<String, Record>,
}

impl Baseline {
    /// Reads the bindings from the agent of `dir`.
    pub fn read(dir: &Path) -> anyhow::Result<Self> {
        let taken = |it: &Value| Some((string(&it["metadata"]["name"]).to_owned(), checkpoint::last_taken(it)?));
        let (all, mut serials) = (leases(dir, "")?, BTreeMap::new());
        serials.extend(items(&all["items"]).iter().filter_map(taken));
        Ok(Self { serials, records: records(&all) })
    }

    /// Fails if `volume` has got a checkpoint since then, or its workload has gone back to another version.
    pub fn check(&self, dir: &Path, volume: &str) -> Result<(), Error> {
        let name = VolumeBinding::key(volume).name;
        let read = |suffix: &str| leases(dir, suffix).map_err(|error| Error::Source(format!("{error:#}")));
        let lease = read(&format!("/{name}"))?;
        if checkpoint::last_taken(&lease) > self.serials.get(&name).copied() {
            return Err(Error::Source("its workload was updated during the backup".into()));
        }
        let claim = VolumeBinding::read(&entry(&lease)).and_then(|binding| binding.claim);
        let is_covered = |(_, record): &(&String, &Record)| {
            let saved = record.target().and_then(|target| target.checkpoints);
            saved.is_some_and(|saved| saved.claims.iter().any(|it| Some(it.uid) == claim))
        };
        for (name, before) in self.records.iter().filter(is_covered) {
            if records(&read("")?).get(name).is_some_and(|now| now.running() != before.running()) {
                return Err(Error::Source("its workload changed its version during the backup".into()));
            }
        }
        Ok(())
    }
}

fn records(leases: &Value) -> BTreeMap<String, Record> {
    let mut records = BTreeMap::new();
    let entries = items(&leases["items"]).iter().map(entry);
    records.extend(entries.filter_map(|lease| Some((lease.key.name.clone(), Record::read(&lease)?))));
    records
}

fn entry(lease: &Value) -> Arc<Entry> {
    let key = Key::new(&kinds::LEASE, "kube-system", string(&lease["metadata"]["name"]));
    Arc::new(Entry::of(key, Revision(0), lease))
}

fn leases(dir: &Path, suffix: &str) -> anyhow::Result<Value> {
    client::wait(local_client(dir)?.get(&format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases{suffix}")))
}
