//! The registered extension servers, and what this node last learned from each.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use serde_json::Value;

use skein_io::shares::Shares;
use skein_object::adapter::Registration;

use crate::discovery::unstored::NODE_METRICS;
use crate::serving::tls::Certificate;

/// Maximum number of open requests to one extension server. Each has its own connection.
const MAX_OPEN_REQUESTS: usize = 512;

/// The state of the aggregation layer.
#[derive(Debug, Default)]
pub struct Aggregated {
    /// The extension servers, by the name of their APIService.
    pub extensions: ArcSwap<BTreeMap<String, Arc<Extension>>>,
    /// The client certificate with which this node speaks for its users.
    pub front_proxy: Certificate,
}

/// An extension server, for one group version.
#[derive(Debug)]
pub struct Extension {
    /// The spec of its APIService.
    pub registration: Registration,
    /// The result of the last check.
    pub observed: ArcSwap<Observed>,
    /// Permits for open requests.
    pub requests: Shares,
}

/// The result of checking an extension server.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// Whether the server passed the check.
    pub is_available: bool,
    /// The entries of its discovery document, if that was valid.
    pub resources: Option<Vec<Value>>,
    /// Whether it serves an OpenAPI v3 document.
    pub has_openapi_v3: bool,
    /// The paths and definitions of its OpenAPI v2 document, as JSON.
    pub openapi_v2: Option<Bytes>,
}

impl Aggregated {
    /// Returns the server for a path below `/apis/GROUP/VERSION` or for the OpenAPI v3 document of that group version.
    pub fn find(&self, path: &str) -> Option<Arc<Extension>> {
        let extensions = self.extensions.load();
        let path = path.strip_prefix("/openapi/v3").unwrap_or(path);
        let mut segments = path.strip_prefix("/apis/").filter(|_| !extensions.is_empty())?.split('/');
        let (group, version) = segments.next().zip(segments.next())?;
        let found = extensions.get(&format!("{version}.{group}"));
        found.filter(|found| found.registration.group == group && !found.yields_to_built_in()).cloned()
    }

    /// Returns the servers that requests are routed to.
    pub fn active(&self) -> Vec<Arc<Extension>> {
        self.extensions.load().values().filter(|extension| !extension.yields_to_built_in()).cloned().collect()
    }
}

impl Extension {
    /// Creates a server that has not been checked yet.
    pub fn new(registration: Registration) -> Self {
        Self { registration, observed: ArcSwap::default(), requests: Shares::new(MAX_OPEN_REQUESTS) }
    }

    /// Returns whether the built-in metrics API answers in its place, which it does while the server does not work.
    pub fn yields_to_built_in(&self) -> bool {
        (&*self.registration.group, &*self.registration.version) == (NODE_METRICS.group, NODE_METRICS.version)
            && self.observed.load().resources.is_none()
    }
}
