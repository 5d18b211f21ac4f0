//! Authorization: RBAC checks and privilege escalation prevention.

use std::sync::Arc;

use serde_json::Value;

use skein_auth::authorization::escalation::{self, EscalationError};
use skein_auth::authorization::{Attributes, Decision, Rules, Versions};
use skein_auth::trust::User;
use skein_object::Key;
use skein_object::cause::Cause;
use skein_object::kinds::{CERTIFICATE_SIGNING_REQUEST, CLUSTER_ROLE, ROLE, SERVICE, Subresource};

use crate::serving::request_info::RequestInfo;
use crate::serving::routes::subresource_name;
use crate::serving::state::{Api, CachedRules};
use crate::serving::status::{Details, Status};

impl Api {
    /// Returns the current RBAC rules, rebuilt only if roles or bindings have changed.
    pub(crate) fn rules(&self) -> Arc<CachedRules> {
        let view = self.handle.snapshot();
        let versions = Versions::of(&view);
        if let Some(known) = self.rules.load_full().filter(|known| known.0 == versions) {
            return known;
        }
        let read = Arc::new((versions, Rules::of(&view)));
        self.rules.store(Some(Arc::clone(&read)));
        read
    }

    /// Decides whether `user` may perform the request.
    pub(crate) fn decide(&self, user: &User, attributes: &Attributes<'_>) -> Decision {
        // Most requests come from an admin or a component and need no rule index.
        if user.is_admin() {
            return Decision { allowed: true, reason: String::new() };
        }
        self.rules().1.decide(user, attributes)
    }

    /// Authorizes a request and returns the reason for allowing it.
    ///
    /// # Errors
    /// 403 with upstream's message.
    pub(crate) fn authorize(&self, user: &User, info: &RequestInfo) -> Result<String, Status> {
        // A WebSocket session starts with a GET, but is more than a read.
        let opened = is_session(info).then(|| RequestInfo { verb: "create".into(), ..info.clone() });
        let info = opened.as_ref().unwrap_or(info);
        let decision = self.decide(user, &info.attributes());
        if decision.allowed { Ok(decision.reason) } else { Err(refused(user, info, &decision.reason)) }
    }

    /// Checks that `user` does not escalate privileges by replacing `before` with `after`.
    ///
    /// # Errors
    /// 403 on escalation; 404 if a binding references a missing role.
    pub(crate) fn check_escalation(
        &self,
        user: &User,
        key: &Key,
        before: Option<&Value>,
        after: &Value,
    ) -> Result<(), Status> {
        if user.is_admin() {
            return Ok(());
        }
        if *key.kind == CERTIFICATE_SIGNING_REQUEST {
            return self.check_signer_rights(user, key, before, after);
        }
        if *key.kind == SERVICE {
            return self.check_external_ips(user, key, before, after);
        }
        if key.kind.group != ROLE.group {
            return Ok(());
        }
        escalation::check(&self.rules().1, user, key, before, after).map_err(|why| match why {
            EscalationError::Escalation(text) => Status::forbidden(key, &text),
            EscalationError::NoRole { resource, name } if resource == ROLE.plural => {
                Status::not_found(&Key::new(&ROLE, key.namespace.as_str(), name))
            }
            EscalationError::NoRole { name, .. } => Status::not_found(&Key::cluster(&CLUSTER_ROLE, name)),
        })
    }
}

/// Writes `user` into a new CertificateSigningRequest, whatever the client sent. Approvers decide by these fields.
pub(crate) fn name_requester(user: &User, key: &Key, object: &mut Value) {
    let spec = object.get_mut("spec").filter(|_| *key.kind == CERTIFICATE_SIGNING_REQUEST);
    let Some(spec) = spec.and_then(Value::as_object_mut) else { return };
    for (field, is_set, value) in [
        ("username", true, Value::from(user.name.as_str())),
        ("uid", !user.uid.is_empty(), user.uid.as_str().into()),
        ("groups", !user.groups.is_empty(), user.groups.clone().into()),
        ("extra", !user.extra.is_empty(), serde_json::json!(user.extra)),
    ] {
        spec.remove(field);
        spec.extend(is_set.then(|| (field.to_owned(), value)));
    }
}

impl Api {
    /// Applies upstream's `DenyServiceExternalIPs`, since an external IP intercepts all pod and node traffic to that
    /// address. Users who may create `services/externalips` in all namespaces, such as `cluster-admin`, are exempt.
    fn check_external_ips(&self, user: &User, key: &Key, before: Option<&Value>, after: &Value) -> Result<(), Status> {
        let stored = before.and_then(|before| before["spec"]["externalIPs"].as_array());
        let mut wanted = after["spec"]["externalIPs"].as_array().into_iter().flatten();
        let right = Attributes {
            verb: "create",
            resource: SERVICE.plural,
            subresource: "externalips",
            ..Attributes::default()
        };
        if wanted.all(|address| stored.is_some_and(|stored| stored.contains(address)))
            || self.decide(user, &right).allowed
        {
            return Ok(());
        }
        Err(Status::forbidden(key, "Use of external IPs is denied by admission control"))
    }

    /// Checks that `user` may approve or sign a CSR for its signer, which is a separate permission on `signers`.
    fn check_signer_rights(&self, user: &User, key: &Key, before: Option<&Value>, after: &Value) -> Result<(), Status> {
        let signer = after["spec"]["signerName"].as_str().unwrap_or_default();
        let domain = format!("{}/*", signer.split('/').next().unwrap_or_default());
        let changed = |field: &str| before.is_some_and(|before| before["status"][field] != after["status"][field]);
        for (field, verb) in [("conditions", "approve"), ("certificate", "sign")] {
            let may = |name: &str| {
                let group = CERTIFICATE_SIGNING_REQUEST.group;
                self.decide(user, &Attributes { verb, group, resource: "signers", name, ..Attributes::default() })
                    .allowed
            };
            if changed(field) && !may(signer) && !may(&domain) {
                let text = format!("user not permitted to {verb} requests with signerName {signer:?}");
                return Err(Status::forbidden(key, &text));
            }
        }
        Ok(())
    }
}

fn is_session(info: &RequestInfo) -> bool {
    let sessions = [Subresource::Exec, Subresource::Attach, Subresource::PortForward].map(subresource_name);
    info.resource == "pods" && info.verb == "get" && sessions.contains(&info.subresource.as_str())
}

/// Builds the 403 for a denied request.
pub(crate) fn refused(user: &User, info: &RequestInfo, reason: &str) -> Status {
    let attributes = info.attributes();
    let mut text = attributes.denial_message(&user.name);
    if !reason.is_empty() {
        text = format!("{text}: {reason}");
    }
    if info.path.is_some() {
        return Status::access_denied(format!("forbidden: {text}"), Details::default()).because(Cause::AccessDenied);
    }
    let dot = if attributes.group.is_empty() { "" } else { "." };
    let mut what = format!("{}{dot}{}", attributes.resource, attributes.group);
    if !info.name.is_empty() {
        what = format!("{what} {:?}", info.name);
    }
    let details = Details { name: info.name.clone(), group: info.group, kind: info.resource, ..Details::default() };
    Status::access_denied(format!("{what} is forbidden: {text}"), details).because(Cause::AccessDenied)
}
