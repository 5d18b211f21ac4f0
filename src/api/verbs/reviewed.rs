//! Admission of objects created by built-in controllers: policies, webhooks, LimitRanges and quotas.

use serde_json::Value;

use skein_auth::trust::User;
use skein_node::Review;
use skein_object::admission::Operation;
use skein_object::cause::Failure;
use skein_object::decode::zeros;
use skein_object::write::{self, FieldValidation, Part, Rules, WriteError};
use skein_object::{Key, schema};
use skein_state::store::Change;

use crate::admission::dynamic::{Objects, ProposedWrite};
use crate::serving::errors;
use crate::serving::state::{Api, REQUEST_TIMEOUT};
use crate::serving::status::Status;

use super::options::admission_options;

const JSON: &str = "application/json";
/// The groups of the controllers' ServiceAccounts, which are all in `kube-system`.
const GROUPS: [&str; 3] = ["system:serviceaccounts", "system:serviceaccounts:kube-system", "system:authenticated"];

impl Api {
    /// Runs admission on an object that a built-in controller creates. Returns the change with any mutations.
    ///
    /// # Errors
    /// The message that a client would get for the denial or webhook failure.
    pub async fn review(&self, review: Review) -> Result<Change, Failure> {
        // Limit concurrency, since one controller may create hundreds of pods at once.
        let _permit = self.reviews.acquire().await.map_err(|_| "the agent is shutting down".to_owned())?;
        let late = || Status::timeout("request did not complete within the allotted timeout");
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, reviewed(self, review)).await;
        answer.unwrap_or_else(|_| Err(late())).map_err(|Status { message, cause, .. }| Failure { message, cause })
    }
}

async fn reviewed(api: &Api, review: Review) -> Result<Change, Status> {
    let Change::Create { key, object } = review.change else { return Ok(review.change) };
    let name = format!("system:serviceaccount:kube-system:{}", review.by);
    let user = User { name, groups: GROUPS.map(str::to_owned).into(), ..User::default() };
    let options = admission_options("CreateOptions", false, None);
    let proposed = ProposedWrite {
        operation: Operation::Create,
        key: &key,
        part: Part::Spec,
        action: None,
        user: &user,
        dry_run: false,
        options: &options,
    };
    let mut object = object;
    if api.has_mutators(&proposed) || api.has_limit_defaults(&proposed) {
        object = mutated(api, &proposed, object).await?;
    }
    api.check_limits(&proposed, Objects { new: &object, old: &Value::Null })?;
    if api.has_validators(&proposed) {
        api.validate(&proposed, Objects { new: &object, old: &Value::Null }).await?;
    }
    if let Some(uid) = api.charge(&proposed, Objects { new: &object, old: &Value::Null }).await? {
        object["metadata"]["uid"] = uid.to_string().into();
    }
    Ok(Change::Create { key, object })
}

/// Runs mutating admission. An object that nothing changes stays exactly as the controller made it.
async fn mutated(api: &Api, proposed: &ProposedWrite<'_>, object: Value) -> Result<Value, Status> {
    let key = proposed.key;
    // Patches rely on the fields that upstream always writes, such as a container's `resources`.
    let mut shown = object.clone();
    zeros::normalize(schema::of(key.kind), &mut shown);
    let mut new = shown.clone();
    api.apply_limit_defaults(proposed, &mut new);
    let mut new = api.mutate(proposed, Objects { new: &new, old: &Value::Null }).await?.object;
    api.apply_limit_defaults(proposed, &mut new);
    let mut new =
        if new == shown { object } else { decoded(key, &new, &shown).map_err(|e| errors::of_write(e, key))? };
    if new["metadata"]["name"] != *key.name {
        return Err(Status::bad_request("admission webhooks may not change the name of an object"));
    }
    api.classify(proposed, &mut new)?;
    Ok(new)
}

/// Defaults and validates a mutated object. Errors that the `original` has too are tolerated: it comes from a stored
/// template, which may predate a rule.
fn decoded(key: &Key, object: &Value, original: &Value) -> Result<Value, WriteError> {
    let create = |rules: Rules<'_>, object: &Value| {
        let body = object.to_string();
        let written = write::create(rules, &key.namespace, body.as_bytes(), JSON, FieldValidation::Ignore, "");
        written.map(|written| written.object)
    };
    let (rules, result) = (Rules::from(key.kind), create(key.kind.into(), object));
    if let Err(WriteError::Invalid { causes, .. }) = &result
        && let Err(WriteError::Invalid { causes: before, .. }) = create(rules, original)
        && causes.iter().all(|cause| before.contains(cause))
    {
        return create(rules.lenient(), object);
    }
    result
}
