//! Admission based on classes: fills in defaults from priority, storage and ingress classes, and validates against
//! them.

use serde_json::Value;

use skein_node::classify;
use skein_object::admission::Operation;
use skein_object::cause::{Cause, Failure};
use skein_object::classes::{self, Classes};
use skein_object::kinds::{PERSISTENT_VOLUME_CLAIM, POD, PRIORITY_CLASS, SERVICE_ACCOUNT};
use skein_object::validation::names;
use skein_object::write::Part;
use skein_object::{Key, Kind};
use skein_state::storage;
use skein_state::storage::class::{self, Class};

use crate::admission::dynamic::ProposedWrite;
use crate::serving::state::Api;
use crate::serving::status::Status;

impl Api {
    /// Fills in the class-derived fields of a pod, claim or Ingress that is being created.
    ///
    /// # Errors
    /// 403 if the class does not exist or the object's values contradict it.
    pub(crate) fn classify(&self, proposed: &ProposedWrite<'_>, object: &mut Value) -> Result<(), Status> {
        if proposed.operation != Operation::Create || proposed.part != Part::Spec {
            return Ok(());
        }
        let view = self.handle.snapshot();
        storage::admit(&view, proposed.key.kind, object);
        skein_gateway::admit(&view, proposed.key.kind, object);
        if *proposed.key.kind != POD {
            return Ok(());
        }
        classify(&view, object).map_err(|why| Status::denied(proposed.key, why))
    }

    /// Returns the answer to a create that failed validation with `invalid`. Upstream looks up a pod's service account
    /// and classes first, so their refusal takes precedence. `unvalidated` computes the object without validation.
    pub(crate) fn admission_first(
        &self,
        proposed: &ProposedWrite<'_>,
        invalid: Status,
        unvalidated: impl FnOnce() -> Option<Value>,
    ) -> Status {
        let is_new_pod = *proposed.key.kind == POD && proposed.operation == Operation::Create;
        let Some(pod) = (is_new_pod && invalid.code == 422).then(unvalidated).flatten() else { return invalid };
        let key = Key::new(&POD, &*proposed.key.namespace, pod["metadata"]["name"].as_str().unwrap_or_default());
        let view = self.handle.snapshot();
        let named = |kind: &'static Kind, name: &str| Some(view.get(&Key::cluster(kind, name))?.value());
        let priorities = || view.list(&PRIORITY_CLASS, None).map(|class| class.value()).collect();
        let exists = |name: &str| view.get(&Key::new(&SERVICE_ACCOUNT, &*key.namespace, name)).is_some();
        let refusal = missing_account(&pod, &key.namespace, exists).or_else(|| {
            classes::check_before_validation(pod, &Classes { named: &named, priorities: &priorities }).err()
        });
        refusal.map_or(invalid, |why| Status::denied(&key, why))
    }

    /// Allows a bound claim to grow only if its class allows volume expansion.
    ///
    /// # Errors
    /// 403 if it does not.
    pub(crate) fn check_growth(&self, proposed: &ProposedWrite<'_>, new: &Value, old: &Value) -> Result<(), Status> {
        let size = |claim: &Value| storage::bytes(&claim["spec"]["resources"]["requests"]["storage"]);
        if *proposed.key.kind != PERSISTENT_VOLUME_CLAIM || old["status"]["phase"] != "Bound" || size(new) <= size(old)
        {
            return Ok(());
        }
        let class = class::named_by(old).and_then(|name| Class::named(&self.handle.snapshot(), name));
        if class.is_some_and(|class| class.0["allowVolumeExpansion"] == true) {
            return Ok(());
        }
        let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
        Err(Status::forbidden(proposed.key, why))
    }

    /// Rejects a second PriorityClass with `globalDefault`.
    ///
    /// # Errors
    /// 403 if a default class already exists.
    pub(crate) fn check_default_class(&self, proposed: &ProposedWrite<'_>, object: &Value) -> Result<(), Status> {
        if *proposed.key.kind != PRIORITY_CLASS || object["globalDefault"] != true {
            return Ok(());
        }
        let view = self.handle.snapshot();
        let all = view.list(&PRIORITY_CLASS, None).map(|class| class.value()).collect();
        match classes::default_class(all).as_ref().and_then(|class| class["metadata"]["name"].as_str()) {
            Some(name) if name != proposed.key.name => {
                let why = format!("PriorityClass {name} is already marked as default. Only one default can exist");
                Err(Status::forbidden(proposed.key, &why))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the refusal of a pod whose service account does not exist. The default account is always created.
fn missing_account(pod: &Value, namespace: &str, exists: impl Fn(&str) -> bool) -> Option<Failure> {
    let is_mirror = pod["metadata"]["annotations"]["kubernetes.io/config.mirror"].is_string();
    let name = pod["spec"]["serviceAccountName"].as_str().filter(|name| !is_mirror && *name != "default")?;
    let why = match names::path_segment(name) {
        errors if !errors.is_empty() => format!("invalid resource name {name:?}: [{}]", errors.join(" ")).into(),
        _ if exists(name) => return None,
        _ => Cause::ServiceAccountMissing(name.into()).saying(format!("serviceaccount {name:?} not found")),
    };
    Some(why.context(&format!("error looking up service account {namespace}/{name}")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_malformed_account_is_reported_as_missing() {
        for (name, why) in [
            ("default", None),
            ("robot", None),
            ("A", Some("serviceaccount \"A\" not found")),
            ("/a", Some("invalid resource name \"/a\": [may not contain '/']")),
        ] {
            let refusal =
                missing_account(&json!({"spec": {"serviceAccountName": name}}), "shop", |name| name == "robot");
            assert_eq!(
                refusal.map(|it| it.message),
                why.map(|why| format!("error looking up service account shop/{name}: {why}"))
            );
        }
    }
}
