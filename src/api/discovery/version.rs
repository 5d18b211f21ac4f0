//! The `/version` endpoint.

use serde_json::{Value, json};

/// The Kubernetes version whose API is served.
const MAJOR: &str = "1";
const MINOR: &str = "37";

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
        "minCompatibilityMinor": "36",
        "gitVersion": git_version(),
        "gitCommit": env!("SKEIN_COMMIT"),
        "gitTreeState": env!("SKEIN_TREE_STATE"),
        "buildDate": build_date(),
        "goVersion": "none",
        "compiler": "rustc",
        "platform": platform(),
    })
}

fn build_date() -> String {
    let seconds = env!("SKEIN_BUILD_TIME").parse().unwrap_or_default();
    jiff::Timestamp::from_second(seconds).unwrap_or_default().to_string()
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
        assert!(version["gitVersion"].as_str().unwrap().starts_with("v1.37.0+skein"));
        assert!(version["buildDate"].as_str().unwrap().starts_with("20"));
        let commit = version["gitCommit"].as_str().unwrap();
        assert!(commit.len() == 40 && commit.bytes().all(|digit| digit.is_ascii_hexdigit()), "{commit}");
        assert!(["clean", "dirty", "archive"].contains(&version["gitTreeState"].as_str().unwrap()));
        assert_eq!(version["minor"], "37");
        assert!(version["platform"].as_str().unwrap().starts_with("linux/"));
    }
}
