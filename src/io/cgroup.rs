//! A parser for `/proc/PID/cgroup`, as cgroups(7) describes it.

/// Returns each hierarchy of the table with the process's absolute path in it.
///
/// A cgroup v1 hierarchy is named by its controllers, such as `cpu,cpuacct`, or by its name, such as `systemd`. The
/// name of the v2 hierarchy is empty.
pub fn hierarchies(table: &str) -> impl Iterator<Item = (&str, &str)> {
    table.lines().filter_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (names, path) = rest.split_once(':')?;
        Some((names.strip_prefix("name=").unwrap_or(names), path))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_hierarchies_of_a_process_are_read() {
        let table = "8:cpu,cpuacct:/system.slice/skein.service\n1:name=systemd:/a:b\n0::/system.slice/skein.service\n";
        let unit = "/system.slice/skein.service";
        assert_eq!(hierarchies(table).collect::<Vec<_>>(), [("cpu,cpuacct", unit), ("systemd", "/a:b"), ("", unit)]);
    }
}
