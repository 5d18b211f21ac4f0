//! Classes and forms of host paths.

use std::path::{Path, PathBuf};

use crate::project::Project;

/// The paths that mean the same on every Linux host.
const UNIVERSAL: &str = "/dev/fuse /dev/net /dev/null /dev/random /dev/shm /dev/urandom /dev/zero /etc/localtime \
    /etc/ssl/certs/ca-certificates.crt /etc/timezone /etc/TZ /lib/modules /sys/fs/cgroup /usr/lib/modules \
    /usr/share/zoneinfo";
/// The trees that describe a running host rather than hold a service's data.
const SYSTEM: &str = "/dev /proc /run /sys /var/lib/docker /var/log /var/run";

/// Whether a pod that mounts `path` can run on any node.
pub fn is_on_every_host(path: &Path) -> bool {
    UNIVERSAL.split(' ').any(|universal| path.starts_with(universal))
}

/// Whether `path` may hold a service's data.
pub fn holds_data(path: &Path) -> bool {
    !is_on_every_host(path) && !is_system_path(path)
}

/// Whether `path` belongs to the host's system, so that two services that mount it share no data.
fn is_system_path(path: &Path) -> bool {
    path == Path::new("/") || SYSTEM.split(' ').any(|system| path.starts_with(system))
}

/// Returns `path` from the root, without `.` and `..`.
pub fn absolute(project: &Project, path: &str) -> PathBuf {
    let home = path.strip_prefix("~/").zip(project.environment.get("HOME"));
    let joined = home.map_or_else(|| project.dir.join(path), |(rest, home)| Path::new(home).join(rest));
    let mut clean = PathBuf::new();
    for part in &joined {
        if part != ".." {
            clean.push(part);
        } else {
            clean.pop();
        }
    }
    clean
}

/// Whether `path` moves with the project's directory.
pub fn is_relative(project: &Project, path: &Path) -> bool {
    let is_inside = path.starts_with(&project.dir) && project.dir.parent().is_some();
    is_inside || project.relative_binds.contains(path)
}

/// Returns `path` as the file would write it, so that it is the same wherever the project's directory is.
pub fn shown(project: &Project, path: &Path) -> String {
    let mut bases = project.dir.ancestors().enumerate().filter(|_| is_relative(project, path));
    match bases.find_map(|(depth, base)| Some((depth, path.strip_prefix(base).ok()?))) {
        Some((0, rest)) => format!("./{}", rest.display()),
        Some((depth, rest)) => format!("{}{}", "../".repeat(depth), rest.display()),
        None => path.display().to_string(),
    }
}
