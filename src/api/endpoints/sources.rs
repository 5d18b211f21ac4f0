//! `/skein.dev/sources`: hands requests about git sources to the component that runs them.

use axum::body::Body;
use axum::http::Response;
use axum::http::request::Parts;

use skein_auth::trust::{Credential, User};
use skein_node::{Conditional, Request};
use skein_state::store::{Change, Rejected};

use crate::serving::request_info::RequestInfo;
use crate::serving::respond;
use crate::serving::state::{Api, Call, SourcesAnswer};
use crate::serving::status::Status;

/// The path to which a user must be allowed to post, to make a node connect to a repository.
pub const PATH: &str = "/skein.dev/sources";

/// A request about sources. Its handler decides what the user may do.
pub struct SourcesCall {
    /// The segments of the path after `/skein.dev/sources`.
    pub path: Vec<String>,
    /// The request's head.
    pub head: Parts,
    /// The request's body, whose size is not limited yet.
    pub body: Body,
    /// The effective user. Only a webhook's may be anonymous.
    pub user: User,
    /// The client's certificate.
    pub credential: Option<Credential>,
    /// Whether the user may add sources, or the message of the 403.
    pub may_add: Result<(), String>,
}

impl Api {
    /// Sets the handler of `/skein.dev/sources`.
    pub fn enable_sources(&self, handler: Box<dyn Fn(SourcesCall) -> SourcesAnswer + Send + Sync>) {
        self.sources.get_or_init(|| {
            Box::new(move |api, path, Call { head, body, identity: user, .. }| {
                let right = RequestInfo { verb: "post".into(), path: Some(PATH.into()), ..RequestInfo::default() };
                let may_add = api.authorize(&user, &right).map(drop).map_err(|status| status.message);
                handler(SourcesCall { path, credential: head.extensions.get().cloned(), head, body, user, may_add })
            })
        });
    }

    /// Commits a change in the name of `user`, without admission. Of two conflicting ones, at most one succeeds.
    ///
    /// # Errors
    /// [`Rejected`], also while there is no leader.
    pub async fn commit_by_leader(&self, user: &str, change: Change) -> Result<(), Rejected> {
        let by_leader = self.handle.trust_state().members.iter().count() != 1;
        let conditional = Conditional { by_leader, pod_node: None };
        self.handle.request(Request { change, dry_run: false, user: Some(user.into()), conditional }).await.map(drop)
    }
}

/// Returns whether a request waits for a fetch and for jobs, which have their own timeouts.
pub(crate) fn is_slow(path: &str) -> bool {
    path.starts_with(PATH) && path.ends_with("/diff")
}

/// Calls the handler.
pub(crate) async fn serve(api: &Api, path: Vec<String>, call: Call) -> Result<Response<Body>, Status> {
    // Under another spelling of the path, the server has not noted the certificate whose revocation stops a source.
    if !call.head.uri.path().starts_with(PATH) {
        return Err(Status::no_such_path());
    }
    let answer = api.sources.get().ok_or_else(Status::no_such_path)?(api, path, call).await;
    answer.map(|document| respond::value(&document)).map_err(|(code, message)| {
        let reason = code.canonical_reason().unwrap_or_default().replace(' ', "");
        Status::refused_by_webhook(code.as_u16(), &reason, message)
    })
}
