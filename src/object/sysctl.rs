//! Pod sysctls: name normalization, the kernel namespace of each, and the safe set that cannot affect other pods.

/// The safe sysctls, which any pod may set, each with the Kubernetes minor version that first allows it.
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

/// A kernel namespace that has its own sysctls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespace {
    /// The network.
    Net,
    /// Shared memory, semaphores and message queues.
    Ipc,
}

/// Normalizes a sysctl name to its dot-separated form. In the slash-separated form, a dot is part of a component, as in
/// `eth0.100`.
pub fn dotted(name: &str) -> String {
    let is_path = name.chars().find(|c| ['.', '/'].contains(c)) == Some('/');
    if is_path {
        name.split('/').map(|part| part.replace('.', "/")).collect::<Vec<_>>().join(".")
    } else {
        name.to_owned()
    }
}

/// Returns the kernel namespace of a sysctl, or `None` if it affects the whole host.
pub fn namespace(name: &str) -> Option<Namespace> {
    let name = dotted(name);
    let is_ipc = name == "kernel.sem" || ["kernel.shm", "kernel.msg", "fs.mqueue."].iter().any(|p| name.starts_with(p));
    if is_ipc { Some(Namespace::Ipc) } else { name.starts_with("net.").then_some(Namespace::Net) }
}

/// Returns whether a pod may set the sysctl `name`. `more` lists the extra sysctls that the node allows, as names or as
/// prefixes ending in `*`.
pub fn is_allowed(name: &str, more: &[String]) -> bool {
    let name = dotted(name);
    let covers = |pattern: String| pattern.strip_suffix('*').map_or(pattern == name, |head| name.starts_with(head));
    SAFE.iter().any(|(safe, _)| *safe == name) || more.iter().map(|pattern| dotted(pattern)).any(covers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn safe_and_allowlisted_sysctls_are_allowed_in_either_notation() {
        let more = ["net/core/somaxconn".to_owned(), "kernel.msg*".to_owned()];
        for name in ["kernel/shm_rmid_forced", "net.core.somaxconn", "kernel.msgmax"] {
            assert!(is_allowed(name, &more), "{name}");
        }
        assert!(!is_allowed("net.core.somaxconn2", &more) && !is_allowed("kernel.msgmax", &[]));
        assert_eq!(dotted("net/ipv4/conf/eth0.100/rp_filter"), "net.ipv4.conf.eth0/100.rp_filter");
        assert_eq!(namespace("vm.max_map_count"), None);
    }
}
