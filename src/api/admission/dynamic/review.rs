//! Encodes and decodes AdmissionReviews, of `admission.k8s.io/v1` or `v1beta1`.

use base64::Engine as _;
use serde_json::{Value, json};

use skein_object::Kind;
use skein_object::admission::Hook;
use skein_object::cause::Cause;
use skein_object::go_base64::STANDARD;
use skein_object::validation::names::qualified_name;
use skein_object::write::Part;

use crate::auth::user_info::user_info;
use crate::serving::audit;
use crate::serving::status::Status;

use super::proposed::ProposedWrite;

/// Maximum number of audit annotations taken from one response.
const MAX_ANNOTATIONS: usize = 50;

/// An AdmissionReview request.
pub struct Review<'a> {
    /// The write under admission.
    pub proposed: &'a ProposedWrite<'a>,
    /// The version in which the webhook receives the object.
    pub form: &'static Kind,
    /// The new object, in the version `form`.
    pub new: &'a Value,
    /// The old object, in the version `form`.
    pub old: &'a Value,
    /// The unique ID of this review.
    pub uid: &'a str,
}

/// The response of a webhook that allows the request.
#[derive(Debug, Default, PartialEq)]
pub struct Allowed {
    /// The JSON patch; empty if there is none.
    pub patch: Vec<u8>,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

impl Review<'_> {
    /// Builds the AdmissionRequest.
    pub fn request(&self) -> Value {
        let Self { proposed, form, new, old, uid } = self;
        let gvk = |kind: &Kind| match (proposed.action, proposed.part) {
            (Some(action), _) => json!({"group": action.group, "version": "v1", "kind": action.kind}),
            (None, Part::Scale) => json!({"group": "autoscaling", "version": "v1", "kind": "Scale"}),
            _ => json!({"group": kind.group, "version": kind.version, "kind": kind.kind}),
        };
        let gvr = |kind: &Kind| json!({"group": kind.group, "version": kind.version, "resource": kind.plural});
        let user = user_info(proposed.user);
        let mut request = json!({
            "uid": uid,
            "kind": gvk(form),
            "resource": gvr(form),
            "requestKind": gvk(proposed.key.kind),
            "requestResource": gvr(proposed.key.kind),
            "name": proposed.key.name,
            "operation": proposed.operation.as_str(),
            "userInfo": user,
            "object": new,
            "oldObject": old,
            "dryRun": proposed.dry_run,
            "options": proposed.options,
        });
        if proposed.key.kind.namespaced {
            request["namespace"] = proposed.key.namespace.clone().into();
        } else if *proposed.key.kind == skein_object::kinds::NAMESPACE {
            request["namespace"] = proposed.key.name.clone().into();
        }
        if !proposed.subresource().is_empty() {
            request["subResource"] = proposed.subresource().into();
            request["requestSubResource"] = proposed.subresource().into();
        }
        request
    }

    /// Parses a webhook's response. A denial is returned as the inner error.
    ///
    /// # Errors
    /// A message if the response is invalid.
    pub fn read(&self, hook: &Hook, answer: &[u8]) -> Result<Result<Allowed, Status>, String> {
        let review: Value =
            serde_json::from_slice(answer).map_err(|e| format!("received invalid webhook response: {e}"))?;
        let response = &review["response"];
        if !response.is_object() {
            return Err("webhook response was absent".into());
        }
        // A `v1beta1` response need not repeat its kind or the request's ID.
        if !hook.wants_v1beta1 {
            self.check_identity(&review).map_err(|why| format!("received invalid webhook response: {why}"))?;
        }
        annotate(hook, &response["auditAnnotations"]);
        if response["allowed"] != true {
            return Ok(Err(denial(&hook.name, &response["status"])));
        }
        let warnings = response["warnings"].as_array().into_iter().flatten();
        let warnings = warnings.filter_map(|w| w.as_str().map(str::to_owned)).collect();
        Ok(Ok(Allowed { patch: Self::patch(hook, response)?, warnings }))
    }

    fn check_identity(&self, review: &Value) -> Result<(), String> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (kind, version, uid) =
            (text(&review["kind"]), text(&review["apiVersion"]), text(&review["response"]["uid"]));
        if kind != "AdmissionReview" || version != "admission.k8s.io/v1" {
            let slash = if version.contains('/') { "" } else { "/" };
            let expected = "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview";
            return Err(format!("{expected}, got {slash}{version}, Kind={kind}"));
        }
        if uid == self.uid { Ok(()) } else { Err(format!("expected response.uid={:?}, got {uid:?}", self.uid)) }
    }

    fn patch(hook: &Hook, response: &Value) -> Result<Vec<u8>, String> {
        let Some(patch) = response["patch"].as_str().filter(|patch| !patch.is_empty()) else { return Ok(Vec::new()) };
        match response["patchType"].as_str() {
            Some("JSONPatch") => {}
            _ if hook.wants_v1beta1 => {}
            None => {
                return Err(
                    "received invalid webhook response: webhook returned response.patch but not response.patchType"
                        .into(),
                );
            }
            Some(other) => {
                return Err(format!(
                    "received invalid webhook response: invalid response.patchType {other:?}, expected \"JSONPatch\""
                ));
            }
        }
        STANDARD.decode(patch).map_err(|e| format!("received invalid webhook response: {e}"))
    }
}

/// Wraps an AdmissionRequest in the version of AdmissionReview that `hook` prefers.
pub fn envelope(hook: &Hook, request: Value) -> Value {
    let version = if hook.wants_v1beta1 { "admission.k8s.io/v1beta1" } else { "admission.k8s.io/v1" };
    let mut review = json!({"kind": "AdmissionReview", "apiVersion": version});
    review["request"] = request;
    review
}

/// Records a response's audit annotations under the webhook's name.
fn annotate(hook: &Hook, annotations: &Value) {
    for (key, value) in annotations.as_object().into_iter().flatten().take(MAX_ANNOTATIONS) {
        let key = format!("{}/{key}", hook.name);
        if let Some(value) = value.as_str().filter(|_| qualified_name(&key).is_empty()) {
            audit::annotate(key, audit::shortened(value));
        }
    }
}

/// Builds the `Status` for a denial, with upstream's message.
fn denial(name: &str, status: &Value) -> Status {
    let denied = format!("admission webhook {name:?} denied the request");
    let text = |field: &str| status[field].as_str().filter(|text| !text.is_empty());
    let message = match (text("message"), text("reason")) {
        (Some(why), _) | (None, Some(why)) => format!("{denied}: {why}"),
        (None, None) => format!("{denied} without explanation"),
    };
    let code =
        status["code"].as_u64().and_then(|code| u16::try_from(code).ok()).filter(|code| (400..600).contains(code));
    Status::refused_by_webhook(code.unwrap_or(400), text("reason").unwrap_or_default(), message)
        .because(Cause::WebhookDenied(name.into()))
}
