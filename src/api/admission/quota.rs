//! LimitRange and ResourceQuota admission. LimitRanges apply defaults to a pod before the webhooks and validate it
//! afterwards. Quotas come last, so that only objects that will be created are charged.

use k8s_openapi::api::core::v1::{LimitRange, ResourceQuota};
use rand::TryRng as _;
use rand::rngs::SysRng;
use serde_json::Value;

use skein_base::ids::Uid;
use skein_object::admission::Operation;
use skein_object::cause::Cause;
use skein_object::kinds::{LIMIT_RANGE, POD, RESOURCE_QUOTA};
use skein_object::limits;
use skein_object::quota::{Cost, Quota, is_counted, may_grow};
use skein_object::write::Part;
use skein_state::store::has_random_uid;

use crate::admission::charges::{QuotaRequest, check_quota};
use crate::admission::dynamic::{Objects, ProposedWrite};
use crate::serving::state::Api;
use crate::serving::status::Status;

impl Api {
    /// Returns whether a LimitRange may apply defaults to the object.
    pub(crate) fn has_limit_defaults(&self, proposed: &ProposedWrite<'_>) -> bool {
        *proposed.key.kind == POD && proposed.operation == Operation::Create && !self.ranges(proposed).is_empty()
    }

    /// Applies LimitRange defaults to a new pod.
    pub(crate) fn apply_limit_defaults(&self, proposed: &ProposedWrite<'_>, object: &mut Value) {
        if *proposed.key.kind == POD && proposed.operation == Operation::Create {
            for range in self.ranges(proposed) {
                limits::apply_defaults(&range, object);
            }
        }
    }

    /// Validates an object against the LimitRanges of its namespace.
    ///
    /// # Errors
    /// 403 with upstream's message.
    pub(crate) fn check_limits(&self, proposed: &ProposedWrite<'_>, objects: Objects<'_>) -> Result<(), Status> {
        if !matches!(proposed.part, Part::Spec | Part::Resize) || !limits::applies_to(proposed.key.kind) {
            return Ok(());
        }
        // A resized pod is validated like a new one.
        let old = if proposed.part == Part::Resize { &Value::Null } else { objects.old };
        let breach = |range: LimitRange| limits::violation(&range, proposed.key.kind, objects.new, old);
        self.ranges(proposed)
            .into_iter()
            .find_map(breach)
            .map_or(Ok(()), |why| Err(Status::denied(proposed.key, Cause::LimitRange.saying(why))))
    }

    fn ranges(&self, proposed: &ProposedWrite<'_>) -> Vec<LimitRange> {
        let view = self.handle.snapshot();
        view.list(&LIMIT_RANGE, Some(&proposed.key.namespace)).filter_map(|entry| entry.typed()).collect()
    }

    /// Charges a write against the quotas of its namespace. Returns the uid that a new object must get, by which other
    /// nodes match it to its charge.
    ///
    /// # Errors
    /// 403 with upstream's message if a quota is exceeded; 503 if the ledger is unavailable.
    pub(crate) async fn charge(
        &self,
        proposed: &ProposedWrite<'_>,
        objects: Objects<'_>,
    ) -> Result<Option<Uid>, Status> {
        let (kind, view) = (proposed.key.kind.stored(), self.handle.snapshot());
        let grows = !objects.old.is_null();
        // A pod's usage changes only on create and resize.
        let counts = is_counted(kind) && !(grows && (*kind == POD || !may_grow(kind)));
        if !(proposed.part == Part::Resize || proposed.part == Part::Spec && counts)
            || view.tally(&proposed.key.namespace).is_none()
        {
            return Ok(None);
        }
        let (cost, before) =
            (Cost::of(kind, objects.new), if grows { Cost::of(kind, objects.old) } else { Cost::default() });
        let increase = cost.increase_over(&before);
        let quotas = view.list(&RESOURCE_QUOTA, Some(&proposed.key.namespace));
        let quotas = quotas.filter_map(|entry| Some(Quota::of(entry.typed::<ResourceQuota>()?)));
        let concerned: Vec<Quota> = quotas.filter(|quota| quota.matches_class(cost.class.as_ref())).collect();
        if *kind == POD
            && let Some(why) = concerned.iter().find_map(|quota| quota.missing_resources(objects.new))
        {
            return Err(Status::denied(proposed.key, why));
        }
        if !concerned.iter().any(|quota| increase.keys().any(|name| quota.hard.contains_key(name))) {
            return Ok(None);
        }
        let key = proposed.key.stored();
        if !grows && !proposed.dry_run && view.get(&key).is_some() {
            // The store will reject the duplicate.
            return Ok(None);
        }
        // Objects that both sides of a partition may create get a derived uid, which only the store knows.
        let by_key = !grows && !has_random_uid(&key, objects.new);
        let known = match by_key {
            true => Some(Uid::derived(&[b"charge", key.to_string().as_bytes()])),
            false => objects.old["metadata"]["uid"].as_str().and_then(|uid| uid.parse().ok()),
        };
        let uid = known.map_or_else(random_uid, Ok)?;
        let request = QuotaRequest { key: proposed.key.clone(), uid, by_key, cost, increase, grows };
        // A simulation has no concurrent writers to reserve against.
        if proposed.dry_run || self.is_simulated() {
            return check_quota(&view, &request).map(|()| None);
        }
        self.charges.charge(&self.handle, request).await?;
        Ok((!grows && !by_key).then_some(uid))
    }
}

fn random_uid() -> Result<Uid, Status> {
    let mut bytes = [0; 16];
    SysRng.try_fill_bytes(&mut bytes).map_err(Status::internal)?;
    Ok(Uid::random(bytes))
}
