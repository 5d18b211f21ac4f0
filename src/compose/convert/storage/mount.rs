//! A mount and its source.

use std::path::PathBuf;

use serde_json::Value;

use crate::convert::context::Service;
use crate::model;

/// One mount of a container.
#[derive(Clone, Debug)]
pub struct Mount<'a> {
    /// The service that declares it.
    pub service: &'a Service<'a>,
    /// Its path below the service in the model, with dots.
    pub key: String,
    /// Its entry in the model.
    pub spec: model::Mount<'a>,
    /// The absolute path in the container.
    pub target: String,
    /// Whether the container cannot write to it.
    pub read_only: bool,
    /// The path within the source to mount, or nothing for all of it.
    pub sub_path: String,
    /// The entry of the container option `files` for a file that root is not to own, or null.
    pub ownership: Value,
    /// The data.
    pub source: Source,
}

/// The data behind a mount.
#[derive(Clone, Debug)]
pub enum Source {
    /// A path of the node.
    Host(PathBuf),
    /// A claim.
    Claim {
        /// The claim's name.
        name: String,
        /// Whether it is filled from the image while it is empty.
        is_seeded: bool,
    },
    /// A ConfigMap or a Secret.
    Files {
        /// The object's name.
        name: String,
        /// The source of the pod's volume.
        volume: Value,
        /// A digest of the contents.
        digest: String,
    },
    /// Any other source of a pod's volume.
    Inline(Value),
    /// A tmpfs with these options.
    Tmpfs(String),
}

impl<'a> Mount<'a> {
    /// Creates a mount of all of `source`. A relative `target` starts at the root.
    pub fn new(service: &'a Service<'a>, key: String, spec: model::Mount<'a>, target: &str, source: Source) -> Self {
        let (target, read_only) = (clean_target(target), spec.read_only());
        Self { service, key, spec, target, read_only, sub_path: String::new(), ownership: Value::Null, source }
    }
}

/// Returns a path in a container from the root, without `.`, `..` and extra slashes.
pub fn clean_target(target: &str) -> String {
    let mut parts = Vec::new();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => parts.truncate(parts.len().saturating_sub(1)),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}
