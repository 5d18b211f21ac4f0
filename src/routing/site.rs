//! Sites: groups of nodes that share a LAN.

use serde_json::Value;

/// The Node label that names its site. It is absent while the cluster has only one.
pub const LABEL: &str = "skein.dev/site";

/// The site of the Node object `node`, or `None` if it is unknown.
pub fn of(node: &Value) -> Option<&str> {
    node["metadata"]["labels"][LABEL].as_str().filter(|site| !site.is_empty())
}
