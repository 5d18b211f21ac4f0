//! Settings of the kernel that a pod has for itself: their names, whose they are, and which harm no other pod.

/// The sysctls that any pod may set, and the first minor version of Kubernetes that lets it.
pub const SAFE: [(&str, u64); 14] = [
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
    ("net.ipv4.tcp_slow_start_after_idle", 37),
    ("net.ipv4.tcp_notsent_lowat", 37),
];

/// A namespace of the kernel that has settings of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespace {
    /// The network.
    Net,
    /// Shared memory, semaphores and message queues.
    Ipc,
}

/// Returns a name with dots between its parts. It may be written as a path: then a dot is part of a name, as of `eth0.100`.
pub fn dotted(name: &str) -> String {
    let is_path = name.chars().find(|c| ['.', '/'].contains(c)) == Some('/');
    if is_path {
        name.split('/').map(|part| part.replace('.', "/")).collect::<Vec<_>>().join(".")
    } else {
        name.to_owned()
    }
}

/// Returns which namespace has a setting; `None` if it is the whole machine's.
pub fn namespace(name: &str) -> Option<Namespace> {
    let name = dotted(name);
    let is_ipc = name == "kernel.sem" || ["kernel.shm", "kernel.msg", "fs.mqueue."].iter().any(|p| name.starts_with(p));
    if is_ipc { Some(Namespace::Ipc) } else { name.starts_with("net.").then_some(Namespace::Net) }
}

/// Tells whether a pod may set it on a node that allows `more`: names, or their beginnings followed by `*`.
pub fn is_allowed(name: &str, more: &[String]) -> bool {
    let name = dotted(name);
    let covers = |pattern: String| pattern.strip_suffix('*').map_or(pattern == name, |head| name.starts_with(head));
    SAFE.iter().any(|(safe, _)| *safe == name) || more.iter().map(|pattern| dotted(pattern)).any(covers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_allows_what_is_safe_and_what_it_was_told_however_it_is_written() {
        let more = ["net/core/somaxconn".to_owned(), "kernel.msg*".to_owned()];
        for name in ["kernel/shm_rmid_forced", "net.core.somaxconn", "kernel.msgmax"] {
            assert!(is_allowed(name, &more), "{name}");
        }
        assert!(!is_allowed("net.core.somaxconn2", &more) && !is_allowed("kernel.msgmax", &[]));
        assert_eq!(dotted("net/ipv4/conf/eth0.100/rp_filter"), "net.ipv4.conf.eth0/100.rp_filter");
        assert_eq!(namespace("vm.max_map_count"), None);
    }
}
