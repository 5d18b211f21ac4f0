//! The `serviceaccounts/token` subresource (TokenRequest).

use std::time::Duration;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use serde_json::{Value, json};

use skein_auth::trust::service_account::{
    BoundObject, Claims, DEFAULT_LIFETIME, KubernetesClaims, MAX_LIFETIME, MIN_LIFETIME,
};
use skein_base::time::Wall;
use skein_object::decode::Target;
use skein_object::kinds::{NODE, POD, SECRET};
use skein_object::time::KubeTime;
use skein_object::{Key, Kind, json as text, schema};
use skein_state::store::{Entry, Snapshot};

use crate::admission::dynamic::Action;
use crate::serving::clock::now;
use crate::serving::negotiate::{FULL_ONLY, negotiate};
use crate::serving::respond::{self, warn};
use crate::serving::state::{Api, Call};
use crate::serving::status::{Cause, Details, Status};

use super::options::Options;
use super::review::{audiences, check_namespace, read};

const GROUP: &str = "authentication.k8s.io";
const KIND: &str = "TokenRequest";
const TOKEN: Action = Action { subresource: "token", group: GROUP, kind: KIND };

/// Issues a token for the ServiceAccount at `key`.
///
/// # Errors
/// 404 if the account or the bound object does not exist; 422 for an invalid lifetime; 503 if this API has no token
/// issuer.
pub async fn create(api: &Api, key: &Key, call: Call) -> Result<Response<Body>, Status> {
    let form = negotiate(&call.head.headers, FULL_ONLY)?.form;
    let options = Options::parse("CreateOptions", &call.head.headers, &call.params)?;
    let shape =
        schema::definition("io.k8s.api.authentication.v1.TokenRequest").expect("the schema defines TokenRequest");
    let target = Target { group: GROUP, version: "v1", kind: KIND, shape };
    let user = call.identity.clone();
    let mut decoded = read(&target, &options, call).await?;
    check_namespace(&decoded.object, &key.namespace)?;
    if decoded.object["spec"]["expirationSeconds"].is_null() {
        decoded.object["spec"]["expirationSeconds"] = json!(DEFAULT_LIFETIME.as_secs());
    }
    let admitted = api.admit_action(TOKEN, key, &user, options.dry_run, &decoded.object).await?;
    if !admitted.object["spec"].is_object() {
        return Err(Status::internal("an admission webhook left the TokenRequest without a spec"));
    }
    decoded.warnings.extend(admitted.warnings);
    let (view, now) = (api.handle.snapshot(), now());
    let account = view.get(key).ok_or_else(|| Status::not_found(key))?;
    let mut object = admitted.object;
    check_metadata(&object["metadata"], account)?;
    let life = lifetime(&object["spec"]["expirationSeconds"])?;
    if object["spec"]["expirationSeconds"] != life.as_secs() {
        let (requested, granted) = (&object["spec"]["expirationSeconds"], life.as_secs());
        decoded.warnings.push(format!("requested expiration of {requested} seconds shortened to {granted} seconds"));
    }
    let tokens = api.tokens.as_ref().ok_or_else(|| Status::unavailable("this API server does not issue tokens"))?;
    let kubernetes = bound(&view, account, &object["spec"]["boundObjectRef"])?;
    let audiences = audiences(&object["spec"]["audiences"]);
    let claims = Claims::new(tokens.issuer.id(), kubernetes, audiences.clone(), now, Some(life));
    object["metadata"]["name"] = key.name.as_str().into();
    object["metadata"]["namespace"] = key.namespace.as_str().into();
    object["metadata"]["uid"] = account.uid.to_string().into();
    object["metadata"]["creationTimestamp"] = time(claims.issued);
    // Upstream writes `null` for a token that is not bound.
    object["spec"]["boundObjectRef"] = object["spec"]["boundObjectRef"].take();
    object["spec"]["audiences"] = json!(audiences);
    object["spec"]["expirationSeconds"] = json!(life.as_secs());
    let expires = time(claims.expires.unwrap_or_default());
    object["status"] = json!({"token": tokens.sign(&claims), "expirationTimestamp": expires});
    Ok(warn(respond::document(form, StatusCode::CREATED, text::write(&object)), &decoded.warnings))
}

fn time(seconds: i64) -> Value {
    serde_json::to_value(Wall::from_secs(seconds).time()).expect("a time is plain data")
}

fn invalid(name: &str, field: &str, value: &Value, why: &str) -> Status {
    let message = format!("Invalid value: {value}: {why}");
    let causes = vec![Cause { reason: "FieldValueInvalid".into(), message, field: field.into() }];
    Status::invalid(Details { name: name.to_owned(), group: GROUP, kind: KIND, causes, ..Details::default() })
}

/// Checks that the request's metadata, if any, names `account`.
fn check_metadata(metadata: &Value, account: &Entry) -> Result<(), Status> {
    if !metadata.is_object() && !metadata.is_null() {
        return Err(Status::internal("an admission webhook left the TokenRequest with invalid metadata"));
    }
    let differs = |field: &str, own: &str| metadata[field].as_str().filter(|it| !it.is_empty() && *it != own);
    let name = &account.key.name;
    if differs("name", name).is_some() {
        let why = "must match the service account name if specified";
        return Err(invalid(name, "metadata.name", &metadata["name"], why));
    }
    differs("uid", &account.uid.to_string()).map_or(Ok(()), |uid| {
        let why = format!(
            "the UID in the token request ({uid}) does not match the UID of the service account ({})",
            account.uid
        );
        Err(conflict(GROUP, KIND, name, &why))
    })
}

/// Returns a 409 that names a kind rather than a resource, as upstream's does here.
fn conflict(group: &'static str, kind: &'static str, name: &str, why: &str) -> Status {
    let dot = if group.is_empty() { "" } else { "." };
    let message = format!("Operation cannot be fulfilled on {kind}{dot}{group} {name:?}: {why}");
    let details = Details { name: name.to_owned(), group, kind, ..Details::default() };
    Status { details: Some(Box::new(details)), ..Status::state_conflict(message) }
}

fn lifetime(requested: &Value) -> Result<Duration, Status> {
    let Some(seconds) = requested.as_i64() else { return Ok(DEFAULT_LIFETIME) };
    let invalid = |why: &str| invalid("", "spec.expirationSeconds", requested, why);
    let life = Duration::from_secs(u64::try_from(seconds).unwrap_or_default());
    if life < MIN_LIFETIME {
        return Err(invalid("may not specify a duration less than 10 minutes"));
    }
    if seconds > 1 << 32 {
        return Err(invalid("may not specify a duration larger than 2^32 seconds"));
    }
    Ok(life.min(MAX_LIFETIME))
}

/// Resolves `boundObjectRef` and builds the token's `kubernetes.io` claims.
fn bound(view: &Snapshot, account: &Entry, reference: &Value) -> Result<KubernetesClaims, Status> {
    let of = |entry: &Entry| BoundObject { name: entry.key.name.clone(), uid: entry.uid.to_string() };
    let mut kubernetes = KubernetesClaims {
        namespace: account.key.namespace.clone(),
        node: None,
        pod: None,
        secret: None,
        serviceaccount: of(account),
    };
    if !reference.is_object() {
        return Ok(kubernetes);
    }
    let [version, kind] = ["apiVersion", "kind"].map(|field| reference[field].as_str().unwrap_or_default());
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    let find = |kind: &'static Kind, namespace: &str| find_bound_object(view, kind, namespace, reference);
    match (group, kind) {
        ("", "Pod") => {
            let pod = find(&POD, &account.key.namespace)?;
            let object = pod.value();
            if object["spec"]["serviceAccountName"] != account.key.name.as_str() {
                let name = &account.key.name;
                return Err(Status::bad_request(format!(
                    "cannot bind token for serviceaccount {name:?} to pod running with different serviceaccount name."
                )));
            }
            let node = object["spec"]["nodeName"].as_str().and_then(|name| view.get(&Key::cluster(&NODE, name)));
            (kubernetes.pod, kubernetes.node) = (Some(of(pod)), node.map(|node| of(node)));
        }
        ("", "Secret") => kubernetes.secret = Some(of(find(&SECRET, &account.key.namespace)?)),
        ("", "Node") => kubernetes.node = Some(of(find(&NODE, "")?)),
        _ => {
            let why = format!("cannot bind token to object of type {group}/{version}, Kind={kind}");
            return Err(Status::bad_request(why));
        }
    }
    Ok(kubernetes)
}

fn find_bound_object<'a>(
    view: &'a Snapshot,
    kind: &'static Kind,
    namespace: &str,
    reference: &Value,
) -> Result<&'a Entry, Status> {
    let key = Key::new(kind, namespace, reference["name"].as_str().unwrap_or_default());
    if key.name.is_empty() {
        return Err(Status::bad_request("Name parameter required."));
    }
    let entry = view.get(&key).ok_or_else(|| Status::not_found(&key))?;
    match reference["uid"].as_str() {
        Some(uid) if !uid.is_empty() && uid != entry.uid.to_string() => {
            let why = format!(
                "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have \
                 been deleted and then recreated"
            );
            Err(conflict("", kind.kind, &key.name, &why))
        }
        _ => Ok(entry),
    }
}
