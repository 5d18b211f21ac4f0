//! Classes of host paths.

use std::path::Path;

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

/// Whether `path` belongs to the host's system, so that two services that mount it share no data.
pub fn is_system_path(path: &Path) -> bool {
    path == Path::new("/") || SYSTEM.split(' ').any(|system| path.starts_with(system))
}
