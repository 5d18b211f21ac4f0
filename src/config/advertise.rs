//! The settings by which other sites reach this node: `advertise` and `port-mapping`.

use std::net::SocketAddrV4;

use skein_auth::trust::advertised;

use super::{Config, ConfigError, MESH_PORT, Settings};

/// The protocols by which a router is asked to forward a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum PortMapping {
    /// Do not ask
    #[default]
    Off,
    /// PCP, then NAT-PMP, then UPnP
    Auto,
    /// Only the Port Control Protocol
    Pcp,
    /// Only NAT-PMP
    NatPmp,
    /// Only UPnP
    Upnp,
}

impl std::fmt::Display for PortMapping {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Auto => "auto",
            Self::Pcp => "PCP",
            Self::NatPmp => "NAT-PMP",
            Self::Upnp => "UPnP",
        })
    }
}

impl Settings {
    /// Returns the advertised addresses, each as `HOST:PORT`.
    pub(super) fn advertised(&self) -> Result<Vec<String>, ConfigError> {
        let bad = |value, reason| ConfigError::Invalid { setting: "advertise", value, reason };
        let (mut all, port) = (Vec::new(), self.mesh_port.unwrap_or(MESH_PORT));
        for text in self.advertise.iter().flatten().filter(|text| !text.is_empty()) {
            all.push(advertised::parse(text.trim(), port).map_err(|reason| bad(text.clone(), reason))?);
        }
        let all = advertised::distinct(all);
        if all.len() > advertised::MAX_PER_MEMBER {
            return Err(bad(all.join(","), "a node can advertise at most 4 addresses"));
        }
        Ok(all)
    }
}

impl Config {
    /// Returns whether the host's IPv6 address is published. An owner who sets an address wants no other used.
    pub fn publishes_ipv6(&self) -> bool {
        self.allows_ipv6 && self.address.is_none()
    }

    /// Returns whether the mesh listens on IPv6 too.
    pub fn listens_on_ipv6(&self) -> bool {
        let may_need_it = |address: &String| address.parse::<SocketAddrV4>().is_err();
        self.publishes_ipv6() || self.allows_ipv6 && self.advertised.iter().any(may_need_it)
    }

    /// Returns the configured names for the API certificate: the `api-name` setting and the advertised hosts.
    pub fn certificate_names(&self) -> Vec<String> {
        let hosts = self.advertised.iter().map(|address| advertised::host(address).to_owned());
        self.api_names.iter().cloned().chain(hosts).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(yaml: &str) -> Result<Config, ConfigError> {
        serde_yaml_ng::from_str::<Settings>(yaml).unwrap().complete("n1")
    }

    #[test]
    fn the_mesh_port_is_the_default_and_bad_values_are_named() {
        assert_eq!(config("mesh-port: 9\nadvertise: a, b:1, A:9").unwrap().advertised, ["a:9", "b:1"]);
        assert!(config("advertise: a, b:0").unwrap_err().to_string().starts_with("advertise \"b:0\": "));
        assert!(config("advertise: [a, b, c, d, e]").unwrap_err().to_string().contains("at most 4"));
    }

    #[test]
    fn a_fixed_address_keeps_ipv6_closed_unless_it_is_advertised() {
        for yaml in ["listen: 0.0.0.0", "address: 192.0.2.1\nadvertise: 192.0.2.2", "advertise: a\nlisten: 192.0.2.1"] {
            assert!(!config(yaml).unwrap().listens_on_ipv6(), "{yaml}");
        }
        for yaml in ["{}", "address: 192.0.2.1\nadvertise: a", "advertise: '[2001:db8::1]'"] {
            assert!(config(yaml).unwrap().listens_on_ipv6(), "{yaml}");
        }
    }
}
