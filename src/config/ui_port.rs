//! The setting `ui-port`.

use super::{API_PORT, ConfigError, KUBELET_PORT, MESH_PORT, Settings};

/// The default port of the web UI. It avoids 8443, which many programs that run in pods publish on their hosts.
const UI_PORT: u16 = 7843;

impl Settings {
    /// Returns the UI's port, or `None` if it is turned off.
    pub(super) fn ui_port(&self) -> Result<Option<u16>, ConfigError> {
        let other = [
            self.api_port.unwrap_or(API_PORT),
            self.mesh_port.unwrap_or(MESH_PORT),
            self.kubelet_port.unwrap_or(KUBELET_PORT),
        ];
        let value = self.ui_port.clone().unwrap_or_default();
        parse(&value, other).map_err(|reason| ConfigError::Invalid { setting: "ui-port", value, reason })
    }
}

/// Parses a port, or `off`. The default gives way to the agent's `other` ports.
fn parse(value: &str, other: [u16; 3]) -> Result<Option<u16>, &'static str> {
    match value.trim() {
        "" => Ok(Some(UI_PORT).filter(|port| !other.contains(port))),
        "off" | "false" | "0" => Ok(None),
        text => match text.parse() {
            Ok(port) if other.contains(&port) => Err("api-port, mesh-port or kubelet-port is the same"),
            Ok(port @ 1..) => Ok(Some(port)),
            _ => Err("expected a port from 1 to 65535, or off"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_gives_a_number_or_off() {
        let port = |yaml| serde_yaml_ng::from_str::<Settings>(yaml).unwrap().complete("n1").ok().map(|it| it.ui_port);
        assert_eq!(["{}", "ui-port: 9000"].map(port), [Some(Some(UI_PORT)), Some(Some(9000))]);
        assert_eq!(["ui-port: off", "api-port: 7843"].map(port), [Some(None); 2]);
        assert_eq!(["ui-port: 70000", "ui-port: 6443", "ui-port: 10250", "ui-port: on"].map(port), [None; 4]);
    }
}
