//! Host information: machine ids, process limits and `resolv.conf`.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use skein_io::poll;
use skein_kubelet::Machine;
use skein_kubelet::action::DnsSpec;
use skein_object::{Key, kinds};
use skein_state::store::Snapshot;

/// Interval between reads of the host's `resolv.conf`.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Reads the machine id, system UUID and boot id. Missing values are empty.
pub fn machine_ids() -> Machine {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    Machine {
        machine_id: read("/etc/machine-id"),
        system_uuid: read("/sys/class/dmi/id/product_uuid"),
        boot_id: read("/proc/sys/kernel/random/boot_id"),
    }
}

/// Returns the default pids limit: a quarter of the kernel's maximum, so that a fork bomb in one container leaves the
/// rest.
pub fn default_pids_limit() -> Option<u32> {
    let read = |name| std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?.trim().parse::<u32>().ok();
    Some(read("pid_max")?.min(read("threads-max")?) / 4)
}

/// Polls the host's `resolv.conf` and publishes changes. A router may hand out its name servers late.
pub async fn follow_resolver(own: Ipv4Addr, resolver: watch::Sender<DnsSpec>, shutdown: CancellationToken) {
    while shutdown.run_until_cancelled(poll::tick(POLL_INTERVAL)).await.is_some() {
        let now = resolv_conf(own);
        if *resolver.borrow() != now {
            resolver.send_replace(now);
        }
    }
}

/// Reads the host's `resolv.conf`, for pods with `dnsPolicy: Default`. A loopback server such as systemd-resolved is
/// replaced by `own`, the cluster DNS address.
pub fn resolv_conf(own: Ipv4Addr) -> DnsSpec {
    parse(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default(), own)
}

fn parse(text: &str, own: Ipv4Addr) -> DnsSpec {
    let mut dns = DnsSpec::default();
    for line in text.lines() {
        let mut words = line.split_whitespace().map(str::to_owned);
        match words.next().as_deref() {
            Some("nameserver") => {
                let is_local = |server: &String| server.parse().is_ok_and(|address: IpAddr| address.is_loopback());
                let server = words.next().map(|server| if is_local(&server) { own.to_string() } else { server });
                let server = server.filter(|server| !dns.servers.contains(server));
                dns.servers.extend(server);
            }
            // musl resolves no name at all if `.` is in the search list.
            Some("search") => dns.searches = words.filter(|domain| domain != ".").collect(),
            Some("options") => dns.options.extend(words),
            _ => {}
        }
    }
    dns
}

/// Returns whether the Node `name` is Ready.
pub fn is_ready(view: &Snapshot, name: &str) -> bool {
    let Some(node) = view.get(&Key::cluster(&kinds::NODE, name)) else { return false };
    let node = node.value();
    let conditions = node["status"]["conditions"].as_array();
    conditions.is_some_and(|c| c.iter().any(|c| c["type"] == "Ready" && c["status"] == "True"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_resolver_is_replaced_by_cluster_dns() {
        let dns = parse("nameserver 127.0.0.53\nnameserver ::1\nsearch .\n", Ipv4Addr::new(10, 96, 0, 10));
        assert_eq!((dns.servers, dns.searches), (vec!["10.96.0.10".to_owned()], Vec::new()));
    }

    #[test]
    fn resolv_conf_is_read() {
        let dns = parse(
            "# x\nnameserver 1.1.1.1\nnameserver 9.9.9.9\nsearch a.b c\noptions ndots:2\n",
            Ipv4Addr::UNSPECIFIED,
        );
        assert_eq!(dns.servers, ["1.1.1.1", "9.9.9.9"]);
        assert_eq!((dns.searches.len(), dns.options), (2, vec!["ndots:2".to_owned()]));
    }
}
