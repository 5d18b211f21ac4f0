//! User impersonation: the `Impersonate-*` headers and their authorization.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, header};

use skein_auth::trust::User;
use skein_auth::trust::user::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED};

use crate::auth::authorize::refused;
use crate::serving::params::decode;
use crate::serving::request_info::RequestInfo;
use crate::serving::state::Api;
use crate::serving::status::Status;

const USER: &str = "impersonate-user";
const GROUP: &str = "impersonate-group";
const UID: &str = "impersonate-uid";
const EXTRA: &str = "impersonate-extra-";
const AUTHENTICATION: &str = "authentication.k8s.io";

/// Returns the user to impersonate, or `None` if the request has no impersonation headers.
///
/// # Errors
/// 400 if groups, a uid or extras are given without a user.
fn requested_user(headers: &HeaderMap) -> Result<Option<User>, Status> {
    let values = |name: &str| -> Vec<String> {
        headers.get_all(name).iter().map(|v| String::from_utf8_lossy(v.as_bytes()).into_owned()).collect()
    };
    let first = |name: &str| values(name).into_iter().next().unwrap_or_default();
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for name in headers.keys() {
        if let Some(key) = name.as_str().strip_prefix(EXTRA) {
            extra.insert(decode(key).to_lowercase(), values(name.as_str()));
        }
    }
    let user = User { name: first(USER), uid: first(UID), groups: values(GROUP), extra };
    if !user.name.is_empty() {
        return Ok(Some(user));
    }
    if user == User::default() {
        return Ok(None);
    }
    Err(Status::bad_request("requested groups, a uid or extras without impersonating a user"))
}

/// Removes the `Authorization` and impersonation headers.
pub fn strip_credentials(headers: &mut HeaderMap) {
    headers.remove(header::AUTHORIZATION);
    crate::sessions::websocket::strip_tokens(headers);
    let names: Vec<_> = headers.keys().filter(|name| name.as_str().starts_with("impersonate-")).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

impl Api {
    /// Returns the user that `headers` ask `user` to act as, if any.
    ///
    /// # Errors
    /// 400 for incomplete headers, 403 with upstream's message.
    pub(crate) fn impersonated(&self, user: &User, headers: &HeaderMap) -> Result<Option<User>, Status> {
        requested_user(headers)?.map(|other| self.impersonate(user, other)).transpose()
    }

    /// Checks that `user` may impersonate `other`, and returns the effective user.
    fn impersonate(&self, user: &User, mut other: User) -> Result<User, Status> {
        for info in rights(&other) {
            let decision = self.decide(user, &info.attributes());
            if !decision.allowed {
                return Err(refused(user, &info, &decision.reason));
            }
        }
        if other.groups.is_empty()
            && let Some((namespace, _)) = service_account(&other.name)
        {
            other.groups = vec!["system:serviceaccounts".into(), format!("system:serviceaccounts:{namespace}")];
        }
        let group = if other.name == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED };
        let known = |group: &String| group == AUTHENTICATED || group == UNAUTHENTICATED;
        if !other.groups.iter().any(known) {
            other.groups.push(group.to_owned());
        }
        Ok(other)
    }
}

/// Returns the permissions needed to impersonate `other`: one per claimed attribute.
fn rights(other: &User) -> Vec<RequestInfo> {
    let on =
        |group: &'static str, resource: &'static str, subresource: &str, namespace: &str, name: &str| RequestInfo {
            verb: "impersonate".into(),
            group,
            version: "v1",
            resource,
            subresource: subresource.into(),
            namespace: namespace.into(),
            name: name.into(),
            ..RequestInfo::default()
        };
    let mut all = vec![match service_account(&other.name) {
        Some((namespace, name)) => on("", "serviceaccounts", "", namespace, name),
        None => on("", "users", "", "", &other.name),
    }];
    all.extend(other.groups.iter().map(|group| on("", "groups", "", "", group)));
    for (key, values) in &other.extra {
        all.extend(values.iter().map(|value| on(AUTHENTICATION, "userextras", key, "", value)));
    }
    if !other.uid.is_empty() {
        all.push(on(AUTHENTICATION, "uids", "", "", &other.uid));
    }
    all
}

/// Parses `system:serviceaccount:NAMESPACE:NAME`.
fn service_account(name: &str) -> Option<(&str, &str)> {
    let (namespace, name) = name.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    (!namespace.is_empty() && !name.is_empty() && !name.contains(':')).then_some((namespace, name))
}
