//! The `advertise` setting.

use std::net::SocketAddrV4;

use skein_auth::trust::advertised;

use super::{Config, ConfigError, MESH_PORT, Settings};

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
    /// Returns whether the mesh listens on IPv6 too. It does so only if an advertised address may need it, because a
    /// host that is behind NAT for IPv4 is often public for IPv6.
    pub fn listens_on_ipv6(&self) -> bool {
        self.listen.is_unspecified() && self.advertised.iter().any(|address| address.parse::<SocketAddrV4>().is_err())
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
    fn ipv6_stays_closed_unless_it_is_needed() {
        for yaml in ["{}", "advertise: 192.0.2.1", "advertise: a\nlisten: 192.0.2.1"] {
            assert!(!config(yaml).unwrap().listens_on_ipv6(), "{yaml}");
        }
        for yaml in ["advertise: a", "advertise: '[2001:db8::1]'"] {
            assert!(config(yaml).unwrap().listens_on_ipv6(), "{yaml}");
        }
    }
}
