//! Review kinds: SelfSubjectReview, TokenReview, and the access and rules reviews. They are created but never stored.
//!
//! They are evaluated by the same rules as real requests.

mod validation;

use std::collections::BTreeMap;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use k8s_openapi::api::rbac::v1::PolicyRule;
use serde_json::{Value, json};

use skein_auth::authorization::Attributes;
use skein_auth::trust::User;
use skein_auth::trust::service_account::ISSUER;
use skein_base::order::IntoMap as _;
use skein_object::decode::{self, DecodeError, Decoded, Target};
use skein_object::time::KubeTime as _;
use skein_object::{json as text, schema};

use crate::auth::user_info::user_info;
use crate::discovery::unstored::{Review, ReviewType};
use crate::serving::body;
use crate::serving::clock::now;
use crate::serving::negotiate::{FULL_ONLY, negotiate};
use crate::serving::respond::{self, warn};
use crate::serving::state::{Api, Call};
use crate::serving::status::Status;

use super::options::Options;

/// Evaluates a review.
///
/// # Errors
/// Fails if the body is invalid.
pub async fn create(
    api: &Api,
    review: &'static Review,
    namespace: Option<String>,
    call: Call,
) -> Result<Response<Body>, Status> {
    let form = negotiate(&call.head.headers, FULL_ONLY)?.form;
    let options = Options::parse("CreateOptions", &call.head.headers, &call.params)?;
    let shape = schema::definition(review.definition).expect("every review is in the schema; a test checks this");
    let target = Target { group: review.group, version: review.version, kind: review.kind, shape };
    let user = call.identity.clone();
    let decoded = read(&target, &options, call).await?;
    let mut object = decoded.object;
    prepare_metadata(&mut object, namespace.as_deref())?;
    object["status"] = match evaluate(api, &user, review, &object).await {
        Ok(status) => status,
        Err(refusal) => return Ok(warn(refusal.response(), &decoded.warnings)),
    };
    match review.review_type {
        ReviewType::SelfSubject => object["metadata"] = json!({"creationTimestamp": now().time()}),
        ReviewType::Rules => (object["metadata"], object["spec"]) = (json!({}), json!({})),
        ReviewType::Token | ReviewType::Access { .. } => {}
    }
    Ok(warn(respond::document(form, StatusCode::CREATED, text::write(&object)), &decoded.warnings))
}

/// Sets the request's namespace, and clears the metadata that only the server may set.
fn prepare_metadata(object: &mut Value, namespace: Option<&str>) -> Result<(), Status> {
    const CLEARED: [&str; 6] =
        ["namespace", "uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"];
    namespace.map_or(Ok(()), |namespace| check_namespace(object, namespace))?;
    let mut metadata = object["metadata"].as_object_mut().map(std::mem::take).unwrap_or_default();
    metadata.retain(|name, _| !CLEARED.contains(&name.as_str()));
    metadata.extend(namespace.map(|namespace| ("namespace".to_owned(), namespace.into())));
    object["metadata"] = metadata.into();
    Ok(())
}

/// Decodes the body of a kind that is not stored.
pub(super) async fn read(target: &Target, options: &Options, call: Call) -> Result<Decoded, Status> {
    let headers = &call.head.headers;
    let bytes = body::read(headers, call.body).await?;
    let mut decoded = decode::decode(target, &bytes, &body::media_type(headers), options.validation);
    if let Ok(decoded) = &mut decoded {
        decode::zeros::normalize(target.shape, &mut decoded.object);
    }
    decoded.map_err(|bad| match bad {
        DecodeError::Content(why) => Status::bad_request(why),
        DecodeError::MediaType(why) => Status::unsupported_media_type(why),
    })
}

/// Checks that the namespace in a body, if any, is the request's.
pub(super) fn check_namespace(object: &Value, namespace: &str) -> Result<(), Status> {
    if object["metadata"]["namespace"].as_str().is_some_and(|own| !own.is_empty() && own != namespace) {
        let why = "the namespace of the provided object does not match the namespace sent on the request";
        return Err(Status::bad_request(why));
    }
    Ok(())
}

async fn evaluate(api: &Api, user: &User, review: &Review, object: &Value) -> Result<Value, Status> {
    let spec = &object["spec"];
    match review.review_type {
        ReviewType::SelfSubject => Ok(json!({"userInfo": user_info(user)})),
        ReviewType::Token => review_token(api, spec).await,
        ReviewType::Rules => match spec["namespace"].as_str().unwrap_or_default() {
            "" => Err(Status::bad_request("no namespace on request")),
            namespace => Ok(review_rules(api, user, namespace)),
        },
        ReviewType::Access { named } => {
            validation::check(review, object, named)?;
            let user = if named { &subject(spec) } else { user };
            let decision = api.decide(user, &attributes(spec));
            let mut status = json!({"allowed": decision.allowed});
            if !decision.reason.is_empty() {
                status["reason"] = decision.reason.into();
            }
            if let Some(error) = validation::selector_error(&spec["resourceAttributes"]) {
                status["evaluationError"] = error.into();
            }
            Ok(status)
        }
    }
}

async fn review_token(api: &Api, spec: &Value) -> Result<Value, Status> {
    let token = spec["token"].as_str().unwrap_or_default();
    if token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }
    Ok(match api.review_token(token, &audiences(&spec["audiences"])).await {
        Ok((user, audiences)) => json!({"authenticated": true, "user": user_info(&user), "audiences": audiences}),
        // Upstream omits `authenticated` here, but programs written against released builds may read it.
        Err(why) => json!({"authenticated": false, "user": {}, "error": why}),
    })
}

/// Returns the given audiences, defaulting to the API server's.
pub(super) fn audiences(given: &Value) -> Vec<String> {
    let given = given.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned);
    let given: Vec<String> = given.collect();
    if given.is_empty() { vec![ISSUER.to_owned()] } else { given }
}

fn review_rules(api: &Api, user: &User, namespace: &str) -> Value {
    let listed = api.rules().1.list(user, namespace);
    let (paths, resources): (Vec<&PolicyRule>, Vec<&PolicyRule>) =
        listed.rules.iter().partition(|rule| rule.non_resource_urls.is_some());
    let some = |name: &str, list: &Option<Vec<String>>, rule: &mut Value| {
        if let Some(list) = list.as_ref().filter(|list| !list.is_empty()) {
            rule[name] = json!(list);
        }
    };
    let resource = |rule: &&PolicyRule| {
        let mut out = json!({"verbs": rule.verbs});
        some("apiGroups", &rule.api_groups, &mut out);
        some("resources", &rule.resources, &mut out);
        some("resourceNames", &rule.resource_names, &mut out);
        out
    };
    let path = |rule: &&PolicyRule| json!({"verbs": rule.verbs, "nonResourceURLs": rule.non_resource_urls});
    let mut status = json!({
        "resourceRules": resources.iter().map(resource).collect::<Vec<_>>(),
        "nonResourceRules": paths.iter().map(path).collect::<Vec<_>>(),
        "incomplete": !listed.errors.is_empty(),
    });
    if !listed.errors.is_empty() {
        status["evaluationError"] = listed.errors.into();
    }
    status
}

fn subject(spec: &Value) -> User {
    let list = |value: &Value| -> Vec<String> {
        value.as_array().into_iter().flatten().filter_map(|v| v.as_str().map(str::to_owned)).collect()
    };
    let extra = spec["extra"].as_object().into_iter().flatten().map(|(k, v)| (k.clone(), list(v)));
    User {
        name: spec["user"].as_str().unwrap_or_default().to_owned(),
        uid: spec["uid"].as_str().unwrap_or_default().to_owned(),
        groups: list(&spec["groups"]),
        extra: extra.into_map::<BTreeMap<_, _>>(),
    }
}

fn attributes(spec: &Value) -> Attributes<'_> {
    let (of, path) = (&spec["resourceAttributes"], &spec["nonResourceAttributes"]);
    let member = |name: &str| of[name].as_str().unwrap_or_default();
    Attributes {
        verb: if path.is_object() { path["verb"].as_str().unwrap_or_default() } else { member("verb") },
        group: member("group"),
        resource: member("resource"),
        subresource: member("subresource"),
        namespace: member("namespace"),
        name: member("name"),
        path: path.is_object().then(|| path["path"].as_str().unwrap_or_default()),
    }
}
