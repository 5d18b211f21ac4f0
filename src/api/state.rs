//! The state of request handlers: the shared [`Api`] and the per-request [`Call`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use skein_auth::authorization::{Rules, Versions};
use skein_auth::trust::User;
use skein_handle::Handle;
use skein_io::Containers;
use skein_io::shares::Shares;
use skein_object::Kind;

use super::aggregated::Aggregated;
use super::audit::Audit;
use super::authenticate::Tokens;
use super::charges::Charges;
use super::clock::now;
use super::crds::{CachedCatalog, CrdCache};
use super::flow_control::FlowControl;
use super::hooks::Hooks;
use super::lists::Lists;
use super::oidc::Oidc;
use super::openapi::{Documents, OpenApi, Swagger};
use super::params::Params;
use super::present::Renderer;
use super::prometheus::Collector;
use super::prometheus::requests::Requests;
use super::status::Status;
use super::watch::{self, Hub};

/// Timeout for a response to start. Watches and logs may continue after that.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of sessions open at this node's API. Sessions from other nodes have a separate limit of the same
/// size.
pub const MAX_SESSIONS: usize = 256;

/// Maximum number of controller changes under admission review at once.
const MAX_REVIEWS: usize = 32;

/// The request handler, independent of connections.
pub struct Api {
    pub(super) handle: Handle,
    pub(super) containers: Arc<dyn Containers>,
    /// Permits for sessions, by the namespace of their pod or claim.
    pub(super) sessions: Shares,
    /// Permits for admission reviews of controller changes.
    pub(super) reviews: Semaphore,
    pub(super) lists: Lists,
    pub(super) openapi: OpenApi,
    pub(super) crds: CrdCache,
    pub(super) hooks: Hooks,
    /// Pending quota reservations.
    pub(super) charges: Charges,
    pub(super) documents: Documents,
    pub(super) swagger: Swagger,
    pub(super) aggregated: Aggregated,
    pub(super) flow_control: FlowControl,
    pub(super) hub: Arc<Hub>,
    pub(super) shutdown: CancellationToken,
    /// Signs and verifies service account tokens.
    pub(super) tokens: Option<Tokens>,
    /// Verifies OIDC ID tokens.
    pub(super) oidc: Option<Oidc>,
    pub(super) audit: Option<Audit>,
    /// The agent's data directory, which pods must not access.
    pub(super) data_dir: PathBuf,
    pub(super) requests: Requests,
    /// The source of the other components' metrics.
    pub(super) collector: std::sync::OnceLock<Collector>,
    /// The way to the nodes' volume managers, for imports.
    pub(super) volume_calls: std::sync::OnceLock<Arc<dyn skein_io::Calls>>,
    /// The directory for pushed images.
    pub(super) images: std::sync::OnceLock<super::images_store::ImageStore>,
    /// This node's name.
    pub(super) node: String,
    /// Cache of the RBAC rules.
    pub(super) rules: ArcSwapOption<CachedRules>,
    /// Set only in a `what-if` simulation, which calls no webhook: the names of those that it would have called.
    pub(super) skipped_webhooks: Option<std::sync::Mutex<std::collections::BTreeSet<String>>>,
}

/// The RBAC rules and the versions they were built from.
pub(super) type CachedRules = (Versions, Rules);

/// A request, apart from its route.
pub(super) struct Call {
    pub(super) head: Parts,
    pub(super) params: Params,
    pub(super) body: Body,
    /// The user's name.
    pub(super) user: String,
    /// The effective user.
    pub(super) identity: User,
}

impl Api {
    /// Creates the API for the node behind `handle`. Cancelling `shutdown` ends watches and followed logs.
    ///
    /// # Panics
    /// Outside a tokio runtime, because it spawns the task that wakes watches.
    pub fn new(handle: Handle, containers: Arc<dyn Containers>, shutdown: CancellationToken) -> Self {
        Self::with_stall_timeout(handle, containers, shutdown, watch::STALL_TIMEOUT)
    }

    /// Like [`Self::new`], but closes a watch that is not read for `stall_timeout`.
    pub(super) fn with_stall_timeout(
        handle: Handle,
        containers: Arc<dyn Containers>,
        shutdown: CancellationToken,
        stall_timeout: Duration,
    ) -> Self {
        let hub = Arc::new(Hub::new(handle.snapshots(), stall_timeout));
        tokio::spawn(Arc::clone(&hub).run(shutdown.clone()));
        let sessions = Shares::new(MAX_SESSIONS);
        Self {
            handle,
            containers,
            sessions,
            reviews: Semaphore::new(MAX_REVIEWS),
            lists: Lists::default(),
            openapi: OpenApi::default(),
            crds: CrdCache::default(),
            hooks: Hooks::default(),
            charges: Charges::default(),
            documents: Documents::default(),
            swagger: Swagger::default(),
            aggregated: Aggregated::default(),
            flow_control: FlowControl::default(),
            hub,
            shutdown,
            tokens: None,
            oidc: None,
            audit: None,
            data_dir: "/var/lib/skein".into(),
            requests: Requests::default(),
            collector: std::sync::OnceLock::new(),
            volume_calls: std::sync::OnceLock::new(),
            images: std::sync::OnceLock::new(),
            node: String::new(),
            rules: ArcSwapOption::empty(),
            skipped_webhooks: None,
        }
    }

    /// Enables signing and verification of service account tokens.
    #[must_use]
    pub fn with_tokens(mut self, tokens: Tokens) -> Self {
        self.tokens = Some(tokens);
        self
    }

    /// Enables login with OIDC ID tokens.
    #[must_use]
    pub fn with_oidc(mut self, oidc: Oidc) -> Self {
        self.oidc = Some(oidc);
        self
    }

    /// Sets the agent's data directory.
    #[must_use]
    pub fn with_data_dir(mut self, dir: &Path) -> Self {
        self.data_dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
        self
    }

    /// Sets this node's name.
    #[must_use]
    pub fn with_node(mut self, name: &str) -> Self {
        name.clone_into(&mut self.node);
        self
    }

    /// Enables the audit log.
    #[must_use]
    pub fn with_audit(mut self, audit: Audit) -> Self {
        self.audit = Some(audit);
        self
    }

    /// Returns whether this API serves a `what-if` simulation.
    pub(super) fn is_simulated(&self) -> bool {
        self.skipped_webhooks.is_some()
    }

    /// Returns the current CRD catalog.
    pub(super) fn crds(&self) -> Arc<CachedCatalog> {
        self.crds.current(&self.handle)
    }

    /// Returns the renderer for `kind` in the format that the client requests.
    ///
    /// # Errors
    /// As [`Renderer::of`]; 404 if the kind's CRD has just been deleted.
    pub(super) fn renderer(
        &self,
        kind: &'static Kind,
        headers: &HeaderMap,
        params: &Params,
    ) -> Result<Renderer, Status> {
        let renderer = Renderer::of(kind, headers, params, now())?;
        if !kind.is_custom() {
            return Ok(renderer);
        }
        let version = self.crds().catalog.version(kind).cloned();
        Ok(renderer.of_version(version.ok_or_else(Status::no_such_path)?))
    }
}
