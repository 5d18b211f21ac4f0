//! Generates the nftables script. It contains no user-supplied text, only addresses and numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use skein_routing::policy::{AllowRule, BlockedServices, Policy};
use skein_topology::listen::Listen;

use super::carrier::Carrier;

/// The interfaces and address ranges of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The table's name.
    pub table: String,
    /// The bridge of the node's pods.
    pub bridge: String,
    /// The link to the proxy's namespace.
    pub link: String,
    /// The proxy's address on that link.
    pub proxy: Ipv4Addr,
    /// The TUN device that leads to other nodes' pods.
    pub tunnel: String,
    /// The cluster's pod CIDR.
    pub pods: Ipv4Net,
    /// This node's pod CIDR.
    pub own_pods: Ipv4Net,
    /// The ClusterIP range.
    pub services: Ipv4Net,
    /// The cluster DNS address.
    pub dns: Ipv4Addr,
    /// The mesh port, which pods may not reach.
    #[serde(default)]
    pub mesh_port: Option<u16>,
}

/// The dynamic contents of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Listeners whose traffic the kernel forwards.
    pub dnat: BTreeMap<Listen, DnatTarget>,
    /// The pods behind each ClusterIP that forwards every port. These take precedence over listeners.
    pub all_ports: BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    /// For a local pod and a fixed address on its networks, the key in `all_ports` that the address stands for.
    pub fixed: BTreeMap<(Ipv4Addr, Ipv4Addr), Ipv4Addr>,
    /// Addresses of load balancers.
    pub lan: Vec<Ipv4Addr>,
    /// Addresses of all nodes.
    pub nodes: BTreeSet<Ipv4Addr>,
    /// The compiled NetworkPolicies.
    pub policy: Arc<Policy>,
    /// Services to drop early for pods that the proxy would accept only to reset.
    pub blocked_services: BlockedServices,
    /// Fenced pods, which may neither send nor receive any packet.
    pub fenced: BTreeSet<Ipv4Addr>,
    /// Whether other machines reach the cluster only through this node's listeners.
    pub is_public: bool,
    /// The ports that answer on IPv6.
    pub ipv6: BTreeSet<Listen>,
}

/// The DNAT destinations of a listener: pods, or one of the proxy's sockets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnatTarget {
    /// The destinations, of which one is picked per connection.
    pub to: Vec<SocketAddrV4>,
    /// Whether a client always gets the same destination.
    pub sticky: bool,
    /// Allowed clients besides the host. `None` allows all.
    pub sources: Option<Vec<Ipv4Net>>,
}

/// Returns the source address from which the proxy dials on behalf of `pod`. It lies in the reserved 240.0.0.0/4, and
/// the table translates it to the pod's address. The kernel thus routes replies back to the proxy and keeps its ports
/// apart from the pod's own.
pub fn stand_in(pod: Ipv4Addr) -> Ipv4Addr {
    let [a, b, c, d] = pod.octets();
    Ipv4Addr::new(if a == 249 { 250 } else { 249 }, b, c, d)
}

pub(super) fn script(config: &Config, rules: &Rules) -> String {
    let Config { table, .. } = config;
    // These priorities run before Docker's chains, which are at -100 and 100.
    let mut parts = vec![
        chain("prerouting", ["type nat hook prerouting priority -101".into(), "jump places".into()]),
        chain("output", ["type nat hook output priority -101".into(), "jump places".into()]),
        chain("postrouting", snat_rules(config, rules)),
        chain("places", listener_dispatch_rules(config, rules)),
        chain("forward", forward(config, rules)),
    ];
    parts.extend(
        rules
            .dnat
            .iter()
            .enumerate()
            .map(|(n, (listen, target))| chain(&format!("place{n}"), dnat_rules(*listen, target))),
    );
    parts.extend(all_port_targets(config, rules).map(|(address, pods)| all_ports_chain(*address, pods)));
    parts.extend(rules.policy.published.is_some().then(|| chain("clients", Carrier::rules())));
    if !rules.fixed.is_empty() {
        parts.push(chain("no-pods", [refusal(config), "drop".into()]));
    }
    parts.extend(config.mesh_port.map(|port| chain("mesh", mesh(config, rules, port))));
    parts.extend(ipv6_guard(config, rules));
    parts.extend(policy_chains(config, rules));
    parts.extend(seal(config, rules));
    parts.extend(fence(config, rules));
    parts.extend(rules.is_public.then(|| public(config)));
    format!("add table inet {table}\ndelete table inet {table}\ntable inet {table} {{\n{}}}\n", parts.concat())
}

fn chain(name: &str, lines: impl IntoIterator<Item = String>) -> String {
    format!("chain {name} {{\n{}}}\n", lines.into_iter().map(|line| line + ";\n").collect::<String>())
}

/// Formats an anonymous set. Returns `None` if it is empty, which nft rejects.
fn set<T: ToString>(items: impl IntoIterator<Item = T>) -> Option<String> {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    (!items.is_empty()).then(|| format!("{{ {} }}", items.join(", ")))
}

fn snat_rules(Config { bridge, link, tunnel, pods, own_pods, services, .. }: &Config, rules: &Rules) -> Vec<String> {
    let (stand_ins, first) =
        (format!("{}/{}", stand_in(pods.network()), pods.prefix_len().max(8)), pods.network().octets()[0]);
    let mut ends: BTreeSet<_> = rules.dnat.values().flat_map(|target| &target.to).map(SocketAddrV4::ip).collect();
    ends.extend(rules.all_ports.values().flatten().filter(|pod| own_pods.contains(*pod)));
    // Hairpin traffic: without masquerading, a pod sent to itself would reply from the wrong address.
    let hairpin =
        set(ends.iter().map(|pod| format!("{pod} . {pod}"))).map(|set| format!("ip saddr . ip daddr {set} masquerade"));
    let mut lines = vec![
        "type nat hook postrouting priority 99".into(),
        format!("ip saddr {stand_ins} ip daddr {pods} snat ip to ip saddr & 0.255.255.255 | {first}.0.0.0"),
        format!("oifname \"{bridge}\" ip saddr 169.254.0.0/16 masquerade"),
        format!("oifname \"{tunnel}\" ip saddr != {own_pods} masquerade"),
        format!(
            "ip saddr {own_pods} ip daddr != {{ {pods}, {services} }} oifname != {{ \"{bridge}\", \"{link}\" }} masquerade"
        ),
    ];
    lines.extend(hairpin);
    if rules.policy.published.is_some() {
        lines.push(format!(
            "ip saddr {} ip daddr {own_pods} goto clients",
            Carrier::beside(*pods, *services).translated()
        ));
    }
    lines
}

fn listener_dispatch_rules(config: &Config, rules: &Rules) -> impl Iterator<Item = String> {
    let (mut by_address, mut any) = (BTreeMap::new(), Vec::new());
    for (n, (protocol, at)) in rules.dnat.keys().map(|listen| listen.parts()).enumerate() {
        let rest = format!("{} . {} : goto place{n}", protocol.number(), at.port());
        if at.ip().is_unspecified() {
            any.push(rest);
        } else {
            // A pod may name a virtual address as its `hostIP`.
            by_address.entry((protocol, at)).or_insert(format!("{} . {rest}", at.ip()));
        }
    }
    let lines = [
        // The kernel cannot forward loopback traffic to pods, so the proxy handles it.
        Some("ip daddr 127.0.0.0/8 return".into()),
        set(all_port_targets(config, rules).map(|(address, _)| format!("{address} : goto all-{address}")))
            .map(|map| format!("ip daddr vmap {map}")),
        set(by_address.values()).map(|map| format!("ip daddr . meta l4proto . th dport vmap {map}")),
        set(any).map(|map| format!("meta nfproto ipv4 fib daddr type local meta l4proto . th dport vmap {map}")),
        set(&rules.lan).map(|lan| format!("ip daddr {lan} icmp type echo-request dnat ip to {}", config.proxy)),
        set(&rules.lan).map(|lan| format!("ip daddr {lan} {}", refusal(config))),
        fixed_address_rule(config, rules),
    ];
    lines.into_iter().flatten()
}

/// Returns the statement that refuses connections, by sending them to a port on which nothing listens.
fn refusal(config: &Config) -> String {
    format!("meta l4proto {{ tcp, udp }} dnat ip to {}:1", config.proxy)
}

/// Forwards fixed addresses, except those of the cluster and the host. One without pods is refused, or its traffic
/// would leave for whichever machine has that address.
fn fixed_address_rule(config: &Config, rules: &Rules) -> Option<String> {
    let Config { pods, services, .. } = config;
    let served: BTreeSet<_> = all_port_targets(config, rules).map(|(address, _)| *address).collect();
    let allowed = rules.fixed.iter().filter(|((_, fixed), _)| !pods.contains(fixed) && !services.contains(fixed));
    let map = set(allowed.map(|((client, fixed), service)| match served.contains(service) {
        true => format!("{client} . {fixed} : goto all-{service}"),
        false => format!("{client} . {fixed} : goto no-pods"),
    }))?;
    Some(format!("fib daddr type != local ip saddr . ip daddr vmap {map}"))
}

/// Lists the ClusterIPs that forward every port. One without pods is left to the proxy's namespace, which refuses.
fn all_port_targets<'a>(config: &Config, rules: &'a Rules) -> impl Iterator<Item = (&'a Ipv4Addr, &'a Vec<Ipv4Addr>)> {
    let (services, dns) = (config.services, config.dns);
    let all = rules.all_ports.iter();
    all.filter(move |(address, pods)| !pods.is_empty() && services.contains(*address) && **address != dns)
}

fn all_ports_chain(address: Ipv4Addr, pods: &[Ipv4Addr]) -> String {
    let rule = |(n, pod): (usize, &Ipv4Addr)| match pods.len() - n {
        1 => format!("dnat ip to {pod}"),
        left => format!("numgen random mod {left} 0 dnat ip to {pod}"),
    };
    chain(&format!("all-{address}"), pods.iter().enumerate().map(rule))
}

fn dnat_rules(listen: Listen, target: &DnatTarget) -> impl Iterator<Item = String> {
    let not_allowed =
        target.sources.as_ref().map(|ranges| set(Ipv4Net::aggregate(ranges)).map(|set| format!("ip saddr != {set}")));
    let guard =
        not_allowed.map(|not_allowed| format!("{} fib saddr type != local drop", not_allowed.unwrap_or_default()));
    let (protocol, count) = (listen.parts().0.number(), target.to.len());
    guard.into_iter().chain(target.to.iter().enumerate().map(move |(n, to)| {
        let selector = match count - n {
            1 => String::new(),
            _ if target.sticky => format!("jhash ip saddr mod {count} seed 0x1 {n}"),
            left => format!("numgen random mod {left} 0"),
        };
        format!("meta l4proto {protocol} {selector} dnat ip to {to}")
    }))
}

/// Blocks pods from the mesh port. Runs before DNAT, so a Service on the same port is unaffected.
fn mesh(Config { bridge, tunnel, .. }: &Config, rules: &Rules, port: u16) -> Vec<String> {
    let from_pods = format!("iifname {{ \"{bridge}\", \"{tunnel}\" }} tcp dport {port}");
    let mut lines =
        vec!["type filter hook prerouting priority -150".into(), format!("{from_pods} fib daddr type local drop")];
    lines.extend(set(&rules.nodes).map(|nodes| format!("{from_pods} ip daddr {nodes} drop")));
    lines
}

/// Blocks the clients that the ports on IPv6 would misjudge. From a link-local address, a pod would pass for an outsider
/// and escape its policies. A datagram with the host's own address as its source would pass for the host, and Linux drops
/// those only on IPv4.
fn ipv6_guard(Config { bridge, .. }: &Config, rules: &Rules) -> Option<String> {
    let ports = rules.ipv6.iter().map(|listen| listen.parts());
    let ports = set(ports.map(|(protocol, at)| format!("{} . {}", protocol.number(), at.port())))?;
    let to_ports = format!("meta nfproto ipv6 meta l4proto . th dport {ports}");
    let lines = [
        "type filter hook input priority -1".into(),
        format!("iifname \"{bridge}\" {to_ports} drop"),
        // A neighbour may have the same link-local address as another of the host's links.
        format!("iifname != \"lo\" {to_ports} ip6 saddr != fe80::/10 fib saddr type local drop"),
    ];
    Some(chain("ipv6-guard", lines))
}

/// Drops what another machine routes into the cluster, or sends from an address that this host routes to pods.
/// Addresses are checked before DNAT, after which a ClusterIP looks like a published port.
fn public(Config { bridge, link, tunnel, pods, services, .. }: &Config) -> String {
    let own = format!("\"{bridge}\", \"{link}\", \"{tunnel}\"");
    let from_pods = format!("ip saddr {{ {pods}, {}/8 }}", stand_in(pods.network()) & Ipv4Addr::new(255, 0, 0, 0));
    let by_address = [
        "type filter hook prerouting priority -150".into(),
        format!("{from_pods} fib saddr . iif oif missing jump only-inside"),
        // The host stays reachable even if its provider's network overlaps these ranges.
        "fib daddr . iif type local return".into(),
        format!("ip daddr {{ {pods}, {services} }} jump only-inside"),
        format!("{from_pods} jump only-inside"),
    ];
    let by_interface = [
        "type filter hook forward priority -3".into(),
        "ct status dnat return".into(),
        format!("oifname {{ {own} }} jump only-inside"),
    ];
    let only_inside = [
        format!("iifname {{ {own}, \"lo\", \"docker0\" }} return"),
        // Docker's other networks. The name alone could be an uplink's.
        "iifname \"br-*\" ip saddr 172.16.0.0/12 return".into(),
        "ct direction reply return".into(),
        "counter drop".into(),
    ];
    [chain("public-prerouting", by_address), chain("public-forward", by_interface), chain("only-inside", only_inside)]
        .concat()
}

/// Closes what policies leave open to the pods of a drill: their node, and the proxy, which a connection alone can make
/// wake a Service. A pod that is not known yet may be one of them.
fn seal(Config { bridge, dns, pods, services, .. }: &Config, Rules { policy, fixed, .. }: &Rules) -> Vec<String> {
    if policy.sealed.is_empty() {
        return Vec::new();
    }
    let open = policy.pods.keys().filter(|pod| policy.seal_of(**pod).is_none());
    let start = |hook: &str| {
        let lines = [
            Some(format!("type filter hook {hook}")),
            Some(format!("iifname != \"{bridge}\" return")),
            Some("ct direction reply return".into()),
            set(open.clone()).map(|open| format!("ip saddr {open} return")),
        ];
        Vec::from_iter(lines.into_iter().flatten())
    };
    // Before DNAT, after which another Service's address is no longer seen.
    let (mut by_address, mut to_node) = (start("prerouting priority -150"), start("input priority -1"));
    for seal in policy.sealed.values() {
        let Some(own) = set(&seal.pods) else { continue };
        let is_own =
            |(pod, to): &&(Ipv4Addr, Ipv4Addr)| seal.pods.contains(pod) && !pods.contains(to) && !services.contains(to);
        let named = fixed.keys().filter(is_own).map(|(_, to)| to);
        let allowed = BTreeSet::from_iter(seal.pods.iter().chain(&seal.services).chain(named));
        by_address.extend(set(allowed).map(|allowed| format!("ip saddr {own} ip daddr {allowed} return")));
        by_address.push(format!("ip saddr {own} ip daddr {dns} meta l4proto {{ tcp, udp }} th dport 53 return"));
    }
    by_address.push("counter drop".into());
    to_node.push("counter drop".into());
    vec![chain("seal-prerouting", by_address), chain("seal-input", to_node)]
}

/// Blocks fenced pods. The rules ignore connection tracking, so they also hit open connections. Clients get a reset and
/// can reconnect immediately.
fn fence(Config { bridge, .. }: &Config, rules: &Rules) -> Vec<String> {
    let Some(pods) = set(&rules.fenced) else { return Vec::new() };
    let to_pods = |hook: &str| {
        let lines = [
            format!("type filter hook {hook} priority -2"),
            format!("ip daddr {pods} meta l4proto tcp reject with tcp reset"),
            format!("ip daddr {pods} reject"),
        ];
        chain(&format!("fence-{hook}"), lines)
    };
    let from_pods =
        ["type filter hook prerouting priority -300".into(), format!("iifname \"{bridge}\" ip saddr {pods} drop")];
    vec![chain("fence-prerouting", from_pods), to_pods("forward"), to_pods("output")]
}

fn forward(Config { bridge, .. }: &Config, rules: &Rules) -> Vec<String> {
    let mut lines = vec!["type filter hook forward priority -1".into()];
    // Clamp the MSS: behind PPPoE or a VPN, ICMP "fragmentation needed" messages are often dropped.
    lines.push(format!("iifname \"{bridge}\" tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu"));
    // Otherwise the host would forward it back to the LAN.
    lines.extend(set(&rules.lan).map(|lan| format!("ip daddr {lan} drop")));
    if rules.policy.guarded.is_some() {
        lines.push("ct state established,related accept".into());
        lines.extend([format!("iifname \"{bridge}\" jump from-pods"), format!("oifname \"{bridge}\" jump to-pods")]);
    }
    lines
}

fn policy_chains(
    Config { link, dns, own_pods, .. }: &Config,
    Rules { policy, blocked_services, .. }: &Rules,
) -> Vec<String> {
    if policy.guarded.is_none() {
        return Vec::new();
    }
    let mut parts = Vec::new();
    for (n, spans) in policy.peers.iter().enumerate() {
        let span = |(first, last): &(u32, u32)| match [first, last].map(|end| Ipv4Addr::from(*end)) {
            [first, last] if first == last => first.to_string(),
            [first, last] => format!("{first}-{last}"),
        };
        let elements = set(spans.iter().map(span)).map(|all| format!("elements = {all};")).unwrap_or_default();
        parts.push(format!("set peers{n} {{ type ipv4_addr; flags interval; {elements} }}\n"));
    }
    let mut jumps = Vec::new();
    for (n, (pods, addresses)) in blocked_services.iter().enumerate() {
        parts.push(chain(&format!("shut{n}"), set(pods.iter()).map(|pods| format!("ip saddr {pods} counter drop"))));
        jumps.extend(addresses.iter().map(|at| format!("{} . {} : jump shut{n}", at.ip(), at.port())));
    }
    for (name, own, other) in [("from", "saddr", "daddr"), ("to", "daddr", "saddr")] {
        let out = name == "from";
        let allow = |allow: &AllowRule| {
            let ports = allow.ports.map(|(protocol, first, last)| {
                format!("meta l4proto {protocol} th dport >= {first} th dport <= {last}")
            });
            format!("ip {other} @peers{} {} return", allow.peers, ports.unwrap_or_default())
        };
        let verdicts = set(policy.pods.iter().map(|(pod, pod_rules)| {
            let Some(allows) = (if out { &pod_rules.egress } else { &pod_rules.ingress }) else {
                return format!("{pod} : return");
            };
            parts.push(chain(
                &format!("{name}-{pod}"),
                allows.iter().map(allow).chain([format!("ip {other} != {pod} counter drop")]),
            ));
            format!("{pod} : goto {name}-{pod}")
        }));
        let lines = [
            set(jumps.iter().filter(|_| out)).map(|map| format!("ip daddr . tcp dport vmap {map}")),
            // The proxy checks the policy itself once it knows the endpoint.
            out.then(|| {
                format!("ip saddr {own_pods} fib saddr type != local oifname \"{link}\" ip daddr != {dns} return")
            }),
            verdicts.map(|map| format!("ip {own} vmap {map}")),
            Some("counter drop".into()),
        ];
        parts.push(chain(&format!("{name}-pods"), lines.into_iter().flatten()));
    }
    parts
}
