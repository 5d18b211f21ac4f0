//! Lists the data that a backup has to save, and reads each kind of it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value;

use skein_agent::admin::backup::generation::snapshot_name;
use skein_backup::capture::{self, Limits, Meter};
use skein_backup::scheduler::child::Input;
use skein_backup::{Backup, Claim, Error};
use skein_base::time::Wall;
use skein_object::typed::Metadata;
use skein_object::{Key, kinds};
use skein_recovery::backups::directories::{Directory, Place, Probe, State};
use skein_recovery::backups::layout::{SavedReplica, SavedVolume, manifest_path};
use skein_recovery::backups::survey::{self, Found};
use skein_recovery::backups::{self, Location};
use skein_recovery::restore::{Objects, volume_of};
use skein_state::storage::{PRIMARY, replicas};
use skein_volumes::capture::Capture;
use skein_volumes::directory::Connection;

/// The time by which a replica's reported age may exceed the true one, since an idle one is reported seldom.
const REPLICA_REPORT_LAG: Duration = Duration::from_mins(15);

/// Reads the objects that tell which data there is.
pub fn objects(input: &Input) -> Objects {
    let mut objects = Objects::new();
    let namespaces = Vec::from_iter(parse(input, &manifest_path("", "namespaces", ""), ""));
    let names = namespaces.iter().map(|namespace| Metadata::of_object(namespace).name());
    for namespace in names.chain([""]) {
        for kind in survey::KINDS.into_iter().chain([&kinds::CONFIG_MAP]) {
            let wanted = if *kind == kinds::CONFIG_MAP { survey::RECORD } else { "" };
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
    primary: String,
    /// The nodes with a complete replica, and the time that each reflects, the newest first.
    replicas: Vec<(String, Wall)>,
}

/// Lists the local volumes of the claims that have not opted out.
pub fn volumes(objects: &Objects) -> Vec<LocalVolume> {
    let local = |(key, claim): (&Key, &Value)| {
        let volume = Metadata::of_object(volume_of(objects, key)?);
        let namespace = objects.get(&Key::cluster(&kinds::NAMESPACE, &key.namespace))?;
        let primary = volume.label(PRIMARY).filter(|_| backups::is_included(claim, namespace))?.to_owned();
        let known = replicas::from_json(claim).into_iter().filter(|it| !it.is_missing && it.node != primary);
        let replicas = known.filter_map(|it| Some((it.node, it.as_of?))).collect();
        let (namespace, claim) = (key.namespace.clone(), key.name.clone());
        Some(LocalVolume {
            saved: SavedVolume { namespace, claim, volume: volume.name().into(), replica: None },
            primary,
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
        socket: &Path,
        limits: Limits,
        meter: &Arc<Meter>,
    ) -> skein_backup::Result<()> {
        let (claim, volume) = (self.claim(), &self.saved.volume);
        let saved = capture::save(backup, &claim, &|deadline| Capture::open(socket, volume, deadline), limits, meter);
        self.saved.replica = None;
        let is_down = || !self.replicas.is_empty() && Connection::open(socket, &self.primary).is_err();
        let mut why = match saved {
            Err(Error::Source(why)) if is_down() => why,
            saved => return saved.map(drop),
        };
        let newest = backup.newest(&claim).filter(|it| !it.notes.from_replicas.contains(&claim)).map(|it| it.time);
        for (node, as_of) in &self.replicas {
            if newest.is_some_and(|time| (*as_of + REPLICA_REPORT_LAG).whole_seconds() < time) {
                why = format!("{why}; the replica on node {node} is older than the last backup");
                continue;
            }
            let open = |deadline| Connection::open(socket, node)?.read_replica(volume, deadline);
            match capture::save(backup, &claim, &open, limits, meter) {
                Err(Error::Source(also)) => why = format!("{why}; the replica on node {node}: {also}"),
                saved => {
                    self.saved.replica = Some(SavedReplica { node: node.clone(), as_of: as_of.to_string() });
                    return saved.map(drop);
                }
            }
        }
        Err(Error::Source(why))
    }
}

/// Returns the name of a directory's snapshot.
pub fn claim_of(found: &Found) -> Claim {
    snapshot_name(&found.directory)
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
    /// Decides what the backup has of each directory, and drops those that are not worth recording.
    pub fn settle(&self, all: &mut Vec<Found>, backup: &Backup) {
        let mut silent = BTreeSet::new();
        let wanted = all.iter().filter(|it| it.is_wanted()).map(|it| it.directory.clone());
        let saved_before = Vec::from_iter(wanted.filter(|it| backup.newest(&snapshot_name(it)).is_some()));
        all.retain_mut(|found| {
            let Some(members) = &self.members else {
                if found.is_wanted() {
                    found.directory.state = State::Refused("that needs a newer Skein on every node".into());
                }
                return true;
            };
            let was_saved = |it: &Directory| {
                backup.newest(&snapshot_name(it)).is_some() || saved_before.iter().any(|outer| outer.contains(it))
            };
            let directory = &mut found.directory;
            if !members.contains(&directory.node) && directory.place.host_path().is_none() {
                self.node.clone_into(&mut directory.node);
            } else if directory.node.is_empty() && directory.claim.is_none() {
                // A workload without pods has its path where it was saved.
                let mut on_each = members.iter().map(|node| Directory { node: node.clone(), ..directory.clone() });
                *directory = on_each.find(was_saved).unwrap_or_else(|| directory.clone());
            }
            let (was_saved, is_member) = (was_saved(directory), members.contains(&directory.node));
            if !is_member && found.is_wanted() {
                let is_gone = !found.directory.node.is_empty();
                found.directory.state =
                    if is_gone { State::Missing } else { State::Refused("no pod mounts it".into()) };
            }
            let probe = (is_member && found.is_probed(was_saved)).then(|| self.probe(found, &mut silent).ok());
            found.settle(probe.flatten().as_ref(), was_saved)
        });
        let repository = match self.location.clone() {
            Location::Directory(path) => {
                std::fs::canonicalize(path).ok().map(|it| Place::Host { path: it.display().to_string() })
            }
            Location::Nfs { server, path } => Some(Place::Nfs { server, path, options: Vec::new() }),
            _ => None,
        };
        survey::nest(all, Some(self.node).zip(repository.as_ref()));
    }

    fn probe(&self, Found { directory, mount, .. }: &Found, silent: &mut BTreeSet<String>) -> io::Result<Probe> {
        if silent.contains(&directory.node) || Instant::now() > self.deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let connection = Connection::open(self.socket, &directory.node);
        connection.inspect_err(|_| silent.extend([directory.node.clone()]))?.probe(directory, mount.as_ref())
    }
}

/// Saves a directory.
pub fn save_directory(
    found: &Found,
    backup: &mut Backup,
    socket: &Path,
    limits: Limits,
    meter: &Arc<Meter>,
) -> skein_backup::Result<()> {
    let Found { directory, mount, .. } = found;
    let open = |deadline| Connection::open(socket, &directory.node)?.read(directory, mount.as_ref(), deadline);
    capture::save(backup, &claim_of(found), &open, limits, meter).map(drop)
}
