//! Lists the data that a backup has to save, and reads each kind of it.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value;

use skein_app::place::Place;
use skein_app::project::RECORD;
use skein_backup_policy::backups::directories::{Directory, Probe};
use skein_backup_policy::backups::disks;
use skein_backup_policy::backups::layout::{SavedReplica, SavedVolume, manifest_path};
use skein_backup_policy::backups::survey::{self, Circumstances, Found};
use skein_backup_policy::backups::{self, Location};
use skein_backup_policy::restore::{Objects, volume_of};
use skein_backup_repository::capture::{self, Limits, Meter};
use skein_backup_repository::{Backup, Claim, Error};
use skein_base::order::Order as _;
use skein_base::time::Wall;
use skein_host::pod_fencer::volumes_socket;
use skein_object::typed::Metadata;
use skein_object::{Key, keys, kinds};
use skein_state::storage::replicas::{self, ReplicaStatus};
use skein_volume_manager::capture::Capture;
use skein_volume_manager::directory::Connection;

use super::Input;
use super::bindings::{Known, in_sync_until};
use crate::generation::snapshot_name;

/// The time by which a replica's reported age may exceed the true one, since an idle one is reported seldom.
const REPLICA_REPORT_LAG: Duration = Duration::from_mins(15);
/// The pause before the second and last try at a volume.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Reads the objects that tell which data there is.
pub fn objects(input: &Input) -> Objects {
    let mut objects = Objects::new();
    let namespaces = Vec::from_iter(parse(input, &manifest_path("", "namespaces", ""), ""));
    let names = namespaces.iter().map(|namespace| Metadata::of_object(namespace).name());
    for namespace in names.chain([""]) {
        for kind in survey::KINDS.into_iter().chain([&kinds::CONFIG_MAP]) {
            let wanted = if *kind == kinds::CONFIG_MAP { RECORD } else { "" };
            for object in parse(input, &manifest_path(namespace, kind.plural, kind.group), wanted) {
                objects.insert(Key::new(kind, namespace, Metadata::of_object(&object).name()), object);
            }
        }
    }
    objects
}

/// Parses those objects of a manifest that mention some text.
pub fn parse<'a>(input: &'a Input, path: &str, text: &'a str) -> impl Iterator<Item = Value> + use<'a> {
    let all = input.objects.get(path).into_iter().flatten();
    all.filter(move |json| json.contains(text)).filter_map(|json| serde_json::from_str(json).ok())
}

/// A claim's local volume.
pub struct LocalVolume {
    /// Its entry in the table of contents.
    pub saved: SavedVolume,
    /// The primary and the generation in the PersistentVolume. Unlike the binding, they spread without a leader.
    primary: String,
    generation: Option<u32>,
    /// The binding under which the last read began.
    read: Option<Known>,
    /// The nodes with a complete replica. A synchronous one that is catching up is none.
    replicas: Vec<ReplicaStatus>,
}

/// Lists the local volumes of the claims that have not opted out.
pub fn volumes(objects: &Objects) -> Vec<LocalVolume> {
    let local = |(key, claim): (&Key, &Value)| {
        let volume = Metadata::of_object(volume_of(objects, key)?);
        let namespace = objects.get(&Key::cluster(&kinds::NAMESPACE, &key.namespace))?;
        let primary = volume.label(keys::PRIMARY_NODE).filter(|_| backups::is_included(claim, namespace))?.to_owned();
        let known = replicas::from_json(claim).into_iter().filter(|it| !it.is_missing && it.node != primary);
        let replicas = known.filter(|it| it.as_of.is_some()).collect();
        let (namespace, claim) = (key.namespace.clone(), key.name.clone());
        Some(LocalVolume {
            saved: SavedVolume { namespace, claim, volume: volume.name().into(), replica: None },
            primary,
            generation: volume.annotation(keys::VOLUME_GENERATION).and_then(|it| it.parse().ok()),
            read: None,
            replicas,
        })
    };
    objects.iter().filter_map(local).collect()
}

impl LocalVolume {
    pub fn claim(&self) -> Claim {
        Claim { namespace: self.saved.namespace.clone(), name: self.saved.claim.clone() }
    }

    /// Saves the volume, or a replica if its node is down and the repository has nothing newer.
    pub fn save(
        &mut self,
        backup: &mut Backup,
        dir: &Path,
        limits: Limits,
        meter: &Arc<Meter>,
    ) -> skein_backup_repository::Result<()> {
        let read = Cell::new(None);
        self.saved.replica = self.save_any_copy(backup, dir, &read, limits, meter)?;
        self.read = read.into_inner();
        Ok(())
    }

    /// Records the generation that [`Self::save`] has read, if that is known.
    pub fn rank(&self, backup: &mut Backup) {
        let Some(Known { primary, generation: read }) = &self.read else { return };
        let has_missed_a_move = self.generation > Some(read.generation);
        // Unlike a former primary, a replica and the present primary may have data of the generation that was missed.
        if has_missed_a_move && (self.saved.replica.is_some() || *primary == self.primary) {
            return;
        }
        let is_confirmed = !backup.notes().without_leader && !has_missed_a_move;
        backup.rank(&self.claim(), read.clone(), is_confirmed);
    }

    /// Lists the nodes of the replicas with the time that each reflects, the newest first.
    fn dated_replicas(&self, dir: &Path, has_leader: bool) -> Vec<(String, Wall)> {
        let date = |replica: &ReplicaStatus| {
            // Its condition has only the time at which it came into sync. Without a leader that may have ended long ago.
            let is_in_sync = replica.is_synchronous && replica.is_healthy && has_leader;
            let until = is_in_sync.then(|| in_sync_until(dir, &self.saved.volume, &replica.node).ok()?).flatten();
            Some((replica.node.clone(), until.max(replica.as_of)?))
        };
        let mut all = Vec::from_iter(self.replicas.iter().filter_map(date));
        all.order_by_key(|(_, as_of)| std::cmp::Reverse(*as_of));
        all
    }

    /// Returns the replica, if one was saved. `read` gets the binding of each attempt.
    fn save_any_copy(
        &self,
        backup: &mut Backup,
        dir: &Path,
        read: &Cell<Option<Known>>,
        limits: Limits,
        meter: &Arc<Meter>,
    ) -> skein_backup_repository::Result<Option<SavedReplica>> {
        let (claim, volume) = (self.claim(), &self.saved.volume);
        let socket = &volumes_socket(dir);
        let start = |open: &dyn Fn() -> io::Result<Capture>| {
            let (capture, known) = Known::during(dir, volume, open)?;
            read.set(known);
            io::Result::Ok(capture)
        };
        let open = |deadline| start(&|| Capture::open(socket, volume, deadline));
        let is_down = || !self.replicas.is_empty() && Connection::open(socket, &self.primary).is_err();
        let mut why = match capture::save(backup, &claim, &open, limits, meter) {
            Err(Error::Source(why)) if is_down() => why,
            // A conversion, a move or a failover ends a capture, and the volume is back soon after.
            Err(Error::Source(_)) if Instant::now() + RETRY_DELAY < limits.deadline => {
                std::thread::sleep(RETRY_DELAY);
                return capture::save(backup, &claim, &open, limits, meter).map(|_| None);
            }
            saved => return saved.map(|_| None),
        };
        let newest = backup.newest_from_primary(&claim).map(|it| it.time);
        for (node, as_of) in &self.dated_replicas(dir, !backup.notes().without_leader) {
            if newest.is_some_and(|time| (*as_of + REPLICA_REPORT_LAG).whole_seconds() < time) {
                why = format!("{why}; the replica on node {node} is older than the last backup");
                continue;
            }
            let open = |deadline| start(&|| Connection::open(socket, node)?.read_replica(volume, deadline));
            match capture::save(backup, &claim, &open, limits, meter) {
                Err(Error::Source(also)) => why = format!("{why}; the replica on node {node}: {also}"),
                saved => return saved.map(|_| Some(SavedReplica { node: node.clone(), as_of: as_of.to_string() })),
            }
        }
        Err(Error::Source(why))
    }
}

/// Asks the nodes about the directories.
pub struct Prober<'a> {
    pub socket: &'a Path,
    /// This node.
    pub node: &'a str,
    pub location: &'a Location,
    /// The cluster's members; `None` while some cannot be asked about directories.
    pub members: Option<Vec<String>>,
    pub deadline: Instant,
}

impl Prober<'_> {
    /// Does the I/O of [`survey::settle`].
    pub fn settle(&self, all: &mut Vec<Found>, backup: &Backup) {
        let repository = match self.location.clone() {
            Location::Directory(path) => {
                std::fs::canonicalize(path).ok().map(|it| Place::Host { path: it.display().to_string() })
            }
            Location::Nfs { server, path } => Some(Place::Nfs { server, path, options: Vec::new() }),
            _ => None,
        };
        let saved_files = &|directory: &Directory| {
            let claim = snapshot_name(directory);
            Some(backup.newest(&claim)?.volume(&claim)?.files)
        };
        let (members, repository, mut silent) = (self.members.as_deref(), repository.as_ref(), BTreeSet::new());
        let run = Circumstances { node: self.node, members, repository, saved_files };
        survey::settle(all, &run, &mut |found| self.probe(found, &mut silent).ok());
    }

    fn probe(&self, Found { directory, mount, .. }: &Found, silent: &mut BTreeSet<String>) -> io::Result<Probe> {
        if silent.contains(&directory.node) || Instant::now() > self.deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let connection = Connection::open(self.socket, &directory.node);
        connection.inspect_err(|_| silent.extend([directory.node.clone()]))?.probe(directory, mount.as_ref())
    }
}

/// Saves a directory. After an error the caller must fail its claim.
pub fn save_directory(
    found: &Found,
    backup: &mut Backup,
    socket: &Path,
    limits: Limits,
    meter: &Arc<Meter>,
) -> skein_backup_repository::Result<()> {
    let Found { directory, mount, .. } = found;
    let open = |deadline| Connection::open(socket, &directory.node)?.read(directory, mount.as_ref(), deadline);
    let mounts = check_disks(directory, backup, socket)?;
    let saved = capture::save(backup, &snapshot_name(directory), &open, limits, meter)?;
    if let Some(why) = found.reason_rejected(saved.files) {
        return Err(Error::Source(why.into()));
    }
    backup.notes().mounts.extend(mounts.into_iter().map(|point| (directory.node.clone(), point)));
    Ok(())
}

/// Returns the mount points of a host path, and fails if one of its last backup is gone. The node is asked anew, since
/// the survey may be hours old.
fn check_disks(directory: &Directory, backup: &Backup, socket: &Path) -> skein_backup_repository::Result<Vec<String>> {
    let Some(path) = directory.place.host_path().map(Path::new) else { return Ok(Vec::new()) };
    let concerns = |point: &String| disks::concern(Path::new(point), path);
    // A path without a snapshot may have been saved as a part of another.
    let last = backup.newest(&snapshot_name(directory)).or_else(|| backup.newest_complete());
    let recorded = last.into_iter().flat_map(|it| &it.notes.mounts).filter(|(node, _)| *node == directory.node);
    let before = Vec::from_iter(recorded.map(|(_, point)| point.clone()).filter(concerns));

    let probe = Connection::open(socket, &directory.node).and_then(|it| it.probe(directory, None));
    let found = match probe.map_err(|error| Error::Source(error.to_string()))? {
        Probe::Found(facts) => facts.disks,
        // The read fails, and says why.
        Probe::Missing | Probe::NotData | Probe::Refused(_) => None,
    };
    let Some(found) = found else { return Ok(before) };
    let folder = path.parent().filter(|_| directory.is_file).unwrap_or(path);
    match last.and_then(|it| found.reason_rejected(folder, &it.id, &before)) {
        Some(why) => Err(Error::Source(why)),
        None => Ok(found.mounts.into_iter().filter(concerns).collect()),
    }
}
