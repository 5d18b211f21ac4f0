//! The `/version` endpoint.

use serde_json::{Value, json};

/// The Kubernetes version whose API is served.
const MAJOR: &str = "1";
const MINOR: &str = "33";

/// Returns the version that clients and `kubectl get nodes` show: the Kubernetes version with Skein's appended.
pub fn git_version() -> String {
    format!("v{MAJOR}.{MINOR}.0+skein{}", env!("CARGO_PKG_VERSION"))
}

/// Returns the `/version` document. Clients use `gitVersion` to choose which of their builds to run.
pub fn document() -> Value {
    json!({
        "major": MAJOR,
        "minor": MINOR,
        "emulationMajor": MAJOR,
        "emulationMinor": MINOR,
        "minCompatibilityMajor": MAJOR,
        "minCompatibilityMinor": "32",
        "gitVersion": git_version(),
        "gitCommit": "",
        "gitTreeState": "",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "rustc",
        "platform": platform(),
    })
}

/// Returns the platform in Go's notation, such as `linux/amd64`.
fn platform() -> String {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!("{}/{arch}", std::env::consts::OS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_one_that_clients_know() {
        let version = document();
        assert!(version["gitVersion"].as_str().unwrap().starts_with("v1.33.0+skein"));
        assert_eq!(version["minor"], "33");
        assert!(version["platform"].as_str().unwrap().starts_with("linux/"));
    }
}
