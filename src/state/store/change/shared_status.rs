//! Status that is written by both a controller and clients.
//!
//! Upstream has a single status, and the last writer wins. Here the controller's status is a register that is layered
//! over the client-written fields, so that concurrent writes on two nodes lose nothing. Two rules make this behave like
//! upstream:
//!
//! - *The last writer sets the counts.* A client write that contradicts the leader's status goes into the caretaker
//!   register, which holds until the leader writes again. Fields added by clients are cleared at that point too.
//! - *A client's condition stays owned by the client.* Controllers write back what they read. If their register kept
//!   that copy, it would hide the client's next update.

use serde_json::{Map, Value};

use skein_base::ids::Term;
use skein_base::order::IntoMap as _;
use skein_object::{Key, kinds};

use crate::store::parts::status::{is_field, is_same, part_of_condition};
use crate::store::parts::{Object, Parts, Slot};
use crate::store::state::Store;

use super::plan::Plan;
use super::request::{Precondition, Rejected};

type Fields = Map<String, Value>;

impl Store {
    /// Plans to override the controller's status with the client's `given` status. Returns whether the two differ.
    pub(super) fn override_status(&self, plan: &mut Plan, given: &Fields) -> Result<bool, Rejected> {
        let decided = plan.after.decided_status().and_then(|json| serde_json::from_slice::<Fields>(&json).ok());
        let Some(decided) = decided else { return Ok(false) };
        let mut value = given.clone();
        value.retain(|field, _| decided.contains_key(field));
        let known = || decided.get("conditions").and_then(Value::as_array).into_iter().flatten();
        retain_conditions(&mut value, |condition| known().any(|known| known["type"] == condition["type"]));
        if value == decided {
            return Ok(false);
        }
        // A client does not start a new round, so that the next caretaker's write wins over it.
        let round = plan.after.registers.get(&Slot::CaretakerStatus).map_or(0, |register| register.stamp.major);
        self.decide_provisional(plan, Term(round), &Value::Object(value))?;
        Ok(true)
    }

    /// Plans to clear the status fields added by clients. Returns whether there are any. A field that is not published
    /// yet stays, since the controller has not seen it.
    pub(super) fn clear_client_fields(&self, plan: &mut Plan, found: &Object) -> bool {
        let published = |part: &String| Some(found.published.as_ref()?.client_status.get(part)?.stamp);
        let client_status = plan
            .after
            .client_status
            .iter()
            .filter(|(part, client_status)| client_status.value.is_some() && is_field(part))
            .filter(|(part, client_status)| published(part) == Some(client_status.stamp));
        let fields = client_status.map(|(part, _)| (part.clone(), None)).into_map();
        self.plan_client_fields(plan, fields)
    }
}

/// Rejects an edit of the published status while a newer one waits for the disk, if the edit would write back former
/// values that no controller recomputes: the fields of clients, and a Job's counts of its finished pods.
pub(super) fn check_unpublished(key: &Key, found: &Object, when: &Precondition) -> Result<(), Rejected> {
    let stamps = |parts: &Parts| Vec::from_iter(parts.client_status.values().map(|field| field.stamp));
    let is_outdated = |published: &Parts| {
        stamps(published) != stamps(&found.working)
            || *key.kind == kinds::JOB && published.elected_stamp() != found.working.elected_stamp()
    };
    if when.revision.is_some() && found.published.as_ref().is_some_and(is_outdated) {
        return Err(Rejected::Stale { key: key.clone() });
    }
    Ok(())
}

/// Removes the conditions that merely repeat a client's from a controller's status. The controller read the published
/// state, which may lag behind the working state, so both are checked.
pub(super) fn without_client_conditions(found: &Object, mut given: Fields) -> Fields {
    let is_from_client = |condition: &Value| {
        let part = part_of_condition(condition["type"].as_str().unwrap_or_default());
        let value = found
            .published
            .iter()
            .chain([&found.working])
            .filter_map(|parts| parts.client_status.get(&part)?.value.as_ref());
        value
            .filter_map(|json| serde_json::from_slice::<Value>(json).ok())
            .any(|value| is_same(&part, &value, condition))
    };
    if !found.working.client_status.is_empty() {
        retain_conditions(&mut given, |condition| !is_from_client(condition));
    }
    given
}

fn retain_conditions(status: &mut Fields, keep: impl Fn(&Value) -> bool) {
    if let Some(Value::Array(conditions)) = status.get_mut("conditions") {
        conditions.retain(keep);
        if conditions.is_empty() {
            status.remove("conditions");
        }
    }
}
