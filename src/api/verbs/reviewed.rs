//! Admission of objects created by built-in controllers: webhooks, LimitRanges and quotas.

use serde_json::Value;

use skein_auth::trust::User;
use skein_node::Review;
use skein_object::admission::Operation;
use skein_object::write::{self, FieldValidation, Part};
use skein_state::store::Change;

use crate::admission::{Objects, ProposedWrite};
use crate::errors;
use crate::state::{Api, REQUEST_TIMEOUT};
use crate::status::Status;

use super::options::admission_options;

/// The groups of the controllers' ServiceAccounts, which are all in `kube-system`.
const GROUPS: [&str; 3] = ["system:serviceaccounts", "system:serviceaccounts:kube-system", "system:authenticated"];

impl Api {
    /// Runs admission on an object that a built-in controller creates. Returns the change with any mutations.
    ///
    /// # Errors
    /// The message that a client would get for the denial or webhook failure.
    pub async fn review(&self, review: Review) -> Result<Change, String> {
        // Limit concurrency, since one controller may create hundreds of pods at once.
        let _permit = self.reviews.acquire().await.map_err(|_| "the agent is shutting down".to_owned())?;
        let late = || Status::timeout("request did not complete within the allotted timeout");
        let answer = tokio::time::timeout(REQUEST_TIMEOUT, reviewed(self, review)).await;
        answer.unwrap_or_else(|_| Err(late())).map_err(|status| status.message)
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
        api.apply_limit_defaults(&proposed, &mut object);
        let mut mutated = api.mutate(&proposed, Objects { new: &object, old: &Value::Null }).await?.object;
        api.apply_limit_defaults(&proposed, &mut mutated);
        let body = mutated.to_string();
        let written =
            write::create(key.kind, &key.namespace, body.as_bytes(), "application/json", FieldValidation::Ignore, "");
        object = written.map_err(|e| errors::of_write(e, &key))?.object;
        if object["metadata"]["name"] != *key.name {
            return Err(Status::bad_request("admission webhooks may not change the name of an object"));
        }
        api.classify(&proposed, &mut object)?;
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
