//! Finds out from the kernel's mount table where an open file is, and where else a directory is visible.

use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

use skein_io::safe_fs::fd_path;

use super::super::error::Error;
use super::super::mounts::unescape;
use super::super::paths::failed;

/// One line of /proc/self/mountinfo.
pub struct Mount {
    pub id: u64,
    /// The file system's device numbers.
    pub device: String,
    /// The directory of the file system that is mounted.
    pub root: PathBuf,
    /// The mount point.
    pub point: PathBuf,
    /// The mount's own options, separated by commas.
    pub options: String,
    /// Whether mounts below it propagate to its peers.
    pub is_shared: bool,
    /// Whether it receives mounts from a master.
    pub is_slave: bool,
}

/// The mount ID and path of an open file.
pub struct Location {
    pub mount: u64,
    pub path: PathBuf,
}

/// Opens a path with `O_PATH`, only for inspecting and mounting. This has no side effects on a device.
pub fn open(path: &Path) -> Result<File, Error> {
    let opened = OpenOptions::new().read(true).custom_flags(OFlag::O_PATH.bits()).open(path);
    opened.map_err(failed("open", path))
}

/// Returns where an open file is.
pub fn locate(opened: &File) -> Result<Location, Error> {
    let (link, fdinfo) = (fd_path(opened), PathBuf::from(format!("/proc/self/fdinfo/{}", opened.as_raw_fd())));
    let text = fs::read_to_string(&fdinfo).map_err(failed("read", &fdinfo))?;
    let mount = text.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    let mount = mount.ok_or_else(|| Error::Files("the kernel does not report the mount ID of an open file".into()))?;
    Ok(Location { mount, path: fs::read_link(&link).map_err(failed("read", &link))? })
}

/// Lists the mounts of this process, in mount order.
pub fn mount_table() -> Result<Vec<Mount>, Error> {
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
        let options = fields.next()?.to_owned();
        let has = |tag: &str| fields.clone().take_while(|field| *field != "-").any(|field| field.starts_with(tag));
        Some(Mount { id, device, root, point, options, is_shared: has("shared:"), is_slave: has("master:") })
    };
    text.lines().filter_map(line).collect()
}

/// Lists all paths at which a directory, or a part of it, is visible.
pub fn aliases(table: &[Mount], dir: &Location) -> Vec<PathBuf> {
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
}
