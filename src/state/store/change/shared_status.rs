//! A status that a controller and clients both write.
//!
//! Upstream has one status, and the last to write it wins. Here a controller's is a register, with what clients say laid under it,
//! so that two nodes that write at once lose nothing. Two rules make that look like upstream's:
//!
//! - *Counts are the last writer's.* What a client says against the leader's status goes into the register that a caretaker writes,
//!   which stands until the leader decides again. Then the fields that clients have added go too.
//! - *A client's condition stays the client's.* Controllers write back what they have read. If their register kept the copy, it would
//!   hide what the client says next.

use serde_json::{Map, Value};

use skein_base::ids::Term;

use crate::store::parts::status::{is_field, part_of_condition};
use crate::store::parts::{Object, Slot};
use crate::store::state::Store;

use super::plan::Plan;
use super::request::Rejected;

type Fields = Map<String, Value>;

impl Store {
    /// Plans that what a client has `given` is shown in place of what was decided. Returns whether that differs.
    pub(super) fn overrule(&self, plan: &mut Plan, given: &Fields) -> Result<bool, Rejected> {
        let decided = plan.after.decided_status().and_then(|json| serde_json::from_slice::<Fields>(&json).ok());
        let Some(decided) = decided else { return Ok(false) };
        let mut said = given.clone();
        said.retain(|field, _| decided.contains_key(field));
        let known = || decided.get("conditions").and_then(Value::as_array).into_iter().flatten();
        retain_conditions(&mut said, |condition| known().any(|known| known["type"] == condition["type"]));
        if said == decided {
            return Ok(false);
        }
        // A client begins no round: the next caretaker's word must stand over its own.
        let round = plan.after.registers.get(&Slot::CaretakerStatus).map_or(0, |register| register.stamp.major);
        self.decide_for_now(plan, Term(round), &Value::Object(said))?;
        Ok(true)
    }

    /// Plans that the fields which clients have added are taken back. Returns whether there are any.
    pub(super) fn take_back_fields(&self, plan: &mut Plan) -> bool {
        let told = plan.after.told.iter().filter(|(part, told)| told.value.is_some() && is_field(part));
        let fields = told.map(|(part, _)| (part.clone(), None)).collect();
        self.tell_parts(plan, fields)
    }
}

/// Takes out of a controller's status the conditions that only repeat a client. The controller has read what is shown, which may be
/// behind what this node holds.
pub(super) fn without_clients_conditions(found: &Object, mut given: Fields) -> Fields {
    let is_told = |condition: &Value| {
        let part = part_of_condition(condition["type"].as_str().unwrap_or_default());
        let said = found.shown.iter().chain([&found.working]).filter_map(|parts| parts.told.get(&part)?.value.as_ref());
        said.filter_map(|json| serde_json::from_slice::<Value>(json).ok()).any(|said| said == *condition)
    };
    if !found.working.told.is_empty() {
        retain_conditions(&mut given, |condition| !is_told(condition));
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
