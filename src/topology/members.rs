//! The routing view of Nodes. Each agent publishes its settings and problems as annotations on its Node.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use serde::Deserialize;
use serde_json::Value;

use skein_object::fit::{MEMBER_ROLE, WORKER_ROLE};
use skein_object::keys;
use skein_object::kinds;
use skein_state::reader::{Reader, items, number, text};
use skein_state::store::{Change, Entry, Precondition};

use super::listen::Listen;
use super::settings;

/// The capability to answer fencing queries and accept reverse tunnels.
pub const FENCING: &str = "fencing";
/// The capability to show the pods behind a published port their clients' addresses.
pub const CLIENT_ADDRESSES: &str = "client-addresses";

const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// A node that has an address.
#[derive(Debug, PartialEq, Eq)]
pub struct Member {
    /// The node name.
    pub name: String,
    /// The host address.
    pub address: Ipv4Addr,
    /// Whether the node's agent is reachable, even if it is not Ready.
    pub is_reachable: bool,
    /// The port on which the node serves the API.
    pub api_port: Option<u16>,
    /// The pod CIDR.
    pub pods: Option<Ipv4Net>,
    /// Whether load balancers leave the node out.
    pub excluded: bool,
    /// Whether the node serves only what is published.
    pub is_public: bool,
    pub(super) is_worker: bool,
    /// Its site, if it is known.
    pub site: Option<String>,
    /// The Node's creation time, in RFC 3339.
    pub(super) created: String,
    /// The node's own `--lan-addresses`, whatever the stored setting is.
    pub(super) own_ranges: String,
    annotations: BTreeMap<String, String>,
}

/// The subset of a Node that is parsed. Its image list alone can be larger than all of this.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PartialNode {
    metadata: PartialMeta,
    spec: Value,
    status: PartialStatus,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PartialMeta {
    creation_timestamp: Option<String>,
    annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct PartialStatus {
    addresses: Value,
    conditions: Value,
    daemon_endpoints: Value,
}

impl Member {
    /// Reads a Node.
    pub fn of(node: &Entry) -> Option<Self> {
        let PartialNode { metadata, spec, status } = node.typed()?;
        let address = items(&status.addresses).find(|address| address["type"] == "InternalIP")?;
        Some(Self {
            name: node.key.name.clone(),
            address: text(&address["address"]).parse().ok()?,
            is_reachable: items(&status.conditions).any(|c| c["type"] == "Ready" && c["status"] != "Unknown"),
            api_port: number(&status.daemon_endpoints["kubeletEndpoint"]["Port"]),
            pods: text(&spec["podCIDR"]).parse().ok(),
            excluded: node.labels.contains_key(EXCLUDED) || is_public(node),
            is_public: is_public(node),
            is_worker: node.labels.contains_key(WORKER_ROLE) && !node.labels.contains_key(MEMBER_ROLE),
            site: node.labels.get(keys::SITE).filter(|site| !site.is_empty()).cloned(),
            created: metadata.creation_timestamp.unwrap_or_default(),
            own_ranges: metadata.annotations.get(keys::LAN_ADDRESSES).cloned().unwrap_or_default(),
            annotations: metadata.annotations,
        })
    }

    /// Returns the value of one of the Node's annotations.
    pub fn annotation(&self, annotation: &str) -> Option<&str> {
        self.annotations.get(annotation).map(String::as_str)
    }

    pub(super) fn replace(&mut self, annotation: &str, value: Option<String>) {
        self.annotations.remove(annotation);
        self.annotations.extend(value.map(|value| (annotation.to_owned(), value)));
    }

    /// Returns whether the node is at `site`.
    pub fn is_at(&self, site: &str) -> bool {
        self.site.as_deref() == Some(site)
    }

    /// Returns whether clients may be sent to this node.
    pub fn serves(&self) -> bool {
        self.is_reachable && !self.excluded && self.annotation(keys::DATA_PATH).is_some()
    }

    /// Returns whether the node lists `listen` in [`keys::CLOSED_PORTS`].
    pub fn cannot_open(&self, listen: Listen) -> bool {
        self.annotation(keys::CLOSED_PORTS).is_some_and(|all| all.split(',').any(|closed| closed == listen.to_string()))
    }
}

/// Returns whether a node with this value of [`keys::DATA_PATH`] lacks [`CLIENT_ADDRESSES`]. One that has not reported
/// yet is not judged.
pub fn hides_clients(capabilities: Option<&str>) -> bool {
    capabilities.is_some_and(|all| all.split(',').all(|it| it != CLIENT_ADDRESSES))
}

/// Returns whether a Node serves only what is published. A value that is not understood restricts it too.
pub fn is_public(node: &Entry) -> bool {
    node.labels.get(keys::PUBLIC).is_some_and(|value| value != "false")
}

/// Lists the members, with the [stored settings](settings) in place of their flags.
pub fn all(reader: &Reader) -> Vec<Member> {
    let mut members = with_own_flags(reader);
    settings::apply(reader, &mut members);
    members
}

pub(super) fn with_own_flags(reader: &Reader) -> Vec<Member> {
    reader.any(&kinds::NODE).list(&kinds::NODE, None).filter_map(|node| Member::of(node)).collect()
}

/// Returns the change that sets these annotations on a Node and removes those with empty values, or `None` if nothing
/// differs.
pub fn annotate(node: &Entry, annotations: &[(&str, String)]) -> Option<Change> {
    let mut object = node.value();
    let before = object["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    let mut after = before.clone();
    for (name, value) in annotations {
        if value.is_empty() {
            after.remove(*name);
        } else {
            after.insert((*name).to_owned(), value.clone().into());
        }
    }
    (after != before).then(|| {
        object["metadata"]["annotations"] = after.into();
        Change::Update { key: node.key.clone(), object, when: Precondition::unchanged(node) }
    })
}
