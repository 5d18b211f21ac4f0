//! Container logs at the paths where log shippers look for them.
//!
//! ```text
//! LOGS/pods/NAMESPACE_POD_UID/CONTAINER/ATTEMPT.log    a copy of the log, or a link to the daemon's JSON file
//! LOGS/containers/POD_NAMESPACE_CONTAINER-ID.log       a link to the file above
//! DIR/log-links/ID                                     the record of both
//! ```
//!
//! Only containers that an earlier release started have a JSON file. A copy doubles a log's writes, so there are none
//! until a pod mounts these directories.
//!
//! Other programs and other agents may use the same directory. A file is therefore recorded before it is created, and is
//! removed only if it has a record and is still what that says. One task follows the inventory, so no pod ever waits for
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cap_std::ambient_authority;
use cap_std::fs::Dir;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::sleep;

use skein_io::readiness;
use skein_io::safe_fs::ignore_not_found;
use skein_io::task;

use super::inventory::Container;
use super::log_copy::{LogCopy, local_log, rotated};
use super::{Engine, lock, volumes};

/// The directory of the records, in the runtime's directory.
const RECORDS: &str = "log-links";
/// Maximum length of a file name.
const MAX_NAME_BYTES: usize = 255;
/// Delay before links and copies that failed are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Time for which new lines are gathered before they are copied.
const COPY_DELAY: Duration = Duration::from_millis(250);
/// Interval between copies if the kernel does not report changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the files in `logs` in step with the inventory and the containers' output, forever. `is_read` is whether
/// they are known to have a reader.
pub async fn run(engine: Arc<Engine>, logs: PathBuf, is_read: bool) {
    let changes = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).map_err(io::Error::from);
    let changes = changes.and_then(|fd| readiness::register(fd, Interest::READABLE)).ok().map(Arc::new);
    let mut linker = Linker { changes: changes.clone(), is_read, ..Linker::new(logs, &engine.config.dir) };
    let (mut has_failed, mut is_behind) = (false, false);
    loop {
        let is_new = tokio::select! {
            () = engine.inventory_changed.notified() => true,
            () = sleep(RETRY_INTERVAL), if has_failed => true,
            () = sleep(POLL_INTERVAL), if linker.must_poll => false,
            () = std::future::ready(()), if is_behind => false,
            () = written(changes.as_deref()) => false,
        };
        let known =
            Some(lock(&engine.inventory)).filter(|known| is_new && known.is_complete).map(|known| known.containers());
        linker.docker_root = engine.docker_root();
        let step = move || {
            let synced = known.map_or(Ok(()), |containers| linker.sync(&containers));
            (synced.and(linker.copy()), linker)
        };
        let Ok((result, returned)) = task::blocking(step).await else { return };
        linker = returned;
        if let (Err(error), false) = (&result, has_failed) {
            let dir = linker.logs.display();
            tracing::warn!(%error, %dir, "failed to write container logs; log shippers may miss some");
        }
        (has_failed, is_behind) = (result.is_err() || has_failed && !is_new, result.is_ok_and(|more| more));
    }
}

/// Waits until a watched log has been written to.
async fn written(changes: Option<&AsyncFd<File>>) {
    let Some(changes) = changes else { return std::future::pending().await };
    let Ok(mut ready) = changes.readable().await else { return std::future::pending().await };
    sleep(COPY_DELAY).await;
    let mut events = [0; 4096];
    while ready.try_io(|changes| Ok(rustix::io::read(changes, &mut events)?)).is_ok_and(|read| read.is_ok()) {}
}

/// Removes all links of the runtime whose directory is `dir`, as far as possible.
pub fn remove_all(dir: &Path) {
    let records = dir.join(RECORDS);
    for record in fs::read_dir(&records).into_iter().flatten().flatten() {
        remove_recorded(&record.path()).ok();
    }
    fs::remove_dir_all(records).ok();
}

/// The state of the task that maintains the links.
struct Linker {
    logs: PathBuf,
    /// The runtime's directory.
    dir: PathBuf,
    records: PathBuf,
    docker_root: PathBuf,
    /// The containers whose files this process has created or verified, with the progress of their copies.
    linked: BTreeMap<String, Option<LogCopy>>,
    /// The inotify instance that watches the daemon's files.
    changes: Option<Arc<AsyncFd<File>>>,
    /// Whether some log could not be watched.
    must_poll: bool,
    /// Whether the files have had a reader. It stays set, or a replaced shipper would get all lines again in new files.
    is_read: bool,
}

impl Linker {
    fn new(logs: PathBuf, dir: &Path) -> Self {
        let (docker_root, linked, changes, must_poll, is_read) = Default::default();
        Self { logs, dir: dir.to_owned(), records: dir.join(RECORDS), docker_root, linked, changes, must_poll, is_read }
    }

    /// Returns whether a pod mounts the files. A mount of `/` does not count, since node-exporter has one.
    fn has_shipper(&self) -> bool {
        let overlaps = |path: &Path| {
            ["pods", "containers"]
                .iter()
                .map(|name| self.logs.join(name))
                .any(|own| own.starts_with(path) || path.starts_with(own))
        };
        volumes::all_host_paths(&self.dir).any(|path| path.parent().is_some() && overlaps(&path))
    }

    /// Copies the new lines of all logs. Returns whether more may be waiting.
    fn copy(&mut self) -> io::Result<bool> {
        let results: Vec<_> = self.linked.values_mut().flatten().map(LogCopy::advance).collect();
        results.into_iter().try_fold(false, |any, more| Ok(more? || any))
    }

    /// Creates the links of `containers` and removes all others. A failure does not keep the rest from being tried.
    fn sync(&mut self, containers: &[Arc<Container>]) -> io::Result<()> {
        self.is_read = self.is_read || self.has_shipper();
        let containers: Vec<_> = containers.iter().filter(|one| self.is_read || one.log.is_some()).collect();
        let ids: BTreeSet<&str> = containers.iter().map(|container| container.id.as_str()).collect();
        self.linked.retain(|id, _| ids.contains(id.as_str()));
        let mut result = Ok(());
        for record in fs::read_dir(&self.records).into_iter().flatten().flatten() {
            if !ids.contains(&*record.file_name().to_string_lossy()) {
                result = result.and(remove_recorded(&record.path()));
            }
        }
        for container in containers {
            if !self.linked.contains_key(&container.id) {
                result = result.and(self.link(container));
            }
        }
        result
    }

    fn link(&mut self, container: &Container) -> io::Result<()> {
        let mut copy = None;
        if let Some(links) = Links::of(&self.logs, container) {
            let (record, text) = (self.records.join(&container.id), serde_json::to_vec(&links)?);
            if !fs::read(&record).is_ok_and(|stored| stored == text) {
                fs::create_dir_all(&self.records)?;
                fs::write(record, text)?;
            }
            links.create()?;
            if links.target.is_none() {
                let source = local_log(&self.docker_root, &container.id);
                self.must_poll |= self.watch(&source).is_none();
                copy = Some(LogCopy::open(source, self.logs.join("pods"), links.by_pod)?);
            }
        }
        self.linked.insert(container.id.clone(), copy);
        Ok(())
    }

    /// Watches the directory of a log, which outlasts rotations. The watch ends when Docker deletes it.
    fn watch(&self, log: &Path) -> Option<i32> {
        inotify::add_watch(self.changes.as_deref()?, log.parent()?, WatchFlags::MODIFY).ok()
    }
}

fn remove_recorded(record: &Path) -> io::Result<()> {
    // A record that is cut short was written before its links.
    if let Ok(links) = serde_json::from_slice::<Links>(&fs::read(record)?) {
        links.remove()?;
    }
    fs::remove_file(record)
}

/// The two files of a container.
#[derive(Debug, Serialize, Deserialize)]
struct Links {
    logs: PathBuf,
    /// The link's path below `pods`.
    by_pod: PathBuf,
    /// The link's name in `containers`.
    by_id: PathBuf,
    /// The daemon's JSON file, or `None` if the log is copied.
    target: Option<PathBuf>,
}

impl Links {
    /// Names the links as upstream's kubelet does; `None` for a sandbox.
    fn of(logs: &Path, container: &Container) -> Option<Self> {
        let Container { id, pod, name, attempt, .. } = container;
        let target = container.log.clone();
        let (namespace, uid) = (&pod.namespace, pod.uid.to_string());
        if container.is_sandbox()
            || [id, name, namespace, &pod.name].iter().any(|part| !part.is_ascii() || part.contains('/'))
        {
            return None;
        }
        // The pod's name gives way, so that both names stay unique and can be parsed.
        let pod_name = |others: usize| &pod.name[..pod.name.len().min(MAX_NAME_BYTES.saturating_sub(others))];
        let by_pod = format!("{namespace}_{}_{uid}/{name}/{attempt}.log", pod_name(namespace.len() + uid.len() + 2));
        let rest = format!("_{namespace}_{name}-{id}.log");
        let by_id = format!("{}{rest}", pod_name(rest.len()));
        Some(Self { logs: logs.to_owned(), by_pod: by_pod.into(), by_id: by_id.into(), target })
    }

    /// Returns each link's directory, its path in there, and its target.
    fn each(&self) -> [(PathBuf, &Path, Option<PathBuf>); 2] {
        let pods = self.logs.join("pods");
        let first = pods.join(&self.by_pod);
        [(pods, &self.by_pod, self.target.clone()), (self.logs.join("containers"), &self.by_id, Some(first))]
    }

    fn create(&self) -> io::Result<()> {
        for (dir, link, target) in self.each() {
            fs::create_dir_all(&dir)?;
            // Log shippers may write here, so no symlink may lead out of the directory.
            let dir = Dir::open_ambient_dir(dir, ambient_authority())?;
            parents(link).next().map_or(Ok(()), |parent| dir.create_dir_all(parent))?;
            let Some(target) = target else { continue };
            match dir.symlink_contents(&target, link) {
                Err(_) if dir.read_link_contents(link).is_ok_and(|found| found == target) => {}
                result => result.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", link.display())))?,
            }
        }
        Ok(())
    }

    fn remove(&self) -> io::Result<()> {
        for (dir, link, target) in self.each().into_iter().rev() {
            let dir = match Dir::open_ambient_dir(dir, ambient_authority()) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => continue,
                opened => opened?,
            };
            if dir.read_link_contents(link).ok() == target {
                ignore_not_found(dir.remove_file(link))?;
                ignore_not_found(dir.remove_file(rotated(link)))?;
            }
            // Fails harmlessly unless the directory is empty.
            parents(link).for_each(|parent| drop(dir.remove_dir(parent)));
        }
        Ok(())
    }
}

/// Returns the directories above a relative path, innermost first.
fn parents(path: &Path) -> impl Iterator<Item = &Path> {
    path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::super::inventory::example;
    use super::*;

    fn linker(root: &Path) -> Linker {
        Linker { docker_root: root.join("docker"), ..Linker::new(root.join("log"), root) }
    }

    fn pod_dir(root: &Path) -> PathBuf {
        root.join(format!("log/pods/shop_web_{}", example("a", 0).pod.uid))
    }

    fn names(dir: PathBuf) -> BTreeSet<String> {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    #[test]
    fn links_follow_containers_across_a_restart_of_the_agent() {
        let tmp = tempfile::tempdir().unwrap();
        let (root, [a, b]) = (tmp.path(), [example("a", 0), example("b", 1)].map(Arc::new));
        linker(root).sync(&[a, Arc::clone(&b)]).unwrap();
        let by_pod = fs::read_link(root.join("log/containers/web_shop_main-a.log")).unwrap();
        assert_eq!(by_pod, pod_dir(root).join("main/0.log"));
        assert_eq!(fs::read_link(by_pod).unwrap(), Path::new("/docker/a/a-json.log"));
        linker(root).sync(&[b]).unwrap();
        assert_eq!(names(pod_dir(root).join("main")), ["1.log".to_owned()].into());
        remove_all(root);
        assert!(names(root.join("log/pods")).is_empty() && names(root.join("log/containers")).is_empty());
        assert!(!root.join(RECORDS).exists());
    }

    #[test]
    fn a_copy_waits_for_a_shipper_and_goes_with_its_container() {
        let tmp = tempfile::tempdir().unwrap();
        let (root, mut linker) = (tmp.path(), linker(tmp.path()));
        let (containers, volumes) =
            ([Arc::new(Container { log: None, ..example("a", 0) })], root.join("pods/b/volumes"));
        let mut is_copied = || {
            linker.sync(&containers).unwrap();
            root.join("log/containers/web_shop_main-a.log").is_file()
        };
        fs::create_dir_all(&volumes).unwrap();
        symlink("/", volumes.join("root")).and_then(|()| symlink(root.join("log/app"), volumes.join("app"))).unwrap();
        assert!(!is_copied());
        symlink(root.join("log"), volumes.join("logs")).unwrap();
        assert!(is_copied());
        fs::remove_dir_all(volumes).unwrap();
        assert!(is_copied());
        fs::write(pod_dir(root).join("main/0.log.1"), "").unwrap();
        linker.sync(&[]).unwrap();
        assert!(names(root.join("log/pods")).is_empty());
    }

    #[test]
    fn entries_of_others_are_left_alone() {
        let tmp = tempfile::tempdir().unwrap();
        let (root, taken) = (tmp.path(), pod_dir(tmp.path()).join("main/0.log"));
        fs::create_dir_all(taken.parent().unwrap()).unwrap();
        fs::create_dir(root.join("log/containers")).unwrap();
        symlink("/elsewhere", &taken).unwrap();
        symlink("/dangling", root.join("log/containers/old_shop_main-c.log")).unwrap();
        assert!(linker(root).sync(&[example("a", 0), example("b", 1)].map(Arc::new)).is_err());
        assert!(pod_dir(root).join("main/1.log").is_symlink(), "one failure does not stop the rest");
        remove_all(root);
        assert_eq!(fs::read_link(taken).unwrap(), Path::new("/elsewhere"));
        assert_eq!(names(root.join("log/containers")), ["old_shop_main-c.log".to_owned()].into());
    }

    #[test]
    fn a_planted_symlink_does_not_redirect_a_link() {
        let tmp = tempfile::tempdir().unwrap();
        let root = tmp.path();
        fs::create_dir_all(root.join("log/pods")).unwrap();
        fs::create_dir(root.join("private")).unwrap();
        symlink("../../private", pod_dir(root)).unwrap();
        assert!(linker(root).sync(&[Arc::new(example("a", 0))]).is_err());
        assert!(names(root.join("private")).is_empty());
    }

    #[test]
    fn the_longest_names_fit() {
        let tmp = tempfile::tempdir().unwrap();
        let mut container = Container { name: "c".repeat(63), ..example(&"a".repeat(64), 0) };
        (container.pod.name, container.pod.namespace) = ("p".repeat(253), "n".repeat(63));
        linker(tmp.path()).sync(&[Arc::new(container)]).unwrap();
        assert!(names(tmp.path().join("log/containers")).first().unwrap().ends_with("aaaa.log"));
    }
}
