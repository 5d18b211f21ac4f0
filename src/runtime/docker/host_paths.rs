//! Mounts `hostPath` volumes, refusing any that expose the agent's data directory.
//!
//! Checking the path string is not enough: a symlink may point elsewhere, and a pod with write access can swap it
//! between the check and the mount. So the target is opened, the mount table shows where it is and where else the data
//! directory is visible, and the opened file descriptor is what gets mounted.

use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bollard::models::MountBindOptionsPropagationEnum as Propagation;
use nix::fcntl::OFlag;
use nix::mount::{MsFlags, mount};

use skein_object::pod_security::{data_dir_error, paths_overlap};

use super::error::Error;
use super::mounts::{create_mount_point, unescape};
use super::paths::failed;

/// One line of /proc/self/mountinfo.
struct Mount {
    id: u64,
    /// The file system's device numbers.
    device: String,
    /// The directory of the file system that is mounted.
    root: PathBuf,
    /// The mount point.
    point: PathBuf,
    /// Whether mounts below it propagate to its peers.
    is_shared: bool,
    /// Whether it receives mounts from a master.
    is_slave: bool,
}

/// The mount ID and path of an open file.
struct Location {
    mount: u64,
    path: PathBuf,
}

/// Bind-mounts the resolved host `path` at `target`, which is created. Fails if that would expose the agent's
/// `data_dir`.
pub fn pin(path: &Path, target: &Path, data_dir: &Path) -> Result<(), Error> {
    let opened = open(path)?;
    if exposes(&opened, data_dir)? {
        return Err(Error::Files(data_dir_error(&path.display().to_string())));
    }
    let source = fd_path(&opened);
    let is_dir = fs::metadata(&source).map_err(failed("read", path))?.is_dir();
    create_mount_point(target, is_dir)?;
    let at = |source: Option<&Path>, flags| mount(source, target, None::<&str>, flags, None::<&str>);
    at(Some(&source), MsFlags::MS_BIND | MsFlags::MS_REC)
        // Otherwise an unmount here would propagate to the host.
        .and_then(|()| at(None, MsFlags::MS_SLAVE | MsFlags::MS_REC))
        .map_err(|errno| failed("mount", path)(errno.into()))
}

/// Returns the Docker propagation mode for a path: host to container, or bidirectional. Docker rejects both on a
/// private host mount, as is usual without systemd. In that case a host-to-container mount falls back to no
/// propagation, and for a bidirectional one the path is made shared.
pub fn propagation(path: &Path, bidirectional: bool) -> Result<Propagation, Error> {
    let id = locate(&open(path)?)?.mount;
    let found = mount_table()?.into_iter().find(|mount| mount.id == id);
    if !bidirectional {
        let follows = found.is_some_and(|mount| mount.is_shared || mount.is_slave);
        return Ok(if follows { Propagation::RSLAVE } else { Propagation::RPRIVATE });
    }
    if !found.as_ref().is_some_and(|mount| mount.is_shared) {
        let at = |source: Option<&Path>, flag| mount(source, path, None::<&str>, flag | MsFlags::MS_REC, None::<&str>);
        let bound =
            if found.is_some_and(|mount| mount.point == path) { Ok(()) } else { at(Some(path), MsFlags::MS_BIND) };
        bound.and_then(|()| at(None, MsFlags::MS_SHARED)).map_err(|errno| failed("share", path)(errno.into()))?;
    }
    Ok(Propagation::RSHARED)
}

/// Fails if `path` is missing and would be created inside `data_dir`, where the agent would mistake it for its own
/// file.
pub fn check_creatable(path: &Path, data_dir: &Path) -> Result<(), Error> {
    let existing = path.ancestors().find(|ancestor| fs::symlink_metadata(ancestor).is_ok());
    match existing {
        Some(ancestor) if ancestor != path && is_within(&open(ancestor)?, data_dir)? => {
            Err(Error::Files(format!("hostPath {path:?} would be created in the agent's data directory")))
        }
        // A dangling symlink, whose target would be created.
        Some(link) if link == path && !path.exists() => open(path).map(drop),
        _ => Ok(()),
    }
}

/// Opens a path with `O_PATH`, only for inspecting and mounting. This has no side effects on a device.
fn open(path: &Path) -> Result<File, Error> {
    let opened = OpenOptions::new().read(true).custom_flags(OFlag::O_PATH.bits()).open(path);
    opened.map_err(failed("open", path))
}

fn fd_path(opened: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()))
}

/// Returns whether the opened path is the data directory, is inside it, or contains it.
fn exposes(opened: &File, data_dir: &Path) -> Result<bool, Error> {
    let (table, location) = (mount_table()?, locate(opened)?);
    // A mount in another namespace, such as a container's, cannot be checked from here and is refused.
    let is_known = table.iter().any(|mount| mount.id == location.mount);
    Ok(!is_known
        || aliases(&table, &self::locate(&open(data_dir)?)?).iter().any(|target| paths_overlap(&location.path, target)))
}

fn is_within(opened: &File, data_dir: &Path) -> Result<bool, Error> {
    let (table, location) = (mount_table()?, locate(opened)?);
    Ok(aliases(&table, &self::locate(&open(data_dir)?)?).iter().any(|target| location.path.starts_with(target)))
}

fn locate(opened: &File) -> Result<Location, Error> {
    let (link, fdinfo) = (fd_path(opened), PathBuf::from(format!("/proc/self/fdinfo/{}", opened.as_raw_fd())));
    let text = fs::read_to_string(&fdinfo).map_err(failed("read", &fdinfo))?;
    let mount = text.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    let mount = mount.ok_or_else(|| Error::Files("the kernel does not report the mount ID of an open file".into()))?;
    Ok(Location { mount, path: fs::read_link(&link).map_err(failed("read", &link))? })
}

fn mount_table() -> Result<Vec<Mount>, Error> {
    let path = Path::new("/proc/self/mountinfo");
    Ok(parse_mountinfo(&fs::read_to_string(path).map_err(failed("read", path))?))
}

/// Parses the mount table (`man 5 proc_pid_mountinfo`).
fn parse_mountinfo(text: &str) -> Vec<Mount> {
    let line = |line: &str| {
        let mut fields = line.split(' ');
        let (id, device) = (fields.next()?.parse().ok()?, fields.nth(1)?.to_owned());
        let mut path = || Some(PathBuf::from(unescape(fields.next()?)));
        let (root, point) = (path()?, path()?);
        let has = |tag: &str| fields.clone().take_while(|field| *field != "-").any(|field| field.starts_with(tag));
        Some(Mount { id, device, root, point, is_shared: has("shared:"), is_slave: has("master:") })
    };
    text.lines().filter_map(line).collect()
}

/// Lists all paths at which a directory, or a part of it, is visible.
fn aliases(table: &[Mount], dir: &Location) -> Vec<PathBuf> {
    let mut paths = vec![dir.path.clone()];
    let Some(of) = table.iter().find(|mount| mount.id == dir.mount) else { return paths };
    let Ok(rest) = dir.path.strip_prefix(&of.point) else { return paths };
    let inside = of.root.join(rest);
    for mount in table.iter().filter(|mount| mount.device == of.device) {
        if let Ok(rest) = inside.strip_prefix(&mount.root) {
            paths.push(mount.point.join(rest));
        } else if mount.root.starts_with(&inside) {
            paths.push(mount.point.clone());
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_dir_is_found_wherever_it_is_mounted() {
        let table = parse_mountinfo(
            "21 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
             22 21 8:2 / /data rw shared:1 - ext4 /dev/sdb1 rw\n\
             23 21 8:2 /skein/pods /srv/part\\040two rw - ext4 /dev/sdb1 rw\n\
             24 21 8:2 / /mnt/all rw - ext4 /dev/sdb1 rw\n\
             25 21 8:2 /other /mnt/other rw - ext4 /dev/sdb1 rw\n",
        );
        let dir = Location { mount: 22, path: "/data/skein".into() };
        let expected = ["/data/skein", "/data/skein", "/srv/part two", "/mnt/all/skein"];
        assert_eq!(aliases(&table, &dir), expected.map(PathBuf::from));
    }

    #[test]
    fn symlinks_and_dot_dot_cannot_reach_data_dir() {
        let tmp = tempfile::tempdir().unwrap();
        let at = |path: &str| tmp.path().join(path);
        let data_dir = at("var/skein");
        fs::create_dir_all(data_dir.join("pods")).unwrap();
        fs::create_dir_all(at("srv/in")).unwrap();
        fs::write(data_dir.join("identity"), "secret").unwrap();
        symlink(&data_dir, at("srv/folder")).unwrap();
        symlink("../var", at("srv/above")).unwrap();
        symlink("folder/identity", at("srv/file")).unwrap();
        symlink("/proc/self/root", at("srv/root")).unwrap();
        let process = PathBuf::from(format!("/proc/{}/cwd", std::process::id()));
        for path in [
            "var",
            "var/skein",
            "var/skein/pods",
            "srv/folder",
            "srv/above",
            "srv/file",
            "srv/root",
            "srv/../var",
            "srv/in/../folder/pods",
        ] {
            assert!(exposes(&open(&at(path)).unwrap(), &data_dir).unwrap(), "{path}");
        }
        for path in [at("srv"), at("srv/in"), "/dev/null".into(), process] {
            assert!(!exposes(&open(&path).unwrap(), &data_dir).unwrap(), "{}", path.display());
        }
        let refused = pin(&at("srv/file"), &at("place"), &data_dir).unwrap_err().to_string();
        assert!(refused.contains("srv/file\" exposes the agent's data directory"), "{refused}");
        assert!(!at("place").exists());
    }

    #[test]
    fn nothing_is_created_in_the_data_dir() {
        let tmp = tempfile::tempdir().unwrap();
        let at = |path: &str| tmp.path().join(path);
        let data_dir = at("skein");
        fs::create_dir(&data_dir).unwrap();
        symlink(&data_dir, at("link")).unwrap();
        symlink(data_dir.join("joining"), at("nowhere")).unwrap();
        for path in ["skein/new", "skein/new/deep", "link/new", "nowhere"] {
            assert!(check_creatable(&at(path), &data_dir).is_err(), "{path}");
        }
        for path in ["skein", "new", "new/deep"] {
            check_creatable(&at(path), &data_dir).unwrap();
        }
    }
}
