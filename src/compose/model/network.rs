//! Networks and ports.

use serde_json::Value;

use skein_object::typed::{Entries, List};

model! {
    /// An entry of the top-level `networks`.
    pub struct Network in "networks.*" {
        "name" => name: Option<&'a str>,
        "driver" => driver: &'a str,
        "external" => external: bool,
        "internal" => internal: &'a Value,
        "enable_ipv4" => enable_ipv4: Option<bool>,
        "enable_ipv6" => enable_ipv6: Option<bool>,
        "driver_opts" => driver_opts: Entries<'a, &'a Value>,
        "ipam" => ipam: Entries<'a, &'a Value>,
    }

    /// A service's settings for one network.
    pub struct Attachment in "services.*.networks.*" {
        "aliases" => aliases: List<'a, &'a str>,
        "link_local_ips" => link_local_ips: List<'a, &'a str>,
        "ipv4_address" => ipv4_address: &'a str,
        "ipv6_address" => ipv6_address: &'a str,
        "mac_address" => mac_address: &'a str,
        "interface_name" => interface_name: &'a str,
        "driver_opts" => driver_opts: Entries<'a, &'a Value>,
    }

    /// An entry of `ports`.
    pub struct Port in "services.*.ports.*" {
        "target" => target: &'a Value,
        "published" => published: &'a Value,
        "protocol" => protocol: &'a str,
        "mode" => mode: &'a str,
        "host_ip" => host_ip: &'a str,
    }
}
