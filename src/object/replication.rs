//! Volume replication settings, read from a claim's annotations or, without the prefix, from its StorageClass's
//! parameters.

use std::time::Duration;

use serde_json::Value;

use super::{Selector, cel};

/// Provisioner of directories on the nodes' local disks.
pub const LOCAL: &str = "local.skein.dev";
/// Provisioner of directories on an NFS server.
pub const NFS: &str = "nfs.skein.dev";
/// Prefix of the [`SETTINGS`] when used as annotations.
pub const PREFIX: &str = "skein.dev/";
/// Names of the supported settings.
pub const SETTINGS: [&str; 4] = ["copies", "copy-every", "copies-on", "when-lost"];

/// The replication policy of one volume.
#[derive(Clone, Debug)]
pub struct ReplicaPolicy {
    /// Number of replicas on other nodes, 0 to 4.
    pub replicas: usize,
    /// Interval between syncs.
    pub sync_interval: Duration,
    /// Selector for the nodes that may hold a replica.
    pub node_selector: Selector,
    /// Delay between losing the primary node and promoting a replica; `None` means manual promotion only.
    pub promote_after: Option<Duration>,
}

impl Default for ReplicaPolicy {
    fn default() -> Self {
        Self {
            replicas: 0,
            sync_interval: Duration::from_secs(30),
            node_selector: Selector::everything(),
            promote_after: None,
        }
    }
}

impl ReplicaPolicy {
    /// Parses the policy. Claim annotations override class parameters, and invalid values are ignored.
    pub fn of(annotations: &Value, parameters: &Value) -> Self {
        let mut policy = Self::default();
        for name in SETTINGS {
            let sources = [&parameters[name], &annotations[format!("{PREFIX}{name}")]];
            for text in sources.into_iter().filter_map(Value::as_str) {
                policy.set(name, text).ok();
            }
        }
        policy
    }

    /// Applies one setting.
    ///
    /// # Errors
    /// A description of the valid values, or of the valid names if `name` is unknown.
    pub fn set(&mut self, name: &str, text: &str) -> Result<(), &'static str> {
        match name {
            "copies" => self.replicas = text.parse().ok().filter(|n| *n <= 4).ok_or("must be a number from 0 to 4")?,
            "copy-every" => {
                self.sync_interval =
                    parse_interval(text).ok_or("must be a duration of 1s or more, such as 30s or 1h")?;
            }
            "copies-on" => {
                self.node_selector = text.parse().map_err(|_| "must be a label selector, such as site=shop-12")?;
            }
            "when-lost" if text == "wait" => self.promote_after = None,
            "when-lost" => {
                let after = text.strip_prefix("promote-after=").and_then(parse_interval);
                self.promote_after = Some(after.ok_or("must be wait, or promote-after= and a duration such as 10m")?);
            }
            _ => return Err("must be one of copies, copy-every, copies-on, when-lost"),
        }
        Ok(())
    }
}

fn parse_interval(text: &str) -> Option<Duration> {
    Some(Duration::from_nanos(cel::time::parse_duration(text)?.try_into().ok()?)).filter(|span| span.as_secs() > 0)
}
