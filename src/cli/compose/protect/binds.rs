//! Decides which host paths may become claims. Whatever else uses one would go on with a stale directory.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

use skein_app::place::{Place, holds_data, is_on_every_host};
use skein_compose::Project;
use skein_compose::convert::{Bind, Conversion, Remembered, WorkloadKind, shown_path};
use skein_deploy::compose::docker::Listed;
use skein_deploy::compose::namespace::{Namespace, list_everywhere, list_if_allowed};
use skein_deploy::compose::objects::{self, Kind, POD, WORKLOADS};
use skein_deploy::compose::{record, source};
use skein_object::typed::{self, Metadata, Pod};
use skein_runtime::docker::local::LocalDocker;
use skein_volume_manager::files::{MAX_FILE_BYTES, MAX_FILES};

use super::super::adopt::containers;

/// The largest directory that is copied unasked. Its writers are down meanwhile, and it takes room on two disks.
const MAX_BYTES: u64 = 10 << 30;
/// The names of directories that people and other programs usually fill.
const MEDIA: &str = "audiobooks backup backups books consume downloads media movies music photos pictures tv videos";
const OTHER_KINDS: [Kind; 4] = [
    POD,
    ("apps/v1", "StatefulSet", "statefulsets"),
    ("batch/v1", "CronJob", "cronjobs"),
    ("v1", "PersistentVolume", "persistentvolumes"),
];

/// A host path that no other path of the project contains.
pub struct Root {
    pub path: PathBuf,
    /// The path as the file writes it.
    pub shown: String,
    /// The workloads that mount it or a part of it.
    pub workloads: BTreeSet<String>,
    /// Its size in bytes, or the reason why it stays.
    pub verdict: anyhow::Result<u64>,
}

/// A mount of a host path by anything.
struct Use {
    path: PathBuf,
    user: String,
    /// The user's workload, if it is of this project.
    workload: Option<String>,
}

/// Judges the host paths of a project, on its node `node`.
pub async fn judge(
    namespace: &Namespace<'_>,
    docker: &LocalDocker,
    project: &Project,
    conversion: &Conversion,
    node: &str,
) -> Vec<Root> {
    let uses = uses(namespace, docker).await;
    let binds = Vec::from_iter(conversion.binds.iter().filter(|it| it.claim.is_none() && !is_on_every_host(&it.path)));
    let paths = BTreeSet::from_iter(binds.iter().map(|bind| bind.path.as_path()));
    let is_outermost = |path: &&&Path| !path.ancestors().skip(1).any(|it| paths.contains(it) && holds_data(it));
    let root = |path: &&Path| {
        let is_part = |it: &&Bind| it.path == *path || holds_data(path) && it.path.starts_with(path);
        let binds = Vec::from_iter(binds.iter().copied().filter(is_part));
        let services = Vec::from_iter(binds.iter().map(|bind| &conversion.services[&bind.service]));
        let workloads = BTreeSet::from_iter(services.iter().map(|it| it.workload.clone()));
        let verdict = || {
            ensure!(path.starts_with(&project.dir) && *path != project.dir, "it is not below the project's directory");
            let is_global = services.iter().any(|it| it.kind == WorkloadKind::DaemonSet);
            ensure!(!is_global, "a global service uses it, so each node has its own");
            let is_local = services.iter().all(|it| it.node.as_deref() == Some(node));
            ensure!(is_local, "it is used on another node, and only `agent protect` on that node can copy it");
            let has_claim = conversion.binds.iter().any(|it| it.claim.is_some() && it.path.starts_with(path));
            ensure!(!has_claim, "a part of it is a volume already");
            match &uses {
                Ok(uses) => check_uses(uses, path, &workloads)?,
                Err(error) => bail!("its other users are not known: {error:#}"),
            }
            measure(&project.dir, path, &binds)
        };
        Root { path: path.to_path_buf(), shown: shown_path(project, path), verdict: verdict(), workloads }
    };
    paths.iter().filter(is_outermost).map(root).collect()
}

fn check_uses(uses: &[Use], path: &Path, workloads: &BTreeSet<String>) -> anyhow::Result<()> {
    let path = real(path);
    // Monitoring tools mount the root, and do not care about an app's files.
    let overlaps = |it: &&Use| it.path.starts_with(&path) || path.starts_with(&it.path) && it.path.parent().is_some();
    let is_own = |it: &Use| it.workload.as_ref().is_some_and(|name| workloads.contains(name));
    ensure!(uses.iter().filter(overlaps).any(is_own), "no service that is up mounts it");
    match uses.iter().filter(overlaps).find(|it| !is_own(it)) {
        Some(other) => bail!("it is shared with {}", other.user),
        None => Ok(()),
    }
}

/// Returns the size of a path, unless its contents speak against a copy.
fn measure(project_dir: &Path, top: &Path, binds: &[&Bind]) -> anyhow::Result<u64> {
    for path in binds.iter().map(|bind| &bind.path) {
        ensure!(real(path) == real(project_dir).join(path.strip_prefix(project_dir)?), "a symbolic link leads to it");
    }
    let is_media = |name: &str| top.file_name().is_some_and(|own| own.eq_ignore_ascii_case(name));
    ensure!(!MEDIA.split(' ').any(is_media), "its name suggests that you or other programs use its files");
    let (device, is_only_read) = (fs::metadata(project_dir)?.dev(), binds.iter().all(|bind| bind.is_only_read));
    ensure!(
        is_only_read || !top.is_file(),
        "it is a single file that is mounted without :ro. Mount its folder instead"
    );
    let (mut pending, mut bytes, mut count) = (vec![top.to_owned()], 0, 0);
    while let Some(path) = pending.pop() {
        let unreadable = || format!("you cannot read {path:?}");
        let found = fs::symlink_metadata(&path).with_context(unreadable)?;
        if found.is_dir() {
            ensure!(found.dev() == device, "{path:?} is on another file system");
            for entry in fs::read_dir(&path).with_context(unreadable)? {
                pending.push(entry?.path());
            }
        } else if !found.is_symlink() {
            ensure!(found.is_file(), "{path:?} is a socket, a pipe or a device");
            fs::File::open(&path).with_context(unreadable)?;
            bytes += found.len();
        }
        count += 1;
        ensure!(bytes <= MAX_BYTES, "it has over {} GiB", MAX_BYTES >> 30);
        let can_send = found.len() <= MAX_FILE_BYTES && count <= MAX_FILES;
        ensure!(can_send || !is_only_read, "it is filled from outside, with more than `up` could send");
    }
    Ok(bytes)
}

/// Lists the host paths of all workloads and volumes, of projects that are down, and of Docker's own containers.
async fn uses(namespace: &Namespace<'_>, docker: &LocalDocker) -> anyhow::Result<Vec<Use>> {
    let mut all = Vec::new();
    for list in list_everywhere(namespace.client, &[&WORKLOADS[..], &OTHER_KINDS].concat()).await? {
        for object in list.context("you may not list the workloads of other namespaces")? {
            let home = Metadata::of_object(&object).namespace();
            let user = format!("{} of {}", objects::title(&object), if home.is_empty() { "the cluster" } else { home });
            let workload = objects::service_label(&object).filter(|_| home == namespace.name).map(str::to_owned);
            all.extend(host_paths(&object).into_iter().map(|path| Use {
                path,
                user: user.clone(),
                workload: workload.clone(),
            }));
        }
    }
    let records = format!("/api/v1/configmaps?fieldSelector=metadata.name%3D{}", record::NAME);
    for mut other in list_if_allowed(namespace.client, &records).await? {
        other["kind"] = "ConfigMap".into();
        let home = Metadata::of_object(&other).namespace().to_owned();
        for (_, entry) in
            source::entries(&record::read(&[other], record::HOST_PATHS)).filter(|_| home != namespace.name)
        {
            let paths = Remembered::of(entry).mounts().iter().filter_map(|(_, mount)| mount.path());
            all.extend(paths.map(|path| Use { path: real(path), user: format!("project {home}"), workload: None }));
        }
    }
    let running = containers::list(docker, "status", "running").await?;
    for container in running.iter().map(Listed::of).filter(|it| !containers::is_of_pod(*it)) {
        let user = format!("the container {}", container.names().next().unwrap_or_default().trim_start_matches('/'));
        all.extend(container.mounts().map(|it| Use { path: real(it.source()), user: user.clone(), workload: None }));
    }
    Ok(all)
}

fn host_paths(object: &Value) -> Vec<PathBuf> {
    let pod = match objects::kind(object) {
        "PersistentVolume" => {
            return Place::of_volume(typed::Volume::of(object))
                .iter()
                .filter_map(|it| it.host_path())
                .map(real)
                .collect();
        }
        "Pod" => object,
        _ => objects::template(object.pointer("/spec/jobTemplate").unwrap_or(object)),
    };
    Pod::of(pod).spec().volumes().filter_map(|volume| Some(real(volume.host_path()?.path()))).collect()
}

fn real(path: impl AsRef<Path>) -> PathBuf {
    path.as_ref().canonicalize().unwrap_or_else(|_| path.as_ref().to_owned())
}
