//! Generations, and the paths and tags that record them in restic snapshots.
//!
//! Every snapshot has the host `skein` and the tags `cluster=ID`, `schedule=NAME` and `generation=ID`. The state's also
//! has `volumes=COUNT`, `failed=NAMESPACE/CLAIM` for each claim that could not be saved, and `partial` after any
//! problem. Tags, unlike snapshot ids and rustic's extra fields, survive `restic copy`.

use std::collections::BTreeMap;
use std::fmt;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{Id, TreeId};
use serde::Serialize;

use crate::repository::Session;
use crate::{Error, Repository, Result};

const HOST: &str = "skein";
pub const STATE_PATH: &str = "/state";
const VOLUMES_PATH: &str = "/volumes/";

/// The schedule that made a generation. No other may forget it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Owner {
    /// The cluster's id.
    pub cluster: String,
    /// The schedule's name.
    pub schedule: String,
}

/// The name of a PersistentVolumeClaim.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Claim {
    /// The claim's namespace.
    pub namespace: String,
    /// The name within it.
    pub name: String,
}

/// One committed backup of a cluster.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Generation {
    /// The time in UTC and a random suffix, as in `20261228-021500-ab12`.
    pub id: String,
    /// The start of the backup.
    pub time: Timestamp,
    /// The schedule that made it.
    pub owner: Owner,
    /// The saved volumes, ordered by claim.
    pub volumes: Vec<Volume>,
    /// The claims that could not be saved.
    pub failed: Vec<Claim>,
    /// Whether a claim failed, or anything else went wrong.
    pub partial: bool,
    /// The size of all files.
    pub bytes: u64,
    /// The data that it added to the repository, compressed.
    pub added_bytes: u64,
    #[serde(skip)]
    pub(crate) state: Snapshot,
    /// The number of volumes whose snapshots have disappeared since the commit.
    #[serde(skip)]
    pub(crate) lost_volumes: usize,
}

/// The snapshot of one claim's volume.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Volume {
    /// The claim.
    pub claim: Claim,
    /// The snapshot's id for restic.
    pub snapshot: String,
    /// The number of entries other than directories.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The data that it added to the repository, compressed.
    pub added_bytes: u64,
    #[serde(skip)]
    pub(crate) stored: Snapshot,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Snapshot {
    pub id: Id,
    pub tree: TreeId,
}

/// All snapshots of a repository.
#[derive(Default)]
pub struct Catalog {
    /// Oldest first.
    pub generations: Vec<Generation>,
    /// Volumes without a state, left by an interrupted commit or prune.
    pub orphans: Vec<(Owner, Snapshot)>,
    /// Every readable snapshot, whoever made it.
    pub snapshots: Vec<Snapshot>,
    pub unreadable: Vec<Error>,
}

impl Repository {
    /// Returns the generations of all clusters and schedules, oldest first. A damaged snapshot file does not hide the
    /// others; [`verify`](Self::verify) reports it.
    pub fn generations(&self) -> Result<Vec<Generation>> {
        Ok(Catalog::read(&self.session()?)?.generations)
    }
}

impl Catalog {
    pub fn read(session: &Session) -> Result<Self> {
        let (mut catalog, mut states) = (Self::default(), Vec::new());
        let mut volumes = BTreeMap::<_, Vec<Volume>>::new();
        for file in session.rustic.stream_files::<SnapshotFile>()? {
            let Ok((id, file)) = file.map_err(|error| catalog.unreadable.push(error.into())) else { continue };
            let file = SnapshotFile { id, ..file };
            catalog.snapshots.push(Snapshot::of(&file));
            let Some(key) = identify(&file) else { continue };
            let path = file.paths.to_string();
            if path == STATE_PATH {
                states.push((key, file));
            } else if let Some(claim) = path.strip_prefix(VOLUMES_PATH).and_then(Claim::parse) {
                volumes.entry(key).or_default().push(Volume::new(claim, &file));
            }
        }
        session.backend.check()?;
        for (key, file) in states {
            let volumes = volumes.remove(&key).unwrap_or_default();
            catalog.generations.push(Generation::new(key.0, key.1, &file, volumes));
        }
        catalog.generations.sort_unstable_by(|a, b| (a.time, &a.id).cmp(&(b.time, &b.id)));
        for ((owner, _), volumes) in volumes {
            catalog.orphans.extend(volumes.iter().map(|volume| (owner.clone(), volume.stored)));
        }
        Ok(catalog)
    }
}

impl Generation {
    pub(crate) fn new(owner: Owner, id: String, state: &SnapshotFile, mut volumes: Vec<Volume>) -> Self {
        volumes.sort_unstable_by(|a, b| a.claim.cmp(&b.claim));
        let summary = state.summary.clone().unwrap_or_default();
        let committed: usize = tags(state, "volumes=").find_map(|count| count.parse().ok()).unwrap_or_default();
        Self {
            id,
            time: state.time.timestamp(),
            owner,
            partial: state.tags.contains("partial"),
            failed: tags(state, "failed=").filter_map(Claim::parse).collect(),
            bytes: summary.total_bytes_processed + volumes.iter().map(|volume| volume.bytes).sum::<u64>(),
            added_bytes: summary.data_added_packed + volumes.iter().map(|volume| volume.added_bytes).sum::<u64>(),
            state: Snapshot::of(state),
            lost_volumes: committed.saturating_sub(volumes.len()),
            volumes,
        }
    }

    /// Returns the snapshot of a claim, if it was saved.
    pub fn volume(&self, claim: &Claim) -> Option<&Volume> {
        self.volumes.iter().find(|volume| volume.claim == *claim)
    }

    /// Returns the snapshots in the order of their commit.
    pub(crate) fn snapshots(&self) -> impl DoubleEndedIterator<Item = Snapshot> {
        self.volumes.iter().map(|volume| volume.stored).chain([self.state])
    }
}

impl Volume {
    pub(crate) fn new(claim: Claim, file: &SnapshotFile) -> Self {
        let summary = file.summary.clone().unwrap_or_default();
        Self {
            claim,
            snapshot: file.id.to_hex().to_string(),
            files: summary.total_files_processed,
            bytes: summary.total_bytes_processed,
            added_bytes: summary.data_added_packed,
            stored: Snapshot::of(file),
        }
    }
}

impl Snapshot {
    fn of(file: &SnapshotFile) -> Self {
        Self { id: *file.id, tree: file.tree }
    }
}

impl Claim {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (namespace, name) = text.split_once('/')?;
        let valid = [namespace, name].iter().all(|part| crate::entry::is_name(part.as_bytes()));
        valid.then(|| Self { namespace: namespace.into(), name: name.into() })
    }

    pub(crate) fn path(&self) -> String {
        format!("{VOLUMES_PATH}{self}")
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Returns what all snapshots of a generation have in common.
pub fn template(owner: &Owner, id: &str, time: Timestamp) -> SnapshotFile {
    let mut file = SnapshotFile { time: time.to_zoned(TimeZone::UTC), hostname: HOST.into(), ..Default::default() };
    file.tags.add(format!("cluster={}", owner.cluster));
    file.tags.add(format!("schedule={}", owner.schedule));
    file.tags.add(format!("generation={id}"));
    file
}

/// Adds the tags of the state's snapshot.
pub fn tag_state(file: &mut SnapshotFile, volumes: usize, failed: &[Claim], partial: bool) {
    if partial || !failed.is_empty() {
        file.tags.add("partial".into());
    }
    file.tags.add(format!("volumes={volumes}"));
    for claim in failed {
        file.tags.add(format!("failed={claim}"));
    }
}

fn identify(file: &SnapshotFile) -> Option<(Owner, String)> {
    let tag = |prefix| tags(file, prefix).next().map(str::to_owned);
    let owner = Owner { cluster: tag("cluster=")?, schedule: tag("schedule=")? };
    (file.hostname == HOST).then_some((owner, tag("generation=")?))
}

fn tags<'a>(file: &'a SnapshotFile, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    file.tags.iter().filter_map(move |tag| tag.strip_prefix(prefix))
}
