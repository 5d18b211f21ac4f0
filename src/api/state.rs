//! What requests are answered from: the [`Api`], which all of them share, and a [`Call`], which is one of them.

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
use skein_object::Kind;

use super::audit::Audit;
use super::authenticate::Tokens;
use super::charges::Charges;
use super::clock::now;
use super::customs::{Customs, Read};
use super::hooks::Hooks;
use super::lists::Lists;
use super::openapi::{Documents, OpenApi};
use super::params::Params;
use super::present::Lens;
use super::status::Status;
use super::watch::{self, Hub};

/// How long a request may take until its answer begins; watches and logs go on from there.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// How many sessions may be open at a node's API; as many again those of other nodes.
pub const MAX_SESSIONS: usize = 256;

/// How many changes of controllers webhooks are asked about at once.
const MAX_REVIEWS: usize = 32;

/// What answers requests; knows nothing of connections.
pub struct Api {
    pub(super) handle: Handle,
    pub(super) containers: Arc<dyn Containers>,
    /// Places for sessions.
    pub(super) sessions: Arc<Semaphore>,
    /// Places for what controllers make, and webhooks look at.
    pub(super) reviews: Semaphore,
    pub(super) lists: Lists,
    pub(super) openapi: OpenApi,
    pub(super) customs: Customs,
    pub(super) hooks: Hooks,
    /// What is being made where there are quotas.
    pub(super) charges: Charges,
    pub(super) documents: Documents,
    pub(super) hub: Arc<Hub>,
    pub(super) shutdown: CancellationToken,
    /// What signs and checks service account tokens.
    pub(super) tokens: Option<Tokens>,
    pub(super) audit: Option<Audit>,
    /// The agent's data folder, which is no pod's business.
    pub(super) folder: PathBuf,
    /// The rules as they were read last.
    pub(super) rules: ArcSwapOption<Indexed>,
}

/// The rules, and of which versions.
pub(super) type Indexed = (Versions, Rules);

/// What a request says besides its path.
pub(super) struct Call {
    pub(super) head: Parts,
    pub(super) params: Params,
    pub(super) body: Body,
    /// The name of who asks.
    pub(super) user: String,
    /// Who asks.
    pub(super) who: User,
}

impl Api {
    /// Makes the API of the node behind `handle`. With `shutdown`, watches and followed logs end.
    ///
    /// # Panics
    /// Outside of a tokio runtime: one task of its own wakes the watches.
    pub fn new(handle: Handle, containers: Arc<dyn Containers>, shutdown: CancellationToken) -> Self {
        Self::with_patience(handle, containers, shutdown, watch::PATIENCE)
    }

    /// Makes one that cuts off a watch which is not read for as long as `patience`.
    pub(super) fn with_patience(
        handle: Handle,
        containers: Arc<dyn Containers>,
        shutdown: CancellationToken,
        patience: Duration,
    ) -> Self {
        let hub = Arc::new(Hub::new(handle.snapshots(), patience));
        tokio::spawn(Arc::clone(&hub).run(shutdown.clone()));
        let sessions = Arc::new(Semaphore::new(MAX_SESSIONS));
        Self {
            handle,
            containers,
            sessions,
            reviews: Semaphore::new(MAX_REVIEWS),
            lists: Lists::default(),
            openapi: OpenApi::default(),
            customs: Customs::default(),
            hooks: Hooks::default(),
            charges: Charges::default(),
            documents: Documents::default(),
            hub,
            shutdown,
            tokens: None,
            audit: None,
            folder: "/var/lib/skein".into(),
            rules: ArcSwapOption::empty(),
        }
    }

    /// Has service account tokens signed and believed.
    #[must_use]
    pub fn with_tokens(mut self, tokens: Tokens) -> Self {
        self.tokens = Some(tokens);
        self
    }

    /// Says where the agent keeps its data.
    #[must_use]
    pub fn with_folder(mut self, folder: &Path) -> Self {
        self.folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
        self
    }

    /// Has requests told in a log.
    #[must_use]
    pub fn with_audit(mut self, audit: Audit) -> Self {
        self.audit = Some(audit);
        self
    }

    /// Returns what is served of users' kinds.
    pub(super) fn customs(&self) -> Arc<Read> {
        self.customs.now(&self.handle)
    }

    /// Reads what the client wants to see of a kind.
    ///
    /// # Errors
    /// As [`Lens::of`]; 404 for a kind whose definition has just gone.
    pub(super) fn lens(&self, kind: &'static Kind, headers: &HeaderMap, params: &Params) -> Result<Lens, Status> {
        let lens = Lens::of(kind, headers, params, now())?;
        if !kind.is_custom() {
            return Ok(lens);
        }
        let version = self.customs().catalog.version(kind).cloned();
        Ok(lens.of_version(version.ok_or_else(Status::no_such_path)?))
    }
}
