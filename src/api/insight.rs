//! `/skein.dev/why`: explanations within the rights of the user who asks.

use axum::body::Body;
use axum::http::Response;

use skein_auth::authorization::Attributes;
use skein_auth::trust::User;
use skein_insight::{Scope, reference, why};
use skein_object::{Key, Kind};

use super::authorize::refused;
use super::clock::now;
use super::params::Params;
use super::request_info::RequestInfo;
use super::respond;
use super::state::Api;
use super::status::Status;

impl Api {
    /// Runs `work` on the current state as `user` may see it. The caller audits the access.
    pub fn with_scope<T>(&self, user: &User, work: impl FnOnce(&Scope<'_>) -> T) -> T {
        let rules = (!user.is_admin()).then(|| self.rules());
        let rights = |verb: &str, kind: &Kind, namespace: &str, name: &str| {
            let (group, resource) = (kind.group, kind.plural);
            let attributes = Attributes { verb, group, resource, namespace, name, ..Attributes::default() };
            rules.as_ref().is_none_or(|rules| rules.1.decide(user, &attributes).allowed)
        };
        let (snapshot, trust) = (self.handle.snapshot(), self.handle.trust_state());
        let (partitions, routes) = (self.handle.partitions(), self.handle.routes().borrow().clone());
        let own = self.tokens.as_ref().and_then(|tokens| trust.members.get(&tokens.issuer.id()));
        let node = own.map_or("", |member| &member.name);
        work(&Scope {
            snapshot: &snapshot,
            now: now(),
            node,
            trust: &trust,
            partitions: &partitions,
            routes: &routes,
            rights: &rights,
        })
    }

    /// Resolves `KIND/NAME`, with any name of a built-in or custom kind that kubectl accepts.
    ///
    /// # Errors
    /// Fails if `text` is malformed or the kind is unknown.
    pub fn resolve(&self, text: &str, namespace: &str) -> Result<Key, reference::BadReference> {
        reference::key(text, namespace, &self.crds().catalog)
    }
}

/// Explains the object in the parameter `object`, or without it lists all problems. `namespace` narrows either.
///
/// # Errors
/// 400 for a malformed reference, 403 if the user may not read the object.
pub fn why(api: &Api, user: &User, params: &Params) -> Result<Response<Body>, Status> {
    let namespace = params.text("namespace").filter(|namespace| !namespace.is_empty());
    let report = match params.text("object") {
        None => api.with_scope(user, |scope| why::problems(scope, namespace)),
        Some(object) => {
            let key = api.resolve(object, namespace.unwrap_or("default"));
            let key = key.map_err(|error| Status::bad_request(error.to_string()))?;
            let report = api.with_scope(user, |scope| why::explain(scope, &key));
            report.ok_or_else(|| refused(user, &RequestInfo::of_key("get", &key), ""))?
        }
    };
    Ok(respond::value(&serde_json::to_value(report).map_err(Status::internal)?))
}
