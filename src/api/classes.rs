//! Admission based on classes: fills in defaults from priority, storage and ingress classes, and validates against
//! them.

use serde_json::Value;

use skein_node::classify;
use skein_object::admission::Operation;
use skein_object::classes;
use skein_object::kinds::{PERSISTENT_VOLUME_CLAIM, POD, PRIORITY_CLASS};
use skein_object::write::Part;
use skein_state::storage;
use skein_state::storage::class::{self, Class};

use super::admission::ProposedWrite;
use super::state::Api;
use super::status::Status;

impl Api {
    /// Fills in the class-derived fields of a pod, claim or Ingress that is being created.
    ///
    /// # Errors
    /// 403 if the class does not exist or the object's values contradict it.
    pub(super) fn classify(&self, proposed: &ProposedWrite<'_>, object: &mut Value) -> Result<(), Status> {
        if proposed.operation != Operation::Create || proposed.part != Part::Spec {
            return Ok(());
        }
        let view = self.handle.snapshot();
        storage::admit(&view, proposed.key.kind, object);
        skein_routing::http::admit(&view, proposed.key.kind, object);
        if *proposed.key.kind != POD {
            return Ok(());
        }
        classify(&view, object).map_err(|why| Status::forbidden(proposed.key, &why))
    }

    /// Allows a bound claim to grow only if its class allows volume expansion.
    ///
    /// # Errors
    /// 403 if it does not.
    pub(super) fn check_growth(&self, proposed: &ProposedWrite<'_>, new: &Value, old: &Value) -> Result<(), Status> {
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
    pub(super) fn check_default_class(&self, proposed: &ProposedWrite<'_>, object: &Value) -> Result<(), Status> {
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
